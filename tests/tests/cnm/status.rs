//! `cnm status` fails exactly when a container is affected, and says what it has examined.

use cnm_tests::{Conf, Feature, Lan, OUTSIDE, Sandbox, UPLINK};
use serde_json::{Value, json};

use crate::repair::connect;
use crate::test_host::TestHost;

/// Returns the report of `cnm status`, after checking that its problems agree with the exit status.
fn report(host: &TestHost) -> Value {
    let finished = host.run_cnm("--json status");
    let report: Value = serde_json::from_slice(&finished.stdout).unwrap();
    assert_eq!(finished.status.success(), report["problems"] == json!([]), "{report:#}");
    report
}

#[track_caller]
fn assert_problem(host: &TestHost, network: &str, words: &str) {
    let problems = report(host)["problems"].clone();
    assert!(problems[0]["network"] == network && problems.to_string().contains(words), "{words}: {problems:#}");
    let finished = host.run_cnm(&format!("status {network}"));
    assert!(!finished.status.success(), "{}", finished.text());
}

#[track_caller]
fn assert_no_problem(host: &TestHost) {
    assert_eq!(report(host)["problems"], json!([]));
}

/// Creates a host with a VPN that is not used yet, and a container that reaches the outside.
fn host_with_container() -> (TestHost, Sandbox, Sandbox) {
    let host = TestHost::new();
    let outside = host.outside();
    host.cnm("network create --subnet 10.80.0.0/24 --subnet fd00:80::/64 web");
    let container = connect(&host, "one", 8080);
    host.run("ip link add vpn type veth peer name vpn netns outside");
    host.ip_batch(&["link set vpn up", "address add 100.64.0.2/24 dev vpn", "address add fd7a::2/64 dev vpn nodad"]);
    outside.ip_batch(&["link set vpn up", "address add 100.64.0.1/24 dev vpn", "address add fd7a::1/64 dev vpn nodad"]);
    OUTSIDE.iter().for_each(|to| container.assert_reaches(to));
    (host, outside, container)
}

#[test]
fn a_port_is_listed_with_the_network_through_which_it_is_reached() {
    let host = TestHost::new();
    let _outside = host.outside();
    let _app = host.sandbox("app");
    host.cnm("network create --internal --subnet 10.80.0.0/24 back");
    host.cnm("network create --subnet 10.81.0.0/24 front");
    let assert_ports = |expected: Value| {
        let ports = report(&host)["probes"]["ports"].take();
        let rows = ports.as_array().unwrap().iter().map(|port| json!([port["network"], port["state"]]));
        assert_eq!(Value::from_iter(rows), expected, "{ports:#}");
    };

    host.cnm("connect back app -p 8080:80");
    assert_ports(json!([["back", "closed"]]));
    host.cnm("connect front app -p 8080:80");
    assert_ports(json!([["front", "open"]]));
}

