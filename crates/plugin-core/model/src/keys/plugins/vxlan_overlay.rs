//! The keys that the plugin `vxlan-overlay` adds to the keys of `bridge`, or gives another default.

use cni_protocol::Error;
use cni_protocol::json::Node;

use super::bridge;
use super::host_local;
use crate::keys::declaration::*;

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
    /// UDP port, 4795 by default.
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

/// Returns a warning if an overlay has several `peers`, and nothing in its `ipam` tells their addresses apart.
pub fn find_shared_addresses(conf: &Node<'_>) -> Result<Option<Error>, Error> {
    let Some(ipam) = conf.object("ipam")? else { return Ok(None) };
    if PEERS.read(conf)?.len() < 2 {
        return Ok(None);
    }
    let sets = host_local::RANGES.read(&ipam)?;
    for range in sets.iter().flat_map(|set| set.as_list().unwrap_or_default()).chain([ipam]) {
        let limits = [HOST_PREFIX.name, host_local::RANGE_START.name, host_local::RANGE_END.name];
        if let Some(subnet) = host_local::SUBNET.get(&range)?
            && limits.iter().all(|key| range.value().values_of(key).is_empty())
        {
            let prefix = (subnet.prefix_len() + 8).min(subnet.max_prefix_len() - 4);
            let error = Error::config(format!("without hostPrefix, all peers assign the same addresses in {subnet}"));
            return Ok(Some(
                error.with_details(format!("add \"hostPrefix\": {prefix} beside \"subnet\" on each host")),
            ));
        }
    }
    Ok(None)
}
