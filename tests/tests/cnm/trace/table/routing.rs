//! Routes, policy routing rules, and the sysctls of routing.

use cnm_tests::trace::Outage;
use cnm_tests::trace::Probe::{Out4, Out6, Tcp4, Tcp6, Udp4, Udp6};
use cnm_tests::trace::site::{FROM_HOST, INBOUND, INBOUND6, OUTBOUND, OUTBOUND6};

use super::rows;
use crate::trace::nft;

/// Adds the link `uplink2` to a provider that forwards nothing, and the routing table 100 with a route through it.
const SECOND_UPLINK: &str = "ip netns add provider
    ip link add uplink2 up type veth peer name eth0 netns provider
    ip -n provider link set eth0 up
    ip -n provider address add 192.0.2.2/24 dev eth0
    ip netns exec provider sysctl net.ipv4.ip_forward=0
    ip address add 192.0.2.1/24 dev uplink2
    ip route add default via 192.0.2.2 table 100
    sysctl net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.eth0.rp_filter=0
    ping -c 1 -w 30 192.0.2.2";

rows! {
    ipv4_forwarding_is_off: OUTBOUND => Outage::after("sysctl net.ipv4.ip_forward=0")
        .cause("routing", &["forwarding=0"]).closes(&[Out4, Tcp4, Udp4]);
    ipv6_forwarding_is_off: INBOUND6 => Outage::after("sysctl net.ipv6.conf.all.forwarding=0")
        .cause("routing", &["net/ipv6/conf/all/forwarding=0"]).closes(&[Out6, Tcp6, Udp6]);
    the_uplink_does_not_forward_replies: OUTBOUND => Outage::after("sysctl net.ipv4.conf.eth0.forwarding=0")
        .reply_cause("routing", &["eth0/forwarding=0"]).closes(&[Out4, Tcp4, Udp4]);

    the_host_has_a_blackhole_route: OUTBOUND => Outage::after("ip route add blackhole 198.51.100.2")
        .cause("routing", &["blackhole", "on the host"]);
    the_host_has_an_unreachable_route: "host fd00:80::3" => Outage::after("ip route add unreachable fd00:80::3")
        .cause("routing", &["unreachable", "on the host"]).closes(&[Tcp6, Udp6]).problem("unreachable");
    a_rule_prohibits_the_bridge: OUTBOUND6 => Outage::after("ip -6 rule add iif web0 prohibit priority 50")
        .cause("routing", &["rule", "50"]).closes(&[Out6]);
    a_rule_drops_marked_packets: OUTBOUND, prepare = "ip rule add fwmark 7 blackhole priority 60" =>
        Outage::after(nft("ip", "prerouting", "tcp dport 443 meta mark set 7"))
        .cause("routing", &["rule", "60"]).closes(&[Out4]);
    the_client_has_no_default_route: OUTBOUND => Outage::after("ip -n client route delete default")
        .cause("routing", &["route", "in client"]).problem("route");
    the_server_has_no_route_back: INBOUND6 => Outage::after("ip -n server route add prohibit 2001:db8:51::/64")
        .reply_cause("routing", &["prohibit", "in server"]);

    rp_filter_expects_the_client_at_the_second_uplink: INBOUND, prepare = SECOND_UPLINK =>
        Outage::after("ip route add 198.51.100.2 via 192.0.2.2; sysctl net.ipv4.conf.eth0.rp_filter=1")
        .cause("routing", &["rp_filter=1"]);
    the_reply_takes_the_second_uplink: INBOUND, prepare = SECOND_UPLINK =>
        Outage::after("ip rule add from 10.80.0.3 to 198.51.100.2 table 100")
        .reply_cause("unknown", &["arrived at eth0", "uplink2"]);
    a_vpn_diverts_replies_to_ptp_into_a_firewall: OUTBOUND, network = super::PTP, prepare = SECOND_UPLINK =>
        Outage::after(format!("ip rule add to 10.80.0.0/24 table 100; {}", nft("ip", "forward", "oifname uplink2 drop")))
        .reply_cause("routing", &["uplink2", "away from client", "ip rule add to 10.80.0.0/24"])
        .closes(&[Out4, Tcp4, Udp4]);
    a_vpn_takes_the_containers_subnet: FROM_HOST, prepare = SECOND_UPLINK =>
        Outage::after("ip rule add to 10.80.0.0/24 table 100")
        .cause("routing", &["uplink2", "away from server"]).closes(&[Out4, Tcp4, Udp4]);
}
