//! A virtual address whose replicas are on several hosts.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use cnm_tests::cluster::{Agents, Cluster, Node, Plan};
use cnm_tests::connectivity::{NamedServer, ask};
use cnm_tests::{Sandbox, eventually};

pub(super) const RESOLVER: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 11));
pub(super) const CREATE_NETWORK: &str = "network create -d overlay --subnet 10.94.0.0/16 --subnet fd00:94::/64 shop";
pub(super) const PORT: u16 = 80;

pub(super) fn start_replica(host: &Node, name: &str) -> (NamedServer, Sandbox) {
    let sandbox = host.sandbox(name);
    host.cnm(&format!("connect shop {name} --alias api"));
    (NamedServer::start(&sandbox, PORT, name), sandbox)
}

/// Returns the IPv4 and the IPv6 address of `vip.api`, as soon as the client's host knows a replica.
pub(super) fn virtual_addresses(client: &Sandbox) -> [IpAddr; 2] {
    eventually("vip.api resolves", || {
        let mut addresses = client.resolve(RESOLVER, "vip.api.shop")?;
        addresses.sort();
        addresses.try_into().map_err(|addresses| format!("{addresses:?}"))
    })
}

/// Returns the servers that answer 40 connections, or the errors.
fn answering_servers(client: &Sandbox, address: IpAddr, udp: bool) -> BTreeSet<String> {
    let answers = (0..40).map(|_| ask(client, SocketAddr::new(address, PORT), udp));
    answers.map(|answer| answer.split(' ').next().unwrap_or_default().to_owned()).collect()
}

/// Waits until exactly the `expected` servers answer at both addresses, by TCP and by UDP.
#[track_caller]
pub(super) fn assert_answers(client: &Sandbox, addresses: [IpAddr; 2], expected: &[&str]) {
    for address in addresses {
        for udp in [false, true] {
            eventually(&format!("{expected:?} answer at {address}"), || {
                match answering_servers(client, address, udp) {
                    servers if servers.iter().eq(expected) => Ok(()),
                    servers => Err(format!("{servers:?}")),
                }
            });
        }
    }
}

#[test]
fn the_address_follows_replicas_that_are_drained_moved_and_cut_off() {
    let cluster = Cluster::build(Plan::hosts(3).switched());
    let mut agents = Agents::start(&cluster);
    cluster.hosts().for_each(|host| _ = host.cnm(CREATE_NETWORK));
    let [first, second, third] = [1, 2, 3].map(|number| cluster.host(number));
    let (_a, _b) = (start_replica(second, "a"), start_replica(third, "b"));
    let client = first.sandbox("client");
    first.cnm("connect shop client");
    let addresses = virtual_addresses(&client);
    assert_answers(&client, addresses, &["a", "b"]);
    for address in addresses {
        let answer = ask(&client, SocketAddr::new(address, PORT), false);
        let seen = answer.split(' ').nth(1).expect("the client's address");
        assert!(client.run("ip -brief address").contains(&format!(" {seen}/")), "{answer}");
    }

    // The overlay has no ingress. When the command returns, the other hosts have followed.
    second.cnm("drain a");
    assert_eq!(Vec::from_iter(answering_servers(&client, addresses[0], false)), ["b"]);
    assert_eq!(client.resolve(RESOLVER, "api"), client.resolve(RESOLVER, "b"));
    assert_eq!(client.resolve(RESOLVER, "tasks.api").map(|addresses| addresses.len()), Ok(4));
    agents.restart(second);
    let _c = start_replica(second, "c");
    assert_answers(&client, addresses, &["b", "c"]);

    // A drained replica is better than none.
    second.cnm("disconnect shop c");
    cluster.partition(&[3], &[1, 2]);
    assert_answers(&client, addresses, &["a"]);
    cluster.heal();
    assert_answers(&client, addresses, &["b"]);
    second.cnm("drain --undo a");
    assert_answers(&client, addresses, &["a", "b"]);
}
