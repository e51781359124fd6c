//! The causes and remedies for cnm's own networks. The test program `neighbours` has those for Docker and podman.

use std::net::TcpListener;
use std::time::Duration;

use cnm_tests::trace::site::{FROM_HOST, INBOUND, INBOUND_UDP, OUTBOUND, PEER, Site};
use cnm_tests::trace::{Outage, Shell};
use cnm_tests::{DnsReply, Host, OUTSIDE};
use serde_json::Value;

use super::bridge_site;

/// Runs the remedy of a report as a command.
#[track_caller]
fn apply(site: &Site<'_>, report: &Value) {
    site.shell.run(report["cause"]["advice"].as_str().unwrap_or_else(|| panic!("no remedy: {report}")));
}

#[test]
fn a_repair_is_advised_for_what_it_restores() {
    let host = Host::new();
    host.allow_accept_rules(&[]);
    let site = bridge_site(&host);
    for (arguments, damage, kind, words) in [
        (INBOUND, "nft flush ruleset", "server", "server publishes port 8080"),
        (OUTBOUND, "nft flush ruleset", "firewall", "should masquerade"),
        (OUTBOUND, "ip -n client route delete default", "routing", "a missing route"),
        (PEER, "ip link set web0 down; ip link delete web0", "link", "no bridge"),
        (FROM_HOST, "ip route delete 10.80.0.0/24", "routing", "has lost its route to 10.80.0.3"),
        (INBOUND, "iptables -P FORWARD DROP; cnm repair; ip link set web0 down", "link", "web0 on the host is down"),
    ] {
        site.assert_works(arguments);
        site.shell.run(damage);
        let outage = Outage::default().cause(kind, &[words, "cnm repair web"]);
        apply(&site, &outage.assert_traced(&site.shell, &site.connection(arguments)));
        site.assert_works(arguments);
    }
}

#[test]
fn a_vpn_is_not_blamed_for_a_lost_route() {
    let host = Host::new();
    let site = bridge_site(&host);
    site.shell.run(&format!("ip route add default via {} table 52; ip rule add lookup 52 priority 2", OUTSIDE[0]));
    site.shell.run("ip rule add lookup main suppress_prefixlength 0 priority 1");
    for (damage, kind) in [("ip route delete 10.80.0.0/24", "routing"), ("ip link set web0 down", "link")] {
        site.assert_works(FROM_HOST);
        site.shell.run(damage);
        let outage = Outage::default().cause(kind, &["cnm repair web"]);
        apply(&site, &outage.assert_traced(&site.shell, &site.connection(FROM_HOST)));
    }
    site.assert_works(FROM_HOST);
}

#[test]
fn lost_rules_are_not_blamed_for_a_server_that_does_not_listen() {
    let host = Host::new();
    let site = bridge_site(&host);
    site.shell.run("nft flush ruleset");
    let report = site.shell.trace("cnm trace client 10.80.0.3:81");
    assert_eq!(report["cause"]["advice"], "connect to 10.80.0.3:80", "{report}");
}

#[test]
fn a_name_in_another_network_resolves_after_the_printed_command() {
    let host = Host::new();
    let site = bridge_site(&host);
    let _upstream = site.outside.start_dns_server_with(|_, _| DnsReply::NoName);
    site.shell.run(&format!("echo nameserver {} >/etc/resolv.conf", OUTSIDE[0]));
    for options in ["", "--internal", "--disable-dns"] {
        site.shell
            .run(&format!("cnm disconnect web client; cnm network create {options} front; cnm connect front client"));
        let connection = site.connection("client server");
        let outage = Outage::default().cause("name", &["server is in the network web", "the network front"]);
        apply(&site, &outage.assert_traced(&site.shell, &connection));
        connection.assert_works(&site.shell);

        // The remedy must not give the client of an internal network a way out.
        assert_eq!(site.connection(OUTBOUND).open().is_ok(), options != "--internal", "{options}");
        site.shell.run(
            "cnm disconnect front server || :; cnm disconnect web client || :; cnm disconnect front client
             cnm network rm front; cnm connect web client",
        );
    }
}

