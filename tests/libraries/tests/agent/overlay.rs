//! Creates an overlay in a network namespace with `ip` and `bridge`, as the plugin `vxlan-overlay` would.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::Deref;
use std::time::Duration;

use cnm_tests::{Host, Sandbox};
use ipnet::IpNet;
use model::{
    AttachmentId, ControlPlane, Firewall as _, Intent, KernelNames, Mac, VxlanSenders, network_alias, network_group,
};
use netfilter::HostFirewall;
use nix::time::{ClockId, clock_gettime};
use overlay_agent::kernel::{OverlayTables, Update};
use overlay_agent::networks::{EndpointDetails, LocalNetwork, RemoteEndpoint, RemoteNetwork, Vni};
use overlay_agent::notifications::Received;

pub(crate) const VNI: Vni = 94;

/// A host with the overlay `web`: bridge `ov94`, VXLAN device `vx94`.
pub(crate) struct Overlay<'a> {
    host: &'a Host,
    kernel: OverlayTables,
}

impl<'a> Overlay<'a> {
    /// Creates the overlay. `gateways` are the addresses of the bridge.
    pub(crate) fn new(host: &'a Host, local: IpAddr, gateways: &[&str]) -> Self {
        let gateway: IpNet = gateways[0].parse().expect("a gateway has an address and a prefix length");
        let (alias, mac) = (network_alias("web"), mac_of(gateway.addr()));
        let ip = |line: &str| host.run(&format!("ip {line}"));
        ip(&format!("link add ov94 address {mac} type bridge"));
        ip(&format!("link add vx94 mtu 1430 master ov94 type vxlan id {VNI} dstport 4789 local {local} nolearning"));
        host.enter(|| ["ov94", "vx94"].map(|link| set_alias(link, &alias)));
        host.run("bridge link set dev vx94 learning off neigh_suppress on flood off mcast_flood on bcast_flood on");
        ip("link set ov94 up");
        ip("link set vx94 up");
        for gateway in gateways {
            ip(&format!("address add {gateway} dev ov94 {}", if gateway.contains(':') { "nodad" } else { "" }));
        }
        Self::open(host)
    }

    /// Opens an overlay that exists already.
    pub(crate) fn open(host: &'a Host) -> Self {
        let kernel = host.enter(|| OverlayTables::open(Duration::ZERO)).expect("the kernel can be opened");
        Self { host, kernel }
    }

    /// Starts a new agent.
    pub(crate) fn restart(&mut self, grace_period: Duration) -> &mut OverlayTables {
        self.kernel = self.host.enter(|| OverlayTables::open(grace_period)).expect("the kernel can be opened");
        &mut self.kernel
    }

    /// Writes what other hosts have in the overlay, and reads this host's networks. No change may fail.
    pub(crate) fn update(&mut self, remote: &RemoteNetwork) -> Update {
        self.update_all(&BTreeMap::from([(VNI, remote.clone())]))
    }

    /// Lets the agent look whether the firewall has changed.
    pub(crate) fn restore_senders(&mut self) {
        let kernel = &mut self.kernel;
        assert_eq!(self.host.enter(|| kernel.restore_senders()), [""; 0]);
    }

    pub(crate) fn update_all(&mut self, remote: &BTreeMap<Vni, RemoteNetwork>) -> Update {
        let kernel = &mut self.kernel;
        let update = self.host.enter(|| kernel.update(remote)).expect("the kernel can be read");
        assert_eq!(update.problems, Vec::<String>::new());
        update
    }

    /// Reads this host's networks after notifications, see [`OverlayTables::update_local`].
    pub(crate) fn update_local(
        &mut self,
        received: &Received,
        remote: &RemoteNetwork,
    ) -> Option<BTreeMap<Vni, LocalNetwork>> {
        let (kernel, remote) = (&mut self.kernel, BTreeMap::from([(VNI, remote.clone())]));
        self.host.enter(|| kernel.update_local(received, &remote)).expect("the kernel can be read")
    }

