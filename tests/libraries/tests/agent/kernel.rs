//! Reads and writes overlays in the real kernel.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use cnm_tests::cluster::{Cluster, Family, Plan};
use cnm_tests::{Conf, Host};
use model::{AttachmentId, KernelNames};
use overlay_agent::kernel::watch_overlays;
use overlay_agent::networks::{EndpointDetails, LinkSettings, RemoteEndpoint, RemoteNetwork};
use overlay_agent::notifications::Received;
use serde_json::json;

use crate::block_on;
use crate::overlay::{Overlay, VNI, exchange, mac_of, remote};

/// Notifications of one change arrive faster.
const QUIET: Duration = Duration::from_millis(300);

/// Returns the overlay on a host with the tunnel address 192.0.2.7.
fn overlay(host: &Host) -> Overlay<'_> {
    host.run("ip address add 192.0.2.7/24 dev lo");
    // Otherwise the state of addresses changes two seconds later.
    host.set_sysctl("net/ipv6/conf/default/accept_dad", "0");
    Overlay::new(host, IpAddr::from([192, 0, 2, 7]), &["10.94.7.1/16", "fd00:94::7:1/64"])
}

#[test]
fn containers_and_the_gateway_are_read() {
    let host = Host::new();
    let mut overlay = overlay(&host);
    let (_one, mac) = overlay.container("one", &["10.94.7.3/16", "fd00:94::7:3/64"]);
    let networks = overlay.update(&RemoteNetwork::default()).networks;
    let network = &networks[&VNI];
    assert_eq!(
        network.definition,
        LinkSettings {
            name: "web".into(),
            port: 4789,
            mtu: 1430,
            subnets: ["10.94.0.0/16", "fd00:94::/64"].map(|net| net.parse().unwrap()).into(),
            encrypted: false,
        }
    );
    assert_eq!(network.vtep.to_string(), "192.0.2.7");
    let endpoint = |addresses: [&str; 2], names: &[&str]| EndpointDetails {
        addresses: addresses.map(|address| address.parse().unwrap()).into(),
        names: names.iter().map(|name| (*name).to_owned()).collect(),
        ..EndpointDetails::default()
    };
    let gateway_mac = mac_of("10.94.7.1".parse().unwrap());
    let gateway = endpoint(["10.94.7.1", "fd00:94::7:1"], &[]);
    let container = endpoint(["10.94.7.3", "fd00:94::7:3"], &["one"]);
    let expected = [(gateway_mac, gateway.clone()), (mac, container)];
    assert_eq!(network.endpoints, expected.into());

    // The neighbour entries stay if a port is deleted without DEL.
    overlay.run(&format!("ip link delete {}", overlay.ports("ov94").iter().find(|port| *port != "vx94").unwrap()));
    assert!(overlay.run("ip neigh show dev ov94").contains("10.94.7.3"));
    let networks = overlay.update(&RemoteNetwork::default()).networks;
    assert_eq!(networks[&VNI].endpoints, [(gateway_mac, gateway)].into());
}

#[test]
fn networks_with_a_list_of_hosts_or_containers_are_ignored() {
    let host = Host::new();
    let mut overlay = overlay(&host);
    overlay.run("bridge link set dev vx94 mcast_flood off bcast_flood off");
    assert_eq!(overlay.update(&remote(&[("192.0.2.8", &["10.94.8.3"])])).networks, BTreeMap::new());
    assert_eq!(overlay.external(), Vec::<String>::new());
}

#[test]
fn the_tables_are_exactly_what_other_hosts_have() {
    let host = Host::new();
    let mut overlay = overlay(&host);
    overlay.update(&remote(&[("192.0.2.8", &["10.94.8.3", "fd00:94::8:3"]), ("192.0.2.9", &[])]));
    let both = [
        "00:00:00:00:00:00 dev vx94 dst 192.0.2.8 self",
        "00:00:00:00:00:00 dev vx94 dst 192.0.2.9 self",
        "02:42:0a:5e:08:03 dev vx94 dst 192.0.2.8 self",
        "02:42:0a:5e:08:03 dev vx94 master ov94",
        "10.94.8.3 lladdr 02:42:0a:5e:08:03",
        "fd00:94::8:3 lladdr 02:42:0a:5e:08:03",
    ];
    assert_eq!(overlay.external(), both);
    // The container moves to another host, and gets another IPv6 address.
    overlay.update(&remote(&[("192.0.2.9", &["10.94.8.3", "fd00:94::8:4"])]));
    let moved = [
        "00:00:00:00:00:00 dev vx94 dst 192.0.2.9 self",
        "02:42:0a:5e:08:03 dev vx94 dst 192.0.2.9 self",
        "02:42:0a:5e:08:03 dev vx94 master ov94",
        "10.94.8.3 lladdr 02:42:0a:5e:08:03",
        "fd00:94::8:4 lladdr 02:42:0a:5e:08:03",
    ];
    assert_eq!(overlay.external(), moved);
    overlay.update(&RemoteNetwork::default());
    assert_eq!(overlay.external(), Vec::<String>::new());
}