#[test]
fn a_failed_lookup_is_followed_to_its_end() {
    let host = Host::new();
    let site = bridge_site(&host);
    let cause = || site.shell.trace("cnm trace client www.example.com:443")["cause"].clone();
    site.shell.run(&format!("echo nameserver {} >/etc/resolv.conf", OUTSIDE[0]));
    assert!(cause()["text"].to_string().contains("198.51.100.2 does not respond"), "{}", cause());

    let _upstream = site.outside.start_dns_server(OUTSIDE[0].parse().unwrap());
    site.shell.run("iptables -A OUTPUT -o eth0 -p udp --dport 53 -j DROP");
    assert!(cause()["text"].to_string().contains("-A OUTPUT -o eth0"), "{}", cause());

    site.shell.run("iptables -F OUTPUT");
    host.kill_processes("cnm-resolver");
    let report = site.shell.trace("cnm trace client www.example.com:443");
    assert!(report["cause"]["text"].to_string().contains("127.0.0.11 is not running"), "{report}");
    apply(&site, &report);
    assert_eq!(cause(), Value::Null);
}

#[test]
fn a_narrow_link_leads_to_a_large_probe_and_then_to_the_networks_mtu() {
    let host = Host::new();
    let site = bridge_site(&host);
    assert_eq!(site.assert_works(OUTBOUND)["hints"], Value::Array(Vec::new()));
    host.run("ip link set eth0 mtu 1400");
    assert_eq!(site.assert_works(PEER)["hints"], Value::Array(Vec::new()));

    for arguments in [OUTBOUND, INBOUND] {
        let report = site.assert_works(arguments);
        let (_, command) = report["hints"][0].as_str().and_then(|hint| hint.split_once("run: ")).expect("a command");
        let report = site.shell.trace(command);
        assert_eq!(
            report["cause"]["advice"],
            "create the network web again with `-o mtu=1400`, and keep all its other settings",
            "{report}"
        );
    }
}

#[test]
fn tc_is_named_only_if_a_link_has_a_filter() {
    let host = Host::new();
    let site = bridge_site(&host);
    site.assert_works(PEER);
    site.shell.run(
        "ip -n server link add sink type veth; tc -n server qdisc add dev eth0 ingress
         tc -n server filter add dev eth0 ingress protocol ip u32 match u32 0 0 action mirred egress redirect dev sink",
    );
    Outage::default()
        .cause("untraced", &["eth0 in server has `tc`"])
        .assert_traced(&site.shell, &site.connection(PEER));

    // The host has the containers' subnet on a second link, and prefers that link.
    site.shell.run("tc -n server qdisc delete dev eth0 ingress; ip route add 10.80.0.0/25 dev eth0");
    let overlap = Outage::default().cause("routing", &["10.80.0.0/24 of the network web", "10.80.0.0/25 on eth0"]);
    overlap.assert_traced(&site.shell, &site.connection("host 10.80.0.3:80"));
}

#[test]
fn the_second_address_family_is_tried_like_a_client_does() {
    let host = Host::new();
    let site = bridge_site(&host);
    site.shell.run("printf '127.0.0.1 localhost\\n::1 localhost\\n' >/etc/hosts");
    let _listener = host.enter(|| TcpListener::bind("[::1]:3000")).unwrap();
    let report = site.shell.trace("cnm trace host localhost:3000");
    assert!(report["verdict"] == "reached" && report["hints"][0].to_string().contains("only 127.0.0.1"), "{report}");
    assert_eq!(site.shell.trace("cnm trace host 127.0.0.1:3000")["verdict"], "dropped");
}

#[test]
fn a_proxy_that_cnm_cannot_follow_makes_the_verdict_unknown() {
    let host = Host::new();
    let site = bridge_site(&host);
    site.shell.run("cp $(command -v busybox) /run/busybox; ln -s busybox /run/rootlessport");
    // The kernel names a process after the file that it has executed, whereas busybox looks at its first argument.
    let _proxy = host.start("bash", &["-c", "exec -a httpd /run/rootlessport -f -p 9000"]);
    cnm_tests::eventually("the proxy listens", || {
        host.run("ss -Hltn").contains(":9000").then_some(()).ok_or(String::new())
    });
    Outage::default()
        .cause("unknown", &["the proxy rootlessport"])
        .assert_named_in(&site.shell.trace("cnm trace host host:9000"));
}

