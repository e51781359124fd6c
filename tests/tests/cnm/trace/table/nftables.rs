//! Rules and policies of nftables, in every family and hook.

use cnm_tests::trace::Outage;
use cnm_tests::trace::Probe::{Out4, Out6, Tcp4, Tcp6, Udp4, Udp6};
use cnm_tests::trace::site::{
    FROM_HOST, INBOUND, INBOUND_UDP, INBOUND_UDP6, INBOUND6, OUTBOUND, OUTBOUND6, PEER, PEER6, TO_HOST,
};

use super::{MACVLAN, PTP, SERVER_VETH, inside, rows};
use crate::trace::{ALL_PROBES, nft};

const KILL_SWITCH: &str = "nft 'add table inet vpn
    add chain inet vpn output { type filter hook output priority 0; policy drop; oifname != eth0 accept; }
    add chain inet vpn forward { type filter hook forward priority 0; policy drop; oifname wg0 accept; }'
    cnm repair";

const FAIL2BAN: &str = "nft 'add table inet f2b-table
    add set inet f2b-table banned { type ipv4_addr; elements = { 198.51.100.2 }; }
    add chain inet f2b-table f2b-chain { type filter hook forward priority -1; ip saddr @banned reject; }'";

const EARLIER_DNAT: &str = "nft 'add table ip old
    add chain ip old nat { type nat hook prerouting priority -150; tcp dport 8080 redirect to :81; }'";

