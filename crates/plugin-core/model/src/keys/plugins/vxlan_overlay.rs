//! The keys that the plugin `vxlan-overlay` adds to the keys of `bridge`, or gives another default.

use std::net::IpAddr;

use cni_protocol::Error;
use cni_protocol::json::Node;

use super::bridge;
use super::host_local;
use crate::keys::declaration::*;
use crate::plugin_kind::PluginKind;

declare_keys! {
    /// With `host-local`, the prefix length of the [host subnets](../../overlay.md#host-subnets): the slices of the
    /// subnet from which the individual hosts assign addresses. `overlay-agent` picks a free slice; without it, the
    /// last bits of the tunnel address do.
    HOST_PREFIX: Number = key("hostPrefix").object("ipam").option(Field)
        .default(Described("[/24 in a /16](#size-of-host-subnets) with a control plane"));
    /// VXLAN network identifier, 1 to 16777215, the same on all hosts and different for each network. The VXLAN device
    /// is `vx<vni>`.
    VNI: Number = key("vni").default(Described("required"))
        .option(Field).option_names(&["vni", "com.docker.network.driver.overlay.vxlanid_list"]);
    /// Name of the bridge. It is deleted with the host's last container, except with `ingress` or `podNetwork`.
    BRIDGE: Text = key(bridge::BRIDGE.name).default(Described("`ov<vni>`"));
    /// Lets a container reach itself through its published ports.
    HAIRPIN_MODE: Flag = key(bridge::HAIRPIN_MODE.name).default(On);
    /// UDP port of VXLAN, the same on all hosts.
    PORT: Number = key("port").default(Integer(4789)).option(Field);
    /// MTU of the containers' interfaces, in bytes. The default is the underlay's MTU minus 70 with an IPv6 underlay,
    /// and minus 150 with `encrypted`.
    MTU: Number = key(bridge::MTU.name).default(Described("the underlay's MTU minus 50"));
    /// WireGuard [encrypts](../../encryption.md) the packets between the hosts. Needs `overlay-agent` and an open
    /// UDP port, 4795 by default. A host with a public tunnel address
    /// [needs this key](../../encryption.md#the-default), either `true` or `false`.
    ENCRYPTED: Flag = key("encrypted").default(Off).safety(Restricts).option(Field);
    /// The interface or address by which the other hosts reach this host, like `eth1` or `192.0.2.1`.
    UNDERLAY: Text = key("underlay").safety(Restricts).option(Host)
        .default(Described("[chosen by `overlay-agent`](../../overlay.md#tunnel-addresses), or by the routes"));
    /// This host's tunnel address (VTEP), at which it sends and receives VXLAN packets. Set it to choose among several
    /// addresses of the `underlay` interface.
    LOCAL: Address = key("local")
        .default(Described("`underlay` if that is an address; otherwise the interface's first address"));
    /// How the hosts learn where containers are. [`evpn`](../../evpn.md) is for a BGP daemon like FRR.
    CONTROL_PLANE: Text = key("controlPlane").words(&["overlay-agent", "evpn"]).default(Word("overlay-agent"))
        .option(Host);
    /// Instead of a control plane: the tunnel addresses of all hosts, including this one.
    PEERS: List = key("peers").live().type_name("list of addresses");
    /// Instead of a control plane: a multicast group. `underlay` must be an interface.
    GROUP: Address = key("group");
    /// Instead of a control plane: [each container's host](#static-list-of-containers), as `mac` and `vtep`. No
    /// broadcasts are sent.
    FDB: List = key("fdb");
    /// With `fdb`: each container's `ip` and `mac`.
    NEIGHBOURS: List = key("neighbours");
    /// Routing mesh: all hosts [publish the ports](../../ingress.md) of all containers. Set the same key in the
    /// network's `portmap` entry.
    INGRESS: Flag = key("ingress").default(Off).safety(Opens).option(Field);
    /// For the pods of [Kubernetes](../../kubernetes.md#without-the-manifest): the network
    /// [outlives its pods](#pod-networks), and kube-proxy's rules apply. Needs `overlay-agent`.
    POD_NETWORK: Flag = key("podNetwork").default(Off);
}

/// For an overlay with `peers` or `group`: returns the error for a subnet in which `host-local` would choose the same
/// addresses on all hosts. `host-local` chooses nothing from a range set that has one of the `requested` addresses.
pub fn find_shared_addresses(conf: &Node<'_>, requested: &[IpAddr]) -> Result<Option<Error>, Error> {
    let Some(ipam) = conf.object("ipam")? else { return Ok(None) };
    let kind = ipam.text("type")?.map(PluginKind::from_similar_name);
    if !matches!(kind, Some(PluginKind::HostLocal | PluginKind::HostLocalIpam)) {
        return Ok(None);
    }

    for set in host_local::RANGES.read(&ipam)? {
        if let Some(error) = find_undivided_subnet(&set.as_list()?, requested)? {
            return Ok(Some(error));
        }
    }
    find_undivided_subnet(&[ipam], requested)
}

fn find_undivided_subnet(set: &[Node<'_>], requested: &[IpAddr]) -> Result<Option<Error>, Error> {
    let mut undivided = None;
    for range in set {
        let Some(subnet) = host_local::SUBNET.get(range)? else { continue };
        if requested.iter().any(|address| subnet.contains(address)) {
            return Ok(None);
        }
        let has_bounds = host_local::RANGE_START.get(range)?.is_some() || host_local::RANGE_END.get(range)?.is_some();
        if !has_bounds && range.get(HOST_PREFIX.name)?.is_none() {
            undivided = undivided.or(Some(subnet));
        }
    }

    Ok(undivided.map(|subnet| {
        let prefix = (subnet.prefix_len() + 8).min(subnet.max_prefix_len() - 4);
        let remedy = if prefix > subnet.prefix_len() {
            format!("add \"hostPrefix\": {prefix} beside \"subnet\" on each host")
        } else {
            "give each host its own \"rangeStart\" and \"rangeEnd\" beside \"subnet\"".to_owned()
        };
        let msg = format!(
            "without hostPrefix, all hosts would assign the same addresses in {subnet}, so a container starts only \
             with a requested address"
        );
        Error::config(msg).with_details(remedy)
    }))
}