#[test]
fn single_endpoints_are_written_like_all_of_them() {
    let host = Host::new();
    let mut overlay = overlay(&host);
    let states = [
        remote(&[("192.0.2.8", &["10.94.8.3", "fd00:94::8:3"]), ("192.0.2.9", &["10.94.9.3"])]),
        // One container has moved, one is new, and one has another IPv6 address.
        remote(&[
            ("192.0.2.8", &["10.94.9.3"]),
            ("192.0.2.9", &["10.94.8.3", "fd00:94::8:4"]),
            ("192.0.2.9", &["10.94.9.4"]),
        ]),
        remote(&[("192.0.2.8", &[]), ("192.0.2.9", &["10.94.9.4"])]),
    ];
    let mut before = states[0].clone();
    overlay.update(&before);
    for after in states {
        overlay.update_endpoints(&before, &after);
        let written = overlay.external();
        overlay.update(&after);
        assert_eq!(written, overlay.external());
        before = after;
    }
}

/// Each step, and whether it concerns only containers of this host. Then the entries for other hosts are not read.
const STEPS: [(&str, bool); 11] = [
    ("ip neigh replace 10.94.7.99 lladdr 02:42:0a:5e:07:03 dev ov94 nud permanent", true),
    ("ip neigh delete 10.94.7.99 dev ov94", true),
    ("ip link add other type bridge", true),
    ("ip link set ov94 mtu 1400", true),
    ("ip link add here type veth peer name there", true),
    ("bridge fdb replace 02:00:00:00:00:66 dev PORT master dynamic", true),
    ("bridge fdb replace 02:42:0a:5e:07:03 dev PORT master dynamic", false),
    ("ip neigh replace 10.94.8.3 lladdr 02:42:0a:5e:07:03 dev ov94 nud permanent", false),
    ("ip neigh delete 10.94.7.3 dev ov94", false),
    ("bridge fdb delete 02:42:0a:5e:07:03 dev PORT master", false),
    ("ip link delete PORT", true),
];

#[test]
fn containers_of_this_host_are_followed_without_reading_those_of_others() {
    let host = Host::new();
    let (mut overlay, mut observer) = (overlay(&host), Overlay::open(&host));
    let remote = remote(&[("192.0.2.8", &["10.94.8.3", "fd00:94::8:3"])]);
    host.enter(|| {
        block_on(async {
            let mut notifications = watch_overlays().unwrap();
            overlay.update(&remote);
            let mut check = async |step: &str, is_local: bool| {
                let mut received = Received::default();
                while let Ok(more) = tokio::time::timeout(QUIET, notifications.changed()).await {
                    received.datagrams.extend(more.unwrap().datagrams);
                }
                let local = overlay.update_local(&received, &remote);
                assert_eq!(local.is_some(), is_local, "{step}");
                let networks = local.unwrap_or_else(|| overlay.update(&remote).networks);
                assert_eq!(networks, observer.update(&remote).networks, "{step}");
            };
            let containers = [("one", "10.94.7.3/16"), ("two", "10.94.7.4/16")]
                .map(|(name, address)| Overlay::open(&host).container(name, &[address]));
            check("two new containers", true).await;
            let port = AttachmentId::new("web", "one", "eth0").host_link();
            for (step, is_local) in STEPS {
                host.run(&step.replace("PORT", &port));
                check(step, is_local).await;
            }
            drop(containers);
        });
    });
}

