//! Tracked connections of UDP clients that use the same port before and after a container has it.

use std::net::{Ipv4Addr, UdpSocket};

use model::{Firewall, Intent, PluginRules};
use netfilter::HostFirewall;

use crate::namespace::{attachment, in_namespace, run};
use crate::ports::publish;

/// Gives the host the addresses 10.1.2.1 and 192.0.2.1. Packets to other machines in their subnets are tracked,
/// too.
fn host() -> UdpSocket {
    run("ip link add cni0 type bridge && ip link set cni0 up && ip addr add 10.1.2.1/24 dev cni0 && \
         ip link add up0 type bridge && ip link set up0 up && ip addr add 192.0.2.1/24 dev up0");
    // The kernel tracks connections only if a rule needs it.
    run("nft 'table ip track { chain c { type filter hook output priority 0; ct state new counter; }; }'");
    UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).unwrap()
}

/// Sends a packet to each destination. An error says only that an earlier packet had no receiver.
fn send(client: &UdpSocket, destinations: &[&str]) {
    for to in destinations {
        let _ = client.send_to(b"x", to).or_else(|_| client.send_to(b"x", to));
    }
}

/// Returns the destination of each tracked connection, and the source of its answers: `192.0.2.1:53 > 10.1.2.3:1053`.
fn tracked() -> Vec<String> {
    let listed = run("conntrack -L -p udp 2>/dev/null");
    let mut tracked: Vec<String> = listed
        .lines()
        .map(|line| {
            let values = |name: &str| line.split(' ').filter_map(|word| word.strip_prefix(name)).collect::<Vec<_>>();
            format!("{}:{} > {}:{}", values("dst=")[0], values("dport=")[0], values("src=")[1], values("sport=")[1])
        })
        .collect();
    tracked.sort();
    tracked
}

/// Publishes a port without changing its number.
fn publish_same(target: &str, port: &str) -> Intent {
    let Intent::Publish(mut publication) = publish(target, "cni0", &[port]) else { unreachable!() };
    publication.ports.iter_mut().for_each(|port| port.target_port = port.port);
    Intent::Publish(publication)
}

#[test]
fn add_deletes_connections_that_do_not_lead_to_the_container() {
    in_namespace(|| {
        let client = host();
        send(&client, &["192.0.2.1:53", "10.1.2.1:53", "192.0.2.1:54", "192.0.2.9:53"]);
        assert_eq!(tracked().len(), 4);
        let mut firewall = HostFirewall::new(linux::is_own_address);
        firewall.install(&attachment("a"), &[publish("10.1.2.3/24", "cni0", &["192.0.2.1:53/udp"])]).unwrap();
        let others = ["10.1.2.1:53 > 10.1.2.1:53", "192.0.2.1:54 > 192.0.2.1:54", "192.0.2.9:53 > 192.0.2.9:53"];
        assert_eq!(tracked(), others, "only the connection to the published address was deleted");
        firewall.remove(PluginRules::Portmap, &attachment("a"), None).unwrap();
        firewall.install(&attachment("a"), &[publish("10.1.2.3/24", "cni0", &["53/udp"])]).unwrap();
        assert_eq!(tracked(), others[1..], "another machine has the same port number");
        send(&client, &["192.0.2.1:53"]);
        let redirected = ["192.0.2.1:53 > 10.1.2.3:1053", others[1], others[2]];
        assert_eq!(tracked(), redirected);
        firewall.install(&attachment("a"), &[publish("10.1.2.3/24", "cni0", &["53/udp"])]).unwrap();
        assert_eq!(tracked(), redirected, "a second ADD does not interrupt the container's connections");
    });
}

#[test]
fn del_deletes_only_connections_that_were_redirected_to_the_container() {
    in_namespace(|| {
        let client = host();
        let mut firewall = HostFirewall::new(linux::is_own_address);
        firewall.install(&attachment("a"), &[publish_same("10.1.2.3/24", "192.0.2.1:53/udp")]).unwrap();
        firewall.install(&attachment("b"), &[publish_same("10.1.2.4/24", "10.1.2.1:53/udp")]).unwrap();
        send(&client, &["192.0.2.1:53", "10.1.2.1:53", "10.1.2.3:53", "192.0.2.1:54"]);
        let all = [
            "10.1.2.1:53 > 10.1.2.4:53",
            "10.1.2.3:53 > 10.1.2.3:53",
            "192.0.2.1:53 > 10.1.2.3:53",
            "192.0.2.1:54 > 192.0.2.1:54",
        ];
        assert_eq!(tracked(), all);
        firewall.remove(PluginRules::Portmap, &attachment("a"), None).unwrap();
        assert_eq!(tracked(), [all[0], all[1], all[3]]);
        firewall.remove_invalid(PluginRules::Portmap, "web", &[]).unwrap();
        assert_eq!(tracked(), [all[1], all[3]]);
    });
}