#[test]
fn status_names_the_route_or_rule_that_cuts_containers_off() {
    let (host, _outside, container) = host_with_container();
    host.run("ip route add default via 100.64.0.1 table 52");
    host.run("ip -6 route add default via fd7a::1 table 52");
    host.run("ip route add blackhole default table 53");
    let bridge = host.links().into_iter().find(|link| link.name.starts_with("br")).unwrap().name;
    assert_no_problem(&host);

    for (family, change, words) in [
        (0, "rule add priority 5270 lookup 52", "`default via 100.64.0.1 dev vpn table 52` (rule 5270"),
        (1, "-6 rule add priority 5270 lookup 52", "`default via fd7a::1 dev vpn table 52` (rule 5270"),
        (
            0,
            "route add 10.80.0.0/25 via 100.64.0.1",
            "`10.80.0.0/25 via 100.64.0.1 dev vpn` sends packets for the container",
        ),
        (0, "route add unreachable 10.80.0.0/25", "`unreachable 10.80.0.0/25` drops"),
        (0, "rule add priority 90 from 10.80.0.0/24 lookup 53", "`blackhole default table 53` (rule 90"),
        (0, &format!("rule add priority 91 iif {bridge} prohibit"), "the rule 91 (prohibit)"),
        (0, "rule add priority 92 iif eth0 lookup 52", "table 52` (rule 92"),
    ] {
        host.run(&format!("ip {change}"));
        container.assert_cannot_reach(OUTSIDE[family]);
        assert_problem(&host, "web", words);
        host.run(&format!("ip {}", change.replace(" add ", " delete ")));
        assert_no_problem(&host);
    }

    host.run("ip rule add priority 93 from 10.80.0.0/24 lookup 52");
    container.assert_cannot_reach("10.80.0.1");
    assert_problem(&host, "web", "table 52` (rule 93");
    host.run("ip rule delete priority 93");

    host.set_sysctl("net/ipv4/conf/eth0/forwarding", "0");
    container.assert_cannot_reach(OUTSIDE[0]);
    assert_problem(&host, "web", "net/ipv4/conf/eth0/forwarding=0");
    host.set_sysctl("net/ipv4/conf/eth0/forwarding", "1");

    // Add a default route through the container's veth, as ConnMan does.
    let veth = host.links().into_iter().find(|link| link.name.starts_with("veth")).unwrap().name;
    host.run(&format!("ip route prepend default dev {veth}"));
    assert_problem(&host, "web", &format!("`default dev {veth}` sends outbound packets into a container's veth"));
}

#[test]
fn routes_that_leave_containers_connected_are_no_problem() {
    let (host, _outside, container) = host_with_container();
    // Add the route and the routing rules that wg-quick creates.
    host.ip_batch(&[
        "route add default via 100.64.0.1 table 52",
        "rule add priority 20 not fwmark 52 lookup 52",
        "rule add priority 10 lookup main suppress_prefixlength 0",
    ]);
    container.assert_reaches(OUTSIDE[0]);
    assert_no_problem(&host);

    host.ip_batch(&["rule delete priority 20", "route delete default"]);
    container.assert_reaches(OUTSIDE[0]);
    assert_no_problem(&host);
    assert!(host.cnm("status -v").contains("not examined: network web: forwarding to other networks"));
}

#[test]
fn a_network_whose_file_is_elsewhere_is_listed_and_examined() {
    // nerdctl's default network has the name of a built-in one.
    for name in ["web", "bridge"] {
        let host = TestHost::new();
        let bridge = Conf::bridge(name).subnet("10.4.1.0/24").with_nat().with("bridge", "nerdctl0");
        let bridge: Value = serde_json::from_slice(&bridge.bytes()).unwrap();
        host.add_network(name, "1.0.0", json!([bridge]));
        let container = host.sandbox("one");
        host.cnm(&format!("connect {name} one"));
        host.run(&format!("rm /run/conf/{name}.conflist"));

        let listed = host.cnm("network ls");
        let rows = Vec::from_iter(listed.lines().filter(|row| row.split_whitespace().nth(1) == Some(name)));
        assert!(rows.len() == 1 && rows[0].contains("10.4.1.0/24"), "{listed}");
        assert_eq!(host.cnm_json(&format!("inspect {name}"))[0]["Endpoints"][0]["addresses"], json!(["10.4.1.2/24"]));
        host.cnm(&format!("network exists {name}"));
        assert_eq!(host.cnm_json("graph")[0]["problems"], json!([]));
        assert_eq!(report(&host)["networks"][0]["ready"], true);
        host.run("nft flush ruleset");
        assert_problem(&host, name, "one (eth0) may be cut off");

        host.delete(container);
        assert!(!host.cnm("network ls").contains("10.4.1.0/24"));
    }
}