/// Measures what one new container on another host costs here: `make bench-overlay`.
#[test]
#[ignore = "a measurement"]
fn cost_of_a_new_container_in_the_kernel() {
    const CHANGES: u32 = 500;
    let host = Host::new();
    let mut overlay = overlay(&host);
    let address = |number: u32| IpAddr::from((0x0a5e_0000 + 300 + number).to_be_bytes());
    let add = |network: &mut RemoteNetwork, number: u32| {
        let (vtep, addresses) = (IpAddr::from([192, 0, 2, 8]), BTreeSet::from([address(number)]));
        network.endpoints.insert(
            mac_of(address(number)),
            RemoteEndpoint { vtep, endpoint: EndpointDetails { addresses, ..EndpointDetails::default() } },
        );
    };
    let mut network = remote(&[("192.0.2.8", &[])]);
    (0..15_000).for_each(|number| add(&mut network, number));
    overlay.update(&network);
    let start = Instant::now();
    overlay.update(&network);
    let all = start.elapsed();
    let mut time = Duration::ZERO;
    for change in 0..CHANGES {
        add(&mut network, 20_000 + change);
        let remote = BTreeMap::from([(VNI, network.clone())]);
        time += overlay.time_of_update(&remote, mac_of(address(20_000 + change)));
    }
    eprintln!(
        "15,000 containers of other hosts in the kernel. CPU time to write one more: {:.3} ms",
        milliseconds(time / CHANGES)
    );
    eprintln!("  (to compare all of them: {:.1} ms)", milliseconds(all));
}

fn milliseconds(time: Duration) -> f64 {
    time.as_secs_f64() * 1000.0
}

#[test]
fn changed_and_deleted_entries_are_repaired() {
    let host = Host::new();
    let mut overlay = overlay(&host);
    let remote = remote(&[("192.0.2.8", &["10.94.8.3", "fd00:94::8:3"])]);
    overlay.update(&remote);
    let right = overlay.external();
    assert_eq!(right.len(), 5);
    for tamper in [
        "bridge fdb delete 00:00:00:00:00:00 dev vx94 dst 192.0.2.8 self",
        "bridge fdb delete 02:42:0a:5e:08:03 dev vx94 self",
        "bridge fdb delete 02:42:0a:5e:08:03 dev vx94 master",
        "bridge fdb replace 02:42:0a:5e:08:03 dev vx94 dst 192.0.2.66 self extern_learn",
        // Learnt from a packet, for example while the entry was missing.
        "bridge fdb replace 02:42:0a:5e:08:03 dev vx94 master dynamic",
        "ip neigh delete 10.94.8.3 dev ov94",
        "ip neigh replace fd00:94::8:3 lladdr 02:00:00:00:00:66 dev ov94 nud reachable",
        "ip neigh replace 10.94.66.66 lladdr 02:00:00:00:00:66 dev ov94 nud permanent extern_learn",
        "bridge fdb append 00:00:00:00:00:00 dev vx94 dst 192.0.2.66 self extern_learn",
        "ip link set ov94 down",
    ] {
        overlay.run(tamper);
        overlay.run("ip link set ov94 up");
        overlay.update(&remote);
        assert_eq!(overlay.external(), right, "{tamper}");
    }
}

#[test]
fn entries_of_administrators_stay() {
    let host = Host::new();
    let mut overlay = overlay(&host);
    for line in [
        "bridge fdb append 00:00:00:00:00:00 dev vx94 dst 192.0.2.50 self permanent",
        "bridge fdb replace 02:42:0a:5e:08:03 dev vx94 dst 192.0.2.50 self permanent",
        "bridge fdb replace 02:42:0a:5e:08:03 dev vx94 master static",
        "ip neigh replace 10.94.8.3 lladdr 02:42:0a:5e:08:03 dev ov94 nud permanent",
    ] {
        overlay.run(line);
    }
    let tables = |overlay: &Overlay<'_>| {
        let lines = overlay.run("bridge fdb show") + &overlay.run("ip neigh show dev ov94");
        // The kernel adds multicast addresses of the bridge itself later.
        let lines = lines.lines().filter(|line| !line.starts_with("33:33") && !line.starts_with("01:00"));
        lines.map(str::to_owned).collect::<Vec<_>>()
    };
    let before = tables(&overlay);
    overlay.update(&remote(&[("192.0.2.8", &["10.94.8.3"])]));
    let host = "00:00:00:00:00:00 dev vx94 dst 192.0.2.8 self";
    let (new, old): (Vec<String>, Vec<String>) = tables(&overlay).into_iter().partition(|line| line.starts_with(host));
    assert_eq!((new.len(), old), (1, before.clone()));
    overlay.update(&RemoteNetwork::default());
    assert_eq!(tables(&overlay), before);
}

