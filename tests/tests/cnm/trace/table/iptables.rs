//! Rules and policies of iptables, in both variants.

use cnm_tests::trace::Outage;
use cnm_tests::trace::Probe::{Out4, Out6, Tcp4, Udp4};
use cnm_tests::trace::site::{INBOUND, INBOUND_UDP, OUTBOUND, OUTBOUND6, PEER, PEER6};

use super::{inside, rows};

/// The chains that Shorewall generates for a host whose zones do not contain the bridge.
const SHOREWALL: &str = "iptables-nft-restore <<END
*filter
:FORWARD DROP
:net_frwd -
:reject -
-A FORWARD -i eth0 -j net_frwd
-A FORWARD -m addrtype --dst-type BROADCAST -j DROP
-A FORWARD -g reject
-A net_frwd -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT
-A reject -p tcp -j REJECT --reject-with tcp-reset
-A reject -p udp -j REJECT --reject-with icmp-port-unreachable
-A reject -j REJECT --reject-with icmp-host-prohibited
COMMIT
END";

rows! {
    raw_drops_before_the_redirection: INBOUND_UDP =>
        Outage::after("iptables-nft -t raw -A PREROUTING -p udp --dport 8080 -j DROP")
        .cause("firewall", &["-A PREROUTING -p udp -m udp --dport 8080 -j DROP"]).closes(&[Udp4]);
    notrack_prevents_the_redirection: INBOUND =>
        Outage::after("iptables-nft -t raw -A PREROUTING -p tcp --dport 8080 -j CT --notrack")
        .cause("server", &["no firewall rule redirects"]).closes(&[Tcp4]);
    mangle_drops_in_postrouting: OUTBOUND6 =>
        Outage::after("ip6tables-nft -t mangle -A POSTROUTING -o eth0 -p tcp -j DROP")
        .cause("firewall", &["-A POSTROUTING -o eth0 -p tcp -j DROP", "ip6 mangle"]).closes(&[Out6]);
    a_source_restriction_lacks_the_client: INBOUND =>
        Outage::after("iptables-nft -I FORWARD ! -s 192.0.2.7 -p tcp --dport 80 -j REJECT")
        .cause("firewall", &["! -s 192.0.2.7/32", "-j REJECT"]).closes(&[Tcp4]);
    forward_drops_bridged_frames: PEER, prepare = "sysctl net.bridge.bridge-nf-call-iptables=1" =>
        Outage::after("iptables-nft -I FORWARD -m physdev --physdev-is-bridged -j DROP")
        .cause("firewall", &["--physdev-is-bridged"]);
    output_rejects_a_published_port_of_localhost: "host 127.0.0.1:8080" =>
        Outage::after("iptables-nft -A OUTPUT -d 10.80.0.3 -j REJECT")
        .cause("firewall", &["-A OUTPUT -d 10.80.0.3/32 -j REJECT"]);
    the_server_has_the_input_policy_drop: "client 198.51.100.1:8080" =>
        Outage::after(inside("server", "iptables-nft -P INPUT DROP")).cause("firewall", &["in server", "chain INPUT"]);
    shorewall_does_not_know_the_bridge: OUTBOUND => Outage::after(SHOREWALL)
        .cause("firewall", &["-A FORWARD -g reject", "tcp-reset"]).closes(&[Out4, Tcp4, Udp4]);

    legacy_forward_has_the_policy_drop: OUTBOUND => Outage::after("iptables-legacy -P FORWARD DROP")
        .cause("untraced", &["chain FORWARD of the legacy iptables"]).closes(&[Out4, Tcp4, Udp4]);
    legacy_input_rejects_in_the_server: PEER6 =>
        Outage::after(inside("server", "ip6tables-legacy -A INPUT -p tcp -j REJECT --reject-with tcp-reset"))
        .cause("untraced", &["INPUT in server", "ip6tables-legacy-save"]);
}