#[test]
fn a_udp_server_does_not_get_the_probe_of_another_machine() {
    let host = Host::new();
    let site = bridge_site(&host);
    let socket = site.server.enter(|| std::net::UdpSocket::bind("0.0.0.0:53")).unwrap();
    socket.set_nonblocking(true).unwrap();
    site.shell.run("cnm disconnect web server; cnm connect web server -p 8080:53/udp");

    assert_eq!(site.shell.trace(&format!("cnm trace {INBOUND_UDP}"))["verdict"], "reached");
    assert!(socket.recv(&mut [0; 64]).is_err(), "the server could reply after the trace has ended");
    assert_eq!(site.shell.trace("cnm trace client 10.80.0.1:8080/udp")["verdict"], "reached");
    assert!(socket.recv(&mut [0; 64]).is_ok());
}

#[test]
fn an_internal_network_is_named_before_the_forwarding_sysctl() {
    let host = Host::new();
    let _outside = host.outside();
    let shell = Shell::new(&host);
    shell.run(
        "sysctl net.ipv4.ip_forward=0; cnm network create --internal shop
         cnm sandbox create web; cnm connect shop web -p 8080:80",
    );
    Outage::default().cause("option", &["internal"]).assert_named_in(&shell.trace(&format!("cnm trace {INBOUND}")));
}

#[test]
fn a_name_that_only_containers_resolve_comes_with_the_published_port() {
    let host = Host::new();
    let site = bridge_site(&host);
    let _upstream = site.outside.start_dns_server_with(|_, _| DnsReply::NoName);
    site.shell.run(&format!("echo nameserver {} >/etc/resolv.conf", OUTSIDE[0]));
    let last_line = |arguments| site.shell.run(&format!("cnm trace {arguments}")).lines().last().unwrap().to_owned();

    assert_eq!(last_line("host server:80"), "but: the host cannot resolve server; connect to 127.0.0.1:8080");
    site.shell.run("echo 10.80.0.3 server >>/etc/hosts");
    assert_eq!(last_line("host server:80"), "REACHED");
}

#[test]
fn the_trace_of_another_machine_says_that_it_has_not_seen_the_way_from_there() {
    let host = Host::new();
    let site = bridge_site(&host);
    assert_eq!(site.assert_works(PEER).get("caveat"), None);

    site.outside.run("iptables -A OUTPUT -p tcp --dport 8080 -j DROP");
    let connection = site.connection(INBOUND);
    assert!(connection.open().is_err());
    let report = site.shell.trace(&connection.command);
    assert_eq!(report["verdict"], "reached", "{report}");
    assert!(report["caveat"].to_string().contains("tcpdump -ni any host 198.51.100.2"), "{report}");
}

#[test]
fn a_port_in_an_internal_network_is_to_move_to_the_containers_other_network() {
    let host = Host::new();
    let site = bridge_site(&host);
    site.shell.run(
        "cnm disconnect web server; cnm connect web server
         cnm network create --internal back; cnm connect back server -p 8080:80",
    );
    let outage = Outage::default().cause("option", &["back, which is internal", "port in the network web instead"]);
    outage.assert_traced(&site.shell, &site.connection(INBOUND));

    site.shell.run(
        "cnm disconnect back server; cnm connect back server
         cnm disconnect web server; cnm connect web server -p 8080:80",
    );
    site.assert_works(INBOUND);
}

#[test]
fn a_client_that_tries_ipv6_first_is_warned_of_a_server_with_only_ipv4() {
    let host = Host::new();
    let site = bridge_site(&host);
    let _listener = host.enter(|| TcpListener::bind("0.0.0.0:3000")).unwrap();
    site.shell.run("printf '127.0.0.1 localhost\\n::1 localhost\\n' >/etc/hosts");
    let report = site.shell.trace("cnm trace host localhost:3000");
    assert!(report["caveat"].to_string().contains("::1, which fails, and which the client tries first"), "{report}");

    site.shell.run("echo 127.0.0.1 localhost >/etc/hosts");
    assert_eq!(site.shell.trace("cnm trace host localhost:3000").get("caveat"), None);
}