    /// Returns how long it takes to write one new endpoint.
    pub(crate) fn time_of_update(&mut self, remote: &BTreeMap<Vni, RemoteNetwork>, mac: Mac) -> Duration {
        let (kernel, earlier) = (&mut self.kernel, BTreeMap::from([((VNI, mac), None)]));
        self.host.enter(|| {
            let now = || Duration::from(clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).expect("the CPU time"));
            let start = now();
            kernel.update_endpoints(&earlier, remote).expect("the kernel answers");
            now() - start
        })
    }

    /// Writes only the endpoints in which two states of the other hosts differ.
    pub(crate) fn update_endpoints(&mut self, before: &RemoteNetwork, after: &RemoteNetwork) {
        let macs = before.endpoints.keys().chain(after.endpoints.keys());
        let changed = macs.filter(|mac| before.endpoints.get(mac) != after.endpoints.get(mac));
        let earlier = changed.map(|mac| ((VNI, *mac), before.endpoints.get(mac).cloned())).collect();
        let (kernel, remote) = (&mut self.kernel, BTreeMap::from([(VNI, after.clone())]));
        let problems = self.host.enter(|| kernel.update_endpoints(&earlier, &remote)).expect("the kernel answers");
        assert_eq!(problems, Vec::<String>::new());
    }

    /// Creates a container with these addresses, and returns it with its MAC address.
    pub(crate) fn container(&self, name: &str, addresses: &[&str]) -> (Sandbox, Mac) {
        let attachment = AttachmentId::new("web", name, "eth0");
        let (sandbox, port, group) = (self.host.sandbox(name), attachment.host_link(), network_group("web"));
        let nets: Vec<IpNet> = addresses.iter().map(|address| address.parse().expect("an address")).collect();
        let mac = mac_of(nets[0].addr());
        self.host.run(&format!("ip link add {port} group {group} mtu 1430 type veth peer name eth0 netns {name}"));
        self.host.enter(|| set_alias(&port, &attachment.alias(&nets)));
        self.host.run(&format!("ip link set {port} master ov94 up"));
        let mut inside = vec![format!("link set eth0 mtu 1430 address {mac} up"), "link set lo up".to_owned()];
        inside.extend(addresses.iter().map(|address| {
            format!("address add {address} dev eth0 {}", if address.contains(':') { "nodad" } else { "" })
        }));
        sandbox.ip_batch(&inside);
        self.create_entries(&port, mac, &nets);
        (sandbox, mac)
    }

    /// Creates the static forwarding and neighbour entries of a container.
    pub(crate) fn create_entries(&self, port: &str, mac: Mac, nets: &[IpNet]) {
        self.host.run(&format!("bridge fdb replace {mac} dev {port} master static"));
        for net in nets {
            self.host.run(&format!("ip neigh replace {} lladdr {mac} dev ov94 nud permanent", net.addr()));
        }
    }

    /// Creates the firewall rules as ADD does. `devices` are the underlay devices if FRR is the control plane.
    pub(crate) fn install_firewall(&self, devices: &[&str]) {
        let control_plane = if devices.is_empty() { ControlPlane::OverlayAgent } else { ControlPlane::Evpn };
        let devices = devices.iter().map(|device| (*device).to_owned()).collect();
        let intent = Intent::Vxlan { port: 4789, vni: VNI, from: VxlanSenders::Dynamic { control_plane, devices } };
        self.host.enter(|| {
            let mut firewall = HostFirewall::new(linux::is_own_address);
            firewall.install(&AttachmentId::new("web", "one", "eth0"), &[intent]).expect("the rules can be installed");
        });
    }

    /// Returns the entries that a control plane has written, sorted.
    pub(crate) fn external(&self) -> Vec<String> {
        let lines = self.host.run("bridge fdb show") + &self.host.run("ip neigh show dev ov94");
        let mut lines: Vec<String> =
            lines.lines().filter(|line| line.contains("extern_learn")).map(remove_flags).collect();
        lines.sort();
        // A hash table that grows while the kernel lists it may show an entry twice.
        lines.dedup();
        lines
    }
}

impl Deref for Overlay<'_> {
    type Target = Host;

    fn deref(&self) -> &Host {
        self.host
    }
}

/// Removes the flags and states from a line of `bridge fdb` or `ip neigh`.
fn remove_flags(line: &str) -> String {
    line.split_whitespace()
        .filter(|word| !["extern_learn", "static", "PERMANENT", "NOARP"].contains(word))
        .collect::<Vec<_>>()
        .join(" ")
}

/// Sets the alias of a link. [`Host::run`] splits its arguments at spaces, so `ip link set alias` cannot do it.
fn set_alias(link: &str, alias: &str) {
    std::fs::write(format!("/sys/class/net/{link}/ifalias"), alias).expect("the link exists");
}

/// Returns the MAC address of the endpoint or gateway with this address.
pub(crate) fn mac_of(address: IpAddr) -> Mac {
    let bytes = match address {
        IpAddr::V4(address) => address.octets(),
        IpAddr::V6(address) => [address.octets()[12], address.octets()[13], address.octets()[14], address.octets()[15]],
    };
    Mac([2, 0x42, bytes[0], bytes[1], bytes[2], bytes[3]])
}

/// Tells each host what the others have, as the cluster does.
pub(crate) fn exchange(hosts: &mut [Overlay<'_>]) {
    let networks: Vec<_> = hosts.iter_mut().map(|host| host.update_all(&BTreeMap::new()).networks).collect();
    for (number, host) in hosts.iter_mut().enumerate() {
        let mut remote = RemoteNetwork::default();
        for network in networks.iter().enumerate().filter(|(other, _)| *other != number).map(|(_, all)| &all[&VNI]) {
            remote.vteps.insert(network.vtep);
            remote.endpoints.extend(network.endpoints.iter().map(|(mac, endpoint)| {
                let (addresses, names) = (endpoint.addresses.clone(), endpoint.names.clone());
                (
                    *mac,
                    RemoteEndpoint {
                        vtep: network.vtep,
                        endpoint: EndpointDetails { addresses, names, ..EndpointDetails::default() },
                    },
                )
            }));
        }
        host.update(&remote);
    }
}

/// Returns what other hosts have: (tunnel address, addresses of an endpoint).
pub(crate) fn remote(endpoints: &[(&str, &[&str])]) -> RemoteNetwork {
    let mut network = RemoteNetwork::default();
    for (vtep, addresses) in endpoints {
        let vtep = vtep.parse().expect("an address");
        let addresses: Vec<IpAddr> = addresses.iter().map(|address| address.parse().expect("an address")).collect();
        network.vteps.insert(vtep);
        if let Some(first) = addresses.first() {
            let addresses = addresses.iter().copied().collect();
            let endpoint =
                RemoteEndpoint { vtep, endpoint: EndpointDetails { addresses, ..EndpointDetails::default() } };
            network.endpoints.insert(mac_of(*first), endpoint);
        }
    }
    network
}