#[test]
fn a_file_that_nobody_uses_is_a_warning() {
    let host = TestHost::new();
    host.write_file("/run/conf/half.conflist", "{");
    host.add_network("lan", "1.0.0", json!([{"type": "macvlan", "master": "missing"}]));
    host.add_network("other", "1.0.0", json!([{"type": "flannel"}]));
    let unused = report(&host);
    assert_eq!((&unused["problems"], unused["warnings"].as_array().unwrap().len()), (&json!([]), 3), "{unused:#}");
    assert_eq!(unused["networks"][0]["ready"], false);
    assert!(host.cnm("status").contains("warning: /run/conf/half.conflist cannot be used"));
    host.assert_refuses("status lan", "missing");

    // Kubernetes uses the first file.
    host.run("mkdir /var/lib/kubelet");
    assert!(report(&host)["problems"].to_string().contains("half.conflist"));
    host.run("rmdir /var/lib/kubelet");

    host.add_bridge_network("used");
    let _container = host.sandbox("one");
    host.cnm("connect used one");
    host.run("sed -i s/}$// /run/conf/used.conflist");
    assert!(report(&host)["problems"].to_string().contains("used.conflist cannot be used"));
}

#[test]
fn a_full_range_is_a_problem_but_no_error_for_a_runtime() {
    let host = TestHost::new();
    host.cnm("network create --disable-dns --subnet 10.7.0.0/30 small");
    let _container = host.sandbox("one");
    host.cnm("connect small one");
    assert_problem(&host, "small", "no IP addresses available");
    host.status(&Conf::host_local("small").version("1.1.0").subnet("10.7.0.0/30")).succeeds_silently();
}

#[test]
fn a_container_that_waits_for_a_port_is_reported_and_keeps_waiting_after_a_repair() {
    // Saved results are listed by container id. Try several names, so that one id sorts before the first publisher's
    // id.
    for name in ["two", "four", "five"] {
        wait_for_a_port(name);
    }
}

#[test]
fn a_port_that_both_backends_publish_is_named() {
    let (host, _outside, _first) = host_with_container();
    // The reference plugin does not look at nftables before it adds such rules.
    for rule in [
        "-N CNI-HOSTPORT-DNAT",
        "-N CNI-DN-other",
        "-A CNI-DN-other -p tcp --dport 8080 -j DNAT --to-destination 10.81.0.2:81",
        "-A CNI-HOSTPORT-DNAT -j CNI-DN-other",
        "-A PREROUTING -m addrtype --dst-type LOCAL -j CNI-HOSTPORT-DNAT",
    ] {
        host.run(&format!("iptables -t nat {rule}"));
    }

    let status = Vec::from_iter(host.run_cnm("status").text().split_whitespace()).join(" ");
    let words = "both iptables and nftables publish port 8080/tcp, so only one of 10.81.0.2:81 and 10.80.0.2:80";
    assert!(status.contains(words), "{status}");
}

fn wait_for_a_port(name: &str) {
    let (host, outside, first) = host_with_container();
    let second = connect(&host, name, 8081);
    let path = host.run("find /var/lib/cni/results -type f -exec grep -l 8081 {} +");
    let saved: Value = serde_json::from_str(&host.read_file(path.trim()).unwrap()).unwrap();
    let ports = json!({"portMappings": [{"hostPort": 8080, "containerPort": 80, "protocol": "tcp"}]});
    let _third = host.sandbox("three");
    host.assert_refuses(&format!("connect web three --cap {ports}"), "published by another container, one (eth0)");

    // Call `portmap` directly, as a runtime does.
    let conf = Conf::new("portmap", "web").version("1.0.0").with("runtimeConfig", ports).prev_result(&saved["result"]);
    host.call("ADD", &conf, &second).container(saved["containerId"].as_str().unwrap()).run().succeeds();
    host.run(&format!("sed -i s/8081/8080/ {}", path.trim()));
    assert_problem(&host, "web", "both publish port 8080/tcp");

    let _server = second.echo_on(80);
    host.run("nft flush ruleset");
    host.cnm("repair");
    assert!(outside.query_tcp((UPLINK[0], 8080)).is_none(), "{name}: the first publisher has no server");

    host.delete(first);
    assert_problem(&host, "web", "waits for port 8080/tcp, which is held by the exited container one (eth0)");
    host.cnm("prune web");
    assert!(outside.query_tcp((UPLINK[0], 8080)).is_some());
    assert_no_problem(&host);
}

