//! Links, neighbours and MTUs.

use cnm_tests::trace::Outage;
use cnm_tests::trace::Probe::{Out4, Tcp4, Tcp6, Udp4, Udp6};
use cnm_tests::trace::site::{OUTBOUND, PEER, PEER6};

use super::{MACVLAN, PTP, SERVER_VETH, inside, rows};
use crate::trace::{ALL_PROBES, nft};

/// Takes the carrier from the uplink, and waits until the kernel has noticed that.
const UNPLUG: &str = "ip -n outside link set eth0 down; while ip link show eth0 | grep 'state UP'; do sleep .1; done";

rows! {
    the_clients_link_is_down: PEER => Outage::after("ip -n client link set eth0 down")
        .cause("link", &["eth0 in client is down"]).problem("client");
    the_servers_veth_is_down: PEER => Outage::after(format!("ip link set {SERVER_VETH} down"))
        .cause("link", &["on the host is down"]).closes(&[Tcp4, Tcp6, Udp4, Udp6]).problem("down");
    the_servers_veth_has_left_the_bridge: PEER6 => Outage::after(format!("ip link set {SERVER_VETH} nomaster"))
        .cause("link", &["link to server", "no bridge"]).closes(&[Tcp4, Tcp6, Udp4, Udp6]).problem("server");
    the_bridge_is_down: PEER => Outage::after("ip link set web0 down")
        .cause("link", &["web0 on the host is down"]).closes(&[Out4, Tcp4, Tcp6, Udp4, Udp6]);
    the_uplink_has_no_carrier: OUTBOUND => Outage::after(UNPLUG)
        .cause("link", &["eth0 on the host has no carrier"]).closes(&ALL_PROBES);

    the_next_hop_does_not_answer_arp: OUTBOUND => Outage::after("ip route add 198.51.100.2 via 198.51.100.9")
        .cause("neighbour", &["198.51.100.9", "ARP"]);
    the_server_drops_neighbour_solicitations: PEER6 =>
        Outage::after(inside("server", &nft("ip6", "output", "policy drop")) + "; ip -n client neighbour flush all")
        .cause("neighbour", &["fd00:80::3", "neighbour discovery"]);
    the_client_has_a_wrong_neighbour_entry: PEER =>
        Outage::after("ip -n client neighbour replace 10.80.0.3 lladdr 02:00:00:00:00:99 dev eth0")
        .cause("neighbour", &["02:00:00:00:00:99", "/run/netns/client ip neighbour delete"]);
    a_macvlan_server_is_disconnected: "client 10.80.0.3", network = MACVLAN =>
        Outage::after("cnm disconnect web server; ip -n client neighbour flush all")
        .cause("neighbour", &["10.80.0.3", "eth0 in client"]);

    the_uplinks_mtu_is_too_small: "client 198.51.100.2 --size 1500" => Outage::after("ip link set eth0 mtu 1400")
        .cause("mtu", &["1400"]);
    the_uplinks_mtu_is_too_small_for_ipv6: "client 2001:db8:51::2 --size 1400", network = PTP =>
        Outage::after("ip link set eth0 mtu 1300").cause("mtu", &["1300"]);
    // A container may change its own MTU, so `cnm status` finds no problem.
    the_servers_mtu_is_too_small: "client 10.80.0.3 --size 1500" =>
        Outage::after("ip -n server link set eth0 mtu 1300")
        .cause("mtu", &["eth0 in server is 1300"]);
}