#[test]
fn a_container_that_moves_here_is_local_although_its_old_host_still_has_it() {
    let host = Host::new();
    let mut overlay = overlay(&host);
    let remote = remote(&[("192.0.2.8", &["10.94.8.3"])]);
    overlay.update(&remote);
    let (one, mac) = overlay.container("one", &["10.94.8.3/16"]);
    let networks = overlay.update(&remote).networks;
    assert_eq!(networks[&VNI].endpoints[&mac].addresses, BTreeSet::from(["10.94.8.3".parse().unwrap()]));
    one.assert_reaches("10.94.7.1");
    overlay.assert_reaches("10.94.8.3");
    assert!(!overlay.run("bridge fdb show dev vx94").contains(&mac.to_string()));

    // Its entries are restored if a change that was planned before ADD has replaced them.
    for tamper in
        [&format!("bridge fdb replace {mac} dev vx94 master extern_learn"), "ip neigh delete 10.94.8.3 dev ov94"]
    {
        overlay.run(tamper);
        overlay.update(&remote);
        let networks = overlay.update(&remote).networks;
        assert_eq!(networks[&VNI].endpoints[&mac].addresses.len(), 1, "{tamper}");
    }
}

#[test]
fn a_new_process_keeps_entries_until_all_endpoints_of_their_host_are_known() {
    let host = Host::new();
    let mut overlay = overlay(&host);
    overlay.update(&remote(&[("192.0.2.8", &["10.94.8.3"]), ("192.0.2.9", &["10.94.9.3"])]));
    let before = overlay.external();
    overlay.restart(Duration::from_secs(600));
    overlay.update(&RemoteNetwork::default());
    assert_eq!(overlay.external(), before);

    overlay.restart(Duration::from_secs(600)).add_complete_hosts(["192.0.2.8".parse().unwrap()]);
    overlay.update(&RemoteNetwork::default());
    let other_host = [
        "00:00:00:00:00:00 dev vx94 dst 192.0.2.9 self",
        "02:42:0a:5e:09:03 dev vx94 dst 192.0.2.9 self",
        "02:42:0a:5e:09:03 dev vx94 master ov94",
        "10.94.9.3 lladdr 02:42:0a:5e:09:03",
    ];
    assert_eq!(overlay.external(), other_host);
    overlay.restart(Duration::ZERO);
    overlay.update(&RemoteNetwork::default());
    assert_eq!(overlay.external(), Vec::<String>::new());
}

/// Which of the hosts 192.0.2.8 and 192.0.2.9 may send VXLAN packets.
fn senders(overlay: &Overlay<'_>) -> [bool; 2] {
    let hosts = overlay.run("nft list set inet cnm vxlan_4789_94_hosts4");
    ["192.0.2.8", "192.0.2.9"].map(|host| hosts.contains(host))
}

#[test]
fn the_firewall_accepts_the_hosts_that_receive_broadcasts() {
    let host = Host::new();
    let mut overlay = overlay(&host);
    overlay.install_firewall(&[]);
    overlay.update(&remote(&[("192.0.2.8", &[]), ("192.0.2.9", &[])]));
    assert_eq!(senders(&overlay), [true, true]);
    overlay.update(&remote(&[("192.0.2.9", &[])]));
    assert_eq!(senders(&overlay), [false, true]);
    overlay.run("nft flush ruleset");
    overlay.install_firewall(&[]);
    assert_eq!(senders(&overlay), [false, false]);
    overlay.restore_senders();
    assert_eq!(senders(&overlay), [false, true]);
    overlay.update(&RemoteNetwork::default());
    assert_eq!(senders(&overlay), [false, false]);
}