#[test]
fn a_default_route_that_multus_has_replaced_is_no_difference() {
    let host = TestHost::new();
    for (network, subnet) in [("pods", "10.80.0.0/24"), ("extra", "10.81.0.0/24")] {
        host.cnm(&format!("network create --disable-dns --subnet {subnet} {network}"));
    }
    let pod = host.sandbox("pod");
    for network in ["pods", "extra"] {
        host.cnm(&format!("connect {network} pod --args IgnoreUnknown=1;K8S_POD_NAMESPACE=default"));
    }
    pod.run("ip route delete default dev eth0");
    assert_no_problem(&host);
    host.cnm("repair");
    assert_eq!(pod.run("ip route show default dev eth0"), "");

    pod.run("ip route delete default dev eth1");
    assert!(report(&host)["problems"].to_string().contains("route 0.0.0.0/0"));
}

#[test]
fn status_says_what_it_has_not_examined() {
    let (host, _outside, _container) = host_with_container();
    let _unsaved = host.attach(&Conf::bridge("other").subnet("10.9.0.0/24"), "unsaved");
    let text = host.cnm("status --verbose");
    for words in ["the host's routes to and from containers", "not examined: network other: 1 container has no saved"] {
        assert!(text.contains(words), "{text}");
    }
}

#[test]
fn a_network_whose_kind_of_link_the_kernel_can_never_have_is_not_ready() {
    let host = TestHost::new();
    if Feature::Ipvlan.is_available() || host.read_file("/proc/modules").is_some() {
        return;
    }
    let _lan = Lan::new(&host);
    assert_no_problem(&host);
    let warnings = host.cnm_warnings("network create -d ipvlan -o parent=eth0 --subnet 10.80.0.0/24 lan");
    assert!(warnings.contains("CONFIG_IPVLAN"), "{warnings}");
    assert_problem(&host, "lan", "CONFIG_IPVLAN");
}

#[test]
fn networks_that_name_their_links_by_alternative_names_have_no_problem() {
    for name in ["short", "enp130s0f0np0v11"] {
        let host = TestHost::new();
        let _lan = Lan::new(&host);
        let _sandboxes = ["one", "two"].map(|name| host.sandbox(name));
        host.run("ip link add br0 up type bridge");
        host.run(&format!("ip link property add dev eth0 altname {name}"));
        host.run(&format!("ip link property add dev br0 altname br-{name}"));
        host.cnm(&format!("network create -d macvlan -o parent={name} --subnet 10.80.0.0/24 lan"));
        let create = format!("network create --interface-name br-{name} -o allowTo=192.0.2.1");
        host.cnm(&format!("{create} --subnet 10.81.0.0/24 web"));
        assert!(host.cnm_error(&format!("{create} --subnet 10.82.0.0/24 again")).contains("has the bridge"));
        host.assert_refuses("network create --interface-name br0 again", "network web has the bridge br0 already");
        host.cnm("connect lan one");
        host.cnm("connect web two -p 8080:80");

        host.cnm("network update web --add allowTo=192.0.2.2");
        assert_no_problem(&host);
        let status = host.cnm("status web");
        assert!(status.contains("lists in force for web: allowTo=192.0.2.1,192.0.2.2"), "{name}: {status}");
        assert!(host.cnm("repair").contains("2 connections are intact"));
        host.cnm("disconnect lan one");
        host.cnm("disconnect web two");
        host.cnm("network rm lan web");
        assert!(host.has_link("br0"));
    }
}
