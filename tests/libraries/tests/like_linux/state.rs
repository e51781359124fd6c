//! The state of a kernel as text, read by the trait `Kernel`. Links are named, and random values are left out.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::thread;
use std::time::Duration;

use fake_kernel::FakeKernel;
use model::{Kernel, Link, LinkKind, LinkName, Netns, RouteLookup};

use crate::requests::{MACS, SYSCTLS, TARGETS};

/// How often the state of Linux is read until its background work is done. Link watch needs up to a second.
///
/// This is no timeout, because other tests may hold the kernel's lock for network changes (RTNL) for seconds. Then
/// the background work has to wait, but each request of this test, too.
const ATTEMPTS: usize = 400;

/// Reads the state of both kernels until it is equal.
#[expect(clippy::disallowed_methods, reason = "Linux settles some states later; the wait is bounded")]
pub(crate) fn compare(real: &mut dyn Kernel, memory: &mut FakeKernel) -> Result<(), String> {
    let ours = observe(memory);
    let mut theirs = Vec::new();
    for _ in 0..ATTEMPTS {
        theirs = observe(real);
        if theirs == ours {
            return Ok(());
        }
        thread::sleep(Duration::from_millis(3));
    }
    let only = |what: &str, lines: &[String], other: &[String]| -> String {
        lines.iter().filter(|line| !other.contains(line)).map(|line| format!("  {what} {line}\n")).collect()
    };
    Err(only("Linux ", &theirs, &ours) + &only("memory", &ours, &theirs))
}

/// Sorted lines.
fn observe(kernel: &mut dyn Kernel) -> Vec<String> {
    let mut lines = Vec::new();
    for netns in [Netns::Host, Netns::Sandbox] {
        observe_place(kernel, netns, &mut lines);
    }
    lines.sort();
    // A kernel with VLAN filtering keeps an entry of a bridge's forwarding table once for each VLAN of the port.
    lines.dedup();
    lines
}

fn observe_place(kernel: &mut dyn Kernel, netns: Netns, lines: &mut Vec<String>) {
    let other = if netns == Netns::Host { Netns::Sandbox } else { Netns::Host };
    let links = kernel.links(netns, 0).unwrap();
    let names: BTreeMap<u32, String> = links.iter().map(|link| (link.index, link.name.clone())).collect();
    let names_in_other_netns: BTreeMap<u32, String> =
        kernel.links(other, 0).unwrap().into_iter().map(|link| (link.index, link.name)).collect();
    for link in &links {
        // A dump may show an old state. The request for a single link does not.
        let Some(link) = kernel.link(netns, &LinkName::Index(link.index)).unwrap() else { continue };
        lines.push(format!("{netns}: {}", link_line(&link, &names, &names_in_other_netns)));
        for address in kernel.addresses(netns, link.index).unwrap() {
            lines.push(format!("{netns}: {} has {address}", link.name));
        }
        for entry in kernel.fdb(netns, link.index).unwrap() {
            lines.push(format!("{netns}: {} forwards {entry}", link.name));
        }
        for neighbour in kernel.neighbours(netns, link.index).unwrap() {
            lines.push(format!("{netns}: {} knows {neighbour:?}", link.name));
        }
        for route in kernel.routes(netns, link.index).unwrap() {
            // The state of a new port is unknown: whether Linux sees the bridge connected for that moment, and gives
            // it a link-local address, is a race.
            if matches!(link.kind, LinkKind::Bridge { .. }) && route.dst.to_string() == "fe80::/64" {
                continue;
            }
            lines.push(format!(
                "{netns}: {} by {} via {:?} src {:?} metric {} table {:?} scope {:?} mtu {} advmss {}",
                route.dst,
                link.name,
                route.gateway,
                route.source,
                route.priority,
                route.table,
                route.scope,
                route.mtu,
                route.advmss
            ));
        }
        let mut ports: Vec<String> =
            kernel.links(netns, link.index).unwrap().into_iter().map(|port| port.name).collect();
        ports.sort();
        lines.push(format!("{netns}: ports of {}: {ports:?}", link.name));
        if link.port.is_some() {
            // A kernel without VLAN filtering returns an error.
            let vlans = kernel.vlans(netns, link.index).map_err(|error| error.errno);
            let vlans = vlans.map(|all| all.iter().map(ToString::to_string).collect::<Vec<_>>());
            lines.push(format!("{netns}: VLANs of {}: {vlans:?}", link.name));
        }
        for key in SYSCTLS {
            let key = key.replace("IF", &link.name);
            lines.push(format!("{netns}: {key} {:?}", kernel.sysctl(netns, &key).unwrap()));
        }
    }
    for to in TARGETS {
        let to: IpAddr = to.parse().unwrap();
        // Linux alternates between equal IPv6 routes.
        let telling = |found: &RouteLookup| to.is_ipv4() || found.local;
        let found = kernel.route_to(netns, to).unwrap();
        let found = found.map(|found| (found.local, names.get(&found.link).filter(|_| telling(&found))));
        lines.push(format!("{netns}: to {to}: {found:?}"));
    }
    for key in ["net/ipv4/ip_forward", "net/ipv6/conf/all/forwarding", "net/ipv4/conf/default/arp_notify"] {
        lines.push(format!("{netns}: {key} {:?}", kernel.sysctl(netns, key).unwrap()));
    }
}

fn link_line(link: &Link, names: &BTreeMap<u32, String>, names_in_other_netns: &BTreeMap<u32, String>) -> String {
    // A bridge has a random address until it has a port.
    let known = |mac: &model::Mac| MACS.contains(mac) || mac.0 == [0; 6];
    let mac = link.mac.map(|mac| if known(&mac) { mac.to_string() } else { "random".into() });
    let parents = if link.parent_netns.is_some() { names_in_other_netns } else { names };
    // lowerlayerdown instead of down depends on unrelated indices.
    let operstate = if link.operstate == 3 { 2 } else { link.operstate };
    format!(
        "{} {:?} mac {mac:?} mtu {} master {:?} parent {:?} parent in another namespace {} group {} up {} promisc {} allmulti {} txqlen {} operstate {operstate} \
         alias {:?} port {:?} IPv6 off {}",
        link.name,
        link.kind,
        link.mtu,
        names.get(&link.master),
        parents.get(&link.parent),
        link.parent_netns.is_some(),
        link.group,
        link.up,
        link.promisc,
        link.allmulti,
        link.txqlen,
        link.alias,
        link.port,
        link.ipv6_off,
    )
}