#[test]
fn entries_of_frr_stay_and_the_firewall_accepts_its_hosts() {
    let host = Host::new();
    let mut overlay = overlay(&host);
    overlay.install_firewall(&["eth0"]);
    overlay.run("bridge fdb append 00:00:00:00:00:00 dev vx94 dst 192.0.2.8 self extern_learn");
    let before = overlay.external();
    assert_eq!(overlay.update(&remote(&[("192.0.2.9", &["10.94.9.3"])])).networks, BTreeMap::new());
    assert_eq!(overlay.external(), before);
    assert_eq!(senders(&overlay), [true, false]);
}

/// The kernel's default limit of a neighbour table (`gc_thresh3`) is 1,024 entries.
#[test]
fn more_endpoints_than_the_limit_of_neighbour_tables_are_written_at_once() {
    let host = Host::new();
    let mut overlay = overlay(&host);
    let mut many = remote(&[]);
    for number in 0..1500_u16 {
        let [high, low] = number.to_be_bytes();
        let addresses = [format!("10.94.{}.{low}", 8 + high), format!("fd00:94::8:{number:x}")];
        let one = remote(&[("192.0.2.8", &[&addresses[0], &addresses[1]])]);
        many.vteps.extend(one.vteps);
        many.endpoints.extend(one.endpoints);
    }
    let start = Instant::now();
    overlay.update(&many);
    let written = start.elapsed();
    assert_eq!(overlay.external().len(), 1 + 4 * 1500);
    let start = Instant::now();
    overlay.update(&many);
    eprintln!("1500 endpoints: written in {written:?}, compared in {:?}", start.elapsed());
    // The kernel removes unused neighbours when the table is full.
    let (_one, _) = overlay.container("one", &["10.94.7.3/16"]);
    overlay.assert_reaches("10.94.7.3");
    assert_eq!(overlay.external().len(), 1 + 4 * 1500);
}

#[test]
fn containers_of_the_plugin_and_their_hosts_reach_each_other() {
    for family in Family::ALL {
        let cluster = Cluster::build(Plan::hosts(2).switched());
        let conf = |number: usize| {
            let v4 = json!([{ "subnet": "10.94.0.0/16" }]);
            let v6 = json!([{ "subnet": "fd00:94::/64" }]);
            let local = cluster.host(number).vtep(family).to_string();
            Conf::new("vxlan-overlay", "web")
                .with("vni", VNI)
                .with("underlay", local)
                .range_set(v4)
                .range_set(v6)
                .with_nat()
        };
        let containers = [1, 2].map(|number| cluster.host(number).attach(&conf(number), &format!("web{number}")));
        let mut hosts = [1, 2].map(|number| Overlay::open(cluster.host(number)));
        exchange(&mut hosts);
        for (number, other) in [(1, 0), (0, 1)] {
            let other = &containers[other].1;
            let mut addresses = vec![other.gateway(0), other.gateway(1)];
            addresses.extend(other.addresses().iter().map(ipnet::IpNet::addr));
            for address in addresses {
                containers[number].0.assert_reaches(address);
                cluster.host(number + 1).assert_reaches(address);
            }
        }
        // After the last DEL, the agent writes nothing more.
        cluster.host(1).del(&conf(1), &containers[0].0).succeeds_silently();
        assert_eq!(hosts[0].update(&remote(&[("192.0.2.8", &[])])).networks, BTreeMap::new());
        let rules = cluster.host(1).run("nft list table inet cnm");
        assert!(!rules.contains("net: web"), "{rules}");
    }
}

#[test]
fn a_new_container_is_a_relevant_change_and_a_new_neighbour_of_the_host_is_not() {
    let host = Host::new();
    let overlay = overlay(&host);
    overlay.enter(|| {
        block_on(async {
            let mut notifications = watch_overlays().unwrap();
            let mut changes_within = async |milliseconds| {
                let changed = tokio::time::timeout(Duration::from_millis(milliseconds), notifications.changed()).await;
                changed.map(Result::unwrap).is_ok()
            };
            // The state of new links changes a few times, and late on a busy machine. So the neighbour changes until
            // nothing else does.
            for number in 10.. {
                assert!(number < 30, "each change of a neighbour is relevant");
                overlay.run(&format!("ip neigh replace 10.94.7.9 lladdr 02:00:00:00:00:{number} dev ov94 nud stale"));
                if !changes_within(1000).await {
                    break;
                }
            }
            let (_one, _) = overlay.container("one", &["10.94.7.3/16"]);
            assert!(changes_within(2000).await);
            while changes_within(1000).await {}
        });
    });
}
