//! Options of `docker network connect` and `podman network connect`.

use serde_json::json;

use super::create::addresses as addresses_of;
use crate::test_host::TestHost;

pub(super) fn addresses() {
    let host = TestHost::new();
    let one = host.sandbox("one");
    host.cnm("network create --subnet 10.7.0.0/24 --subnet fd00:7::/64 n");
    let result = host.cnm_json("connect n one --ip 10.7.0.7 --ip6 fd00:7::7 --mac-address 02:00:00:00:00:07");
    assert_eq!(addresses_of(&result), ["10.7.0.7/24", "fd00:7::7/64"]);
    assert!(one.run("ip link show eth0").contains("02:00:00:00:00:07"));
}

pub(super) fn alias() {
    let host = TestHost::new();
    let _one = host.sandbox("one");
    host.cnm("network create --subnet 10.7.0.0/24 n");
    host.cnm("connect n one --alias www");
    let names = host.read_file("/run/cnm-dns/networks/n").unwrap();
    assert!(
        names.lines().any(|line| line.contains("10.7.0.2") && line.contains("one") && line.contains("www")),
        "{names}"
    );
    host.cnm("network rm --force n");
}

pub(super) fn driver_options() {
    const OPTION: &str = "com.docker.network.endpoint";
    let host = TestHost::new();
    let one = host.sandbox("one");
    host.cnm("network create --ipv6 n");
    let sysctls = format!("{OPTION}.sysctls=net.ipv4.conf.IFNAME.log_martians=1,net.ipv4.conf.ifname.rp_filter=2");
    let (name, mac) = (format!("{OPTION}.ifname=net7"), format!("{OPTION}.macaddress=02:00:00:00:00:07"));
    for options in [format!("{name} --driver-opt {mac} --driver-opt {sysctls}"), format!("{name},\"{sysctls}\",{mac}")]
    {
        host.cnm(&format!("connect n one --driver-opt {options}"));
        assert!(one.run("ip link show net7").contains("02:00:00:00:00:07"));
        for (sysctl, value) in [("log_martians", "1"), ("rp_filter", "2")] {
            assert_eq!(one.read_file(&format!("/proc/sys/net/ipv4/conf/net7/{sysctl}")).unwrap().trim(), value);
        }
        host.cnm("check n one");
        host.cnm("disconnect n one");
    }
    let without_ipv6 = format!("--driver-opt {OPTION}.sysctls=net.ipv6.conf.IFNAME.disable_ipv6=1");
    for (options, error) in [
        ("--driver-opt x=y".into(), "there is no option x"),
        (format!("--driver-opt \"{sysctls}"), "a double quote is missing"),
        (format!("--driver-opt {OPTION}.macaddress=01:00:00:00:00:01"), "cannot have a multicast address"),
        (
            "--args MAC=01:00:00:00:00:01;IgnoreUnknown=1".into(),
            "it must be unicast (an even first byte) and not all zero\n",
        ),
        (without_ipv6.clone(), "use a network without IPv6"),
    ] {
        host.assert_refuses(&format!("connect n one {options}"), error);
    }
    host.cnm("network create m");
    host.cnm(&format!("connect m one {without_ipv6}"));
    host.cnm("check m one");
    let help = host.cnm("connect --help");
    assert!(
        ["ifname", "macaddress", "sysctls"].iter().all(|name| help.contains(&format!("{OPTION}.{name}"))),
        "{help}"
    );
}

/// The network with the highest priority is the gateway, whenever it was connected.
pub(super) fn gateway_priority() {
    let host = TestHost::new();
    let outside = host.outside();
    let one = host.sandbox("one");
    for number in 1..5 {
        host.cnm(&format!("network create --subnet 10.7.{number}.0/24 --subnet fd00:{number}7::/64 n{number}"));
    }
    host.cnm("network create -o metric=5 --subnet 10.7.9.0/24 n9");
    let gateway = || {
        ["198.51.100.9", "2001:db8:51::9"].map(|to| {
            let route = one.json(&format!("ip -j route get {to}"));
            route[0]["gateway"].as_str().unwrap().to_owned()
        })
    };
    let of = |number: u8| [format!("10.7.{number}.1"), format!("fd00:{number}7::1")];
    for (line, first) in [
        ("connect n1 one", 1),
        ("connect n2 one --gw-priority 5", 2),
        ("connect n3 one", 2),
        ("connect n4 one --gw-priority 2", 2),
        ("connect n9 one", 2),
        ("disconnect n2 one", 4),
        ("disconnect n4 one", 1),
        ("connect n4 one --gw-priority -1", 1),
        ("disconnect n1 one", 3),
    ] {
        host.cnm(line);
        assert_eq!(gateway(), of(first), "{line}: {}", one.run("ip route"));
        for saved in host.saved_results() {
            host.cnm(&format!("check {} one", saved.split('-').next().unwrap()));
        }
    }
    let published = json!({"portMappings": [{"hostPort": 8080, "containerPort": 80, "protocol": "tcp"}]});
    host.cnm("connect n2 one --gw-priority 7");
    host.cnm(&format!("connect n1 one --cap {published}"));
    assert_eq!(gateway(), of(2));
    let _web = one.echo_on(80);
    assert!(outside.query_tcp("198.51.100.1:8080").is_some(), "a port answers also if its network is not the gateway");
}

#[test]
fn repair_keeps_the_gateway_with_the_highest_priority() {
    let host = TestHost::new();
    let one = host.sandbox("one");
    host.cnm("network create --subnet 10.7.1.0/24 n");
    host.cnm("network create --subnet 10.7.2.0/24 mail");
    host.cnm("connect n one");
    let options = "--gw-priority 5 --driver-opt com.docker.network.endpoint.sysctls=net.ipv4.conf.IFNAME.rp_filter=2";
    host.cnm(&format!("connect mail one {options}"));
    let gateway = || one.json("ip -j route get 198.51.100.9")[0]["gateway"].clone();
    one.run("ip link set eth1 down");
    host.cnm("repair");
    assert_eq!(gateway(), "10.7.2.1");

    one.ip_batch(&["route del default dev eth0", "route add default via 10.7.1.1"]);
    let difference = "the default route of n takes precedence over the default route of mail";
    host.assert_refuses("check mail one", difference);
    assert!(host.cnm("repair --dry-run").contains(difference));
    assert_eq!(gateway(), "10.7.1.1");
    assert!(host.cnm("repair mail").contains(difference));
    assert_eq!(gateway(), "10.7.2.1");
    assert_eq!(host.cnm("repair"), "2 connections are intact\n");

    one.run("ip link del eth1");
    host.assert_refuses("repair", options);
}

#[test]
fn a_capability_that_no_plugin_accepts_causes_a_warning() {
    let host = TestHost::new();
    let _one = host.sandbox("one");
    host.cnm("network create n");
    let aliases = json!({"aliases": {"n": ["db"]}});
    let warnings = host.cnm_warnings(&format!("connect bridge one --cap {aliases}"));
    assert!(warnings.contains("aliases has no effect, because no plugin of network bridge accepts it"), "{warnings}");
    assert_eq!(host.cnm_warnings(&format!("connect n one --cap {aliases}")), "");
}