rows! {
    prerouting_drops_the_published_port: INBOUND => Outage::after(nft("ip", "prerouting", "tcp dport 80 drop"))
        .cause("firewall", &["tcp dport 80 drop", "chain gate of table ip guard"]).closes(&[Tcp4]);
    input_has_the_policy_drop: TO_HOST => Outage::after(nft("inet", "input", "policy drop; meta l4proto != tcp accept"))
        .cause("firewall", &["policy drop", "on the host"]);
    forward_rejects_with_a_reset: OUTBOUND =>
        Outage::after(nft("inet", "forward", "tcp dport 443 reject with tcp reset"))
        .cause("firewall", &["reject with tcp reset"]).closes(&[Out4, Out6]);
    forward_rejects_udp_with_ipv6: INBOUND_UDP6 => Outage::after(nft("ip6", "forward", "udp dport 80 reject"))
        .cause("firewall", &["udp dport 80 reject", "ip6 guard"]).closes(&[Udp6]);
    forward_has_the_policy_drop: OUTBOUND6 => Outage::after(nft("ip6", "forward", "policy drop"))
        .cause("firewall", &["policy drop"]).closes(&[Out6, Tcp6, Udp6]);
    forward_drops_replies: OUTBOUND => Outage::after(nft("ip", "forward", "iifname eth0 tcp sport 443 drop"))
        .reply_cause("firewall", &["tcp sport 443 drop"]).closes(&[Out4]);
    forward_drops_only_one_container: OUTBOUND => Outage::after(nft("ip", "forward", "ip saddr 10.80.0.2 drop"))
        .cause("firewall", &["ip saddr 10.80.0.2 drop"]);
    forward_drops_between_ptp_containers: PEER6, network = PTP =>
        Outage::after(nft("inet", "forward", "iifname != eth0 oifname != eth0 drop"))
        .cause("firewall", &["oifname != \"eth0\" drop"]);
    output_drops_pings: "host fd00:80::3" => Outage::after(nft("inet", "output", "icmpv6 type echo-request drop"))
        .cause("firewall", &["echo-request drop"]);
    postrouting_drops_at_the_uplink: OUTBOUND => Outage::after(nft("ip", "postrouting", "oifname eth0 drop"))
        .cause("firewall", &["oifname \"eth0\" drop"]).closes(&[Out4]);

    bridge_prerouting_drops: OUTBOUND6 => Outage::after(nft("bridge", "prerouting", "tcp dport 443 drop"))
        .cause("firewall", &["bridge guard", "tcp dport 443 drop"]).closes(&[Out4, Out6]);
    bridge_input_drops: TO_HOST => Outage::after(nft("bridge", "input", "tcp dport 5432 drop"))
        .cause("firewall", &["bridge guard", "tcp dport 5432 drop"]);
    bridge_forward_has_the_policy_drop: PEER =>
        Outage::after(nft("bridge", "forward", "policy drop; ether type arp accept"))
        .cause("firewall", &["bridge guard", "policy drop"]);
    bridge_output_drops: FROM_HOST => Outage::after(nft("bridge", "output", "ip saddr 10.80.0.1 tcp dport 80 drop"))
        .cause("firewall", &["bridge guard", "tcp dport 80 drop"]);
    bridge_postrouting_drops_replies: PEER6 => Outage::after(nft("bridge", "postrouting", "tcp sport 80 drop"))
        .reply_cause("firewall", &["bridge guard", "tcp sport 80 drop"]);

    netdev_ingress_of_the_uplink_drops: INBOUND =>
        Outage::after(nft("netdev", "ingress device eth0", "tcp dport 8080 drop"))
        .cause("firewall", &["netdev guard", "tcp dport 8080 drop"]).closes(&[Tcp4, Tcp6]);
    inet_ingress_of_the_uplink_drops: INBOUND_UDP =>
        Outage::after(nft("inet", "ingress device eth0", "udp dport 8080 drop"))
        .cause("firewall", &["inet guard", "udp dport 8080 drop"]).closes(&[Udp4, Udp6]);
    netdev_ingress_of_a_veth_drops_replies: PEER =>
        Outage::after(nft("netdev", &format!("ingress device {SERVER_VETH}"), "tcp sport 80 drop"))
        .reply_cause("firewall", &["netdev guard", "tcp sport 80 drop"]);
    netdev_egress_of_the_uplink_drops: "client 198.51.100.2" =>
        Outage::after(nft("netdev", "egress device eth0", "icmp type echo-request drop"))
        .cause("firewall", &["netdev guard", "echo-request drop"]);

    the_client_drops_its_request: OUTBOUND => Outage::after(inside("client", &nft("inet", "output", "policy drop")))
        .cause("firewall", &["in client", "policy drop"]);
    the_client_drops_the_reply: "client 10.80.0.3:80/udp" =>
        Outage::after(inside("client", &nft("ip", "input", "udp sport 80 drop")))
        .reply_cause("firewall", &["in client", "udp sport 80 drop"]);
    the_server_drops_its_reply: INBOUND6 => Outage::after(inside("server", &nft("ip6", "output", "tcp sport 80 drop")))
        .reply_cause("firewall", &["in server", "tcp sport 80 drop"]);
    a_macvlan_server_rejects: PEER, network = MACVLAN =>
        Outage::after(inside("server", &nft("inet", "input", "tcp dport 80 reject")))
        .cause("firewall", &["in server", "tcp dport 80 reject"]);
    the_other_machine_drops: OUTBOUND => Outage::after(inside("outside", &nft("ip", "input", "policy drop")))
        .cause("unknown", &["leaves by eth0", "nothing returns"]);
    the_other_machine_rejects: OUTBOUND6 =>
        Outage::after(inside("outside", &nft("inet", "input", "tcp dport 443 reject with icmpx admin-prohibited")))
        .cause("refused", &["2001:db8:51::2", "administratively prohibited"]);

    a_kill_switch_allows_only_the_vpn: OUTBOUND => Outage::after(KILL_SWITCH)
        .cause("firewall", &["inet vpn", "policy drop"]).closes(&ALL_PROBES).problem("allowedTables does not list the table");
    fail2ban_bans_the_client: INBOUND => Outage::after(FAIL2BAN).cause("firewall", &["fail2ban", "@banned"]);
    an_earlier_redirection_takes_the_port: INBOUND => Outage::after(EARLIER_DNAT)
        .cause("server", &["port 81/tcp on the host"]).closes(&[Tcp4]);
    a_flush_ends_masquerading: OUTBOUND => Outage::after("nft flush ruleset")
        .cause("firewall", &["should masquerade", "cnm repair"]).doubts(&[Out4]).problem("repair");
}