#[test]
fn a_udp_server_that_replies_from_another_address_is_to_listen_on_the_asked_one() {
    let host = Host::new();
    let site = bridge_site(&host);
    let connection = site.connection("client 198.51.100.1:5353/udp");
    for (address, works) in [("0.0.0.0:5353", false), ("198.51.100.1:5353", true)] {
        let socket = host.enter(|| std::net::UdpSocket::bind(address)).unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        let server = std::thread::spawn(move || {
            let mut query = [0; 512];
            let (length, client) = socket.recv_from(&mut query).unwrap();
            socket.send_to(&[&[0xff; 4], &query[..length]].concat(), client).unwrap();
        });
        let report = site.shell.trace(&connection.command);
        server.join().unwrap();
        assert_eq!(report["verdict"] == "reached", works, "{report}");
        assert!(works || report["cause"]["advice"].to_string().contains("listen on 198.51.100.1 itself"), "{report}");
    }
}

#[test]
fn each_spelling_of_a_default_drop_gets_the_plugin_as_its_remedy() {
    let host = Host::new();
    let _outside = host.outside();
    let shell = Shell::new(&host);
    host.write_file(
        "/etc/cni/net.d/plain.conflist",
        r#"{"cniVersion": "1.0.0", "name": "plain", "plugins": [{"type": "bridge", "isDefaultGateway": true,
            "ipMasq": true, "ipam": {"type": "host-local", "subnet": "10.22.0.0/24"}}]}"#,
    );
    host.allow_accept_rules(&["inet guard"]);
    shell.run("cnm sandbox create web; cnm connect plain web");
    for (ending, is_default) in [
        ("policy drop", true),
        ("jump logdrop", true),
        ("reject with icmp type admin-prohibited", true),
        ("tcp dport 443 jump logdrop", false),
    ] {
        let chains = format!(
            "chain logdrop {{ counter; drop; }}; chain gate {{ type filter hook forward priority 0; {ending}; }}"
        );
        shell.run(&format!("nft 'table inet guard {{ {chains}; }}'"));
        let status = shell.status().problems.to_string();
        assert_eq!(status.contains(r#"\"type\": \"firewall\""#), is_default, "{ending}: {status}");
        assert_eq!(shell.try_run("cnm check plain web").status.success(), !is_default, "{ending}");
        let report = shell.trace("cnm trace web 198.51.100.2:443");
        assert_eq!(report["cause"]["advice"].to_string().contains("insert rule"), is_default, "{ending}: {report}");
        shell.run("nft delete table inet guard");
    }
}

#[test]
fn an_automatic_subnet_avoids_the_hosts_dns_server_and_a_chosen_one_is_reported() {
    let host = Host::new();
    let _outside = host.outside();
    let shell = Shell::new(&host);
    for file in ["/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"] {
        host.write_file("/etc/resolv.conf", "nameserver 127.0.0.53\n");
        host.write_file(file, "nameserver 10.80.0.53\n");
        let network = shell.run("cnm network create shop 2>&1; cnm network inspect shop; cnm network rm shop");
        assert!(network.contains(r#""10.80.1.0/24""#), "{network}");
        assert!(network.contains("remove the network and create it with --subnet 10.80.0.0/24"), "{network}");
    }

    let warning = shell.try_run("cnm network create --subnet 10.80.0.0/24 shop").error_text();
    assert!(warning.contains("contains the host's DNS server 10.80.0.53"), "{warning}");
    let is_reported = || shell.run("cnm status").contains("contains the host's DNS server 10.80.0.53");
    assert!(!is_reported());
    shell.run("cnm sandbox create app; cnm connect shop app");
    assert!(is_reported());

    let container = host.sandbox("dns");
    shell.run("cnm connect shop dns --ip 10.80.0.53");
    let _server = container.start_dns_server_with(|_, _| DnsReply::NoName);
    assert!(!is_reported());
}

#[test]
fn the_advised_subnet_makes_the_gateway_the_hosts_dns_server() {
    let host = Host::new();
    let shell = Shell::new(&host);
    host.write_file("/etc/resolv.conf", "nameserver 10.80.0.1\n");
    let note = shell.run("cnm network create shop 2>&1");
    let advice = note.split_once("remove the network and create it with ").expect("a remedy").1;
    let flags = advice.lines().next().expect("its flags");
    shell.run(&format!("cnm network rm shop; cnm network create {flags} shop"));
    shell.run("cnm sandbox create app; cnm connect shop app");
    let addresses = shell.run("getent ahostsv4 app.shop");
    assert!(addresses.contains("10.80.0.2"), "{addresses}");
}

#[test]
fn an_address_flag_keeps_the_subnet_of_the_hosts_dns_server() {
    let host = Host::new();
    let shell = Shell::new(&host);
    host.write_file("/etc/resolv.conf", "nameserver 10.80.0.53\n");
    for flag in [
        "--gateway 10.80.0.254",
        "--ip-range 10.80.0.128/25",
        "--aux-address dns=10.80.0.53",
        "--route 10.9.0.0/24,10.80.0.5",
    ] {
        let warning = shell.run(&format!("cnm network create {flag} shop 2>&1"));
        assert!(warning.contains("contains the host's DNS server 10.80.0.53"), "{flag}: {warning}");
        let network = shell.run("cnm network inspect shop; cnm network rm shop");
        assert!(network.contains(r#""10.80.0.0/24""#), "{flag}: {network}");
    }
}

#[test]
fn a_derived_subnet_may_contain_the_hosts_dns_server() {
    let host = Host::new();
    let shell = Shell::new(&host);
    let network = shell.run("cnm network create --ipv6 dns; cnm network inspect dns; cnm network rm dns");
    let prefix = network.split('"').find_map(|text| text.strip_suffix("::/64")).expect("an IPv6 subnet");
    host.write_file("/etc/resolv.conf", format!("nameserver {prefix}::2\n"));
    let warning = shell.run("cnm network create --ipv6 dns 2>&1");
    assert!(warning.contains(&format!("contains the host's DNS server {prefix}::2")), "{warning}");
}

#[test]
fn the_last_free_subnet_of_a_pool_may_contain_the_hosts_dns_server() {
    let host = Host::new();
    let shell = Shell::new(&host);
    let pools = r#"[{ base = "10.80.1.0/24", size = 24 }, { base = "fd00:9::/64", size = 64 }]"#;
    host.write_file("/etc/cni/cnm.toml", format!("default-address-pools = {pools}\n"));
    host.write_file("/etc/resolv.conf", "nameserver 10.80.1.2\nnameserver fd00:9::2\n");
    let warnings = shell.run("cnm network create --ipv6 dns 2>&1");
    for server in ["10.80.1.2", "fd00:9::2"] {
        assert!(warnings.contains(&format!("contains the host's DNS server {server}")), "{warnings}");
    }
}

#[test]
fn the_subnet_of_an_overlay_does_not_depend_on_the_hosts_dns_server() {
    let host = Host::new();
    let shell = Shell::new(&host);
    host.write_file("/etc/cni/cnm.toml", "default-address-pools = [{ base = \"fd00:9::/48\", size = 64 }]\n");
    host.write_file("/etc/resolv.conf", "nameserver fd00:9::2\n");
    let network = shell.run("cnm network create -d overlay --ipv6 shop; cnm network inspect shop");
    assert!(network.contains("fd00:9::/64"), "{network}");
}

#[test]
fn a_macvlan_network_may_share_the_subnet_of_the_hosts_dns_server() {
    let host = Host::new();
    let shell = Shell::new(&host);
    host.run("ip link add lan0 type veth peer name lan1");
    host.write_file("/etc/resolv.conf", "nameserver 10.80.0.1\n");
    let network = shell.run("cnm network create -d macvlan -o parent=lan0 lan; cnm network inspect lan");
    assert!(network.contains(r#""10.80.0.0/24""#), "{network}");
}

#[test]
fn the_host_reaches_a_macvlan_container_with_host_access() {
    let host = Host::new();
    let site = Site::new(Shell::new(&host), "-d macvlan -o parent=eth0");
    site.shell.run("ip route add 10.80.0.0/24 dev eth0");
    Outage::default()
        .cause("neighbour", &["macvlan network web", "-o hostAccess -o hostAddress="])
        .assert_traced(&site.shell, &site.connection("host 10.80.0.3:80"));
}
