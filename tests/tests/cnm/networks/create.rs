//! `cnm network create`, with the real plugins.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::test_host::TestHost;

/// Returns the addresses of a result of ADD, without prefix length.
fn addresses(result: &Value) -> Vec<String> {
    let ips = result["ips"].as_array().unwrap().iter();
    ips.map(|ip| ip["address"].as_str().unwrap().split('/').next().unwrap().to_owned()).collect()
}

fn conflist(host: &TestHost, network: &str) -> Value {
    serde_json::from_str(&host.read_file(&format!("/run/conf/zz-{network}.conflist")).unwrap()).unwrap()
}

#[test]
fn subnets_may_have_leading_zeros() {
    let host = TestHost::new();
    host.write_file("/etc/cni/cnm.toml", "default-address-pools = [{ base = \"10.060.0.0/16\", size = 24 }]\n");
    host.cnm("network create pooled");
    assert!(conflist(&host, "pooled").to_string().contains("10.60.0.0/24"));

    host.cnm("network create --subnet 10.070.0.0/16 --ip-range 10.70.01.0/24 --route 192.168.001.0/24,10.70.0.9 web");
    let web = conflist(&host, "web").to_string();
    for expected in ["10.70.0.0/16", "10.70.1.255", "192.168.1.0/24"] {
        assert!(web.contains(expected), "{expected}: {web}");
    }
}

#[test]
fn containers_of_a_new_network_reach_each_other_and_the_outside() {
    let host = TestHost::new();
    let outside = host.outside();
    let (one, two) = (host.sandbox("one"), host.sandbox("two"));
    let id = host.cnm("network create --ipv6 web");
    assert_eq!(id, "4b5e57f6eb2f42b9039b3d1e13929295f231749c510cbe341cd68036d9af97e2\n");
    host.cnm("connect web one");
    let published = json!({"portMappings": [{"hostPort": 8080, "containerPort": 80, "protocol": "tcp"}]});
    let second = addresses(&host.cnm_json(&format!("connect {} two --cap {published}", id.trim())));
    assert_eq!((second[0].as_str(), second.len()), ("10.80.0.3", 2));
    for address in &second {
        one.assert_reaches(address);
    }
    let server = outside.echo();
    assert_eq!(one.source_address_at("198.51.100.2", &server).to_string(), "198.51.100.1", "masquerading");
    let _web = two.echo_on(80);
    assert!(outside.query_tcp("198.51.100.1:8080").is_some(), "the published port answers");
    for sandbox in ["one", "two"] {
        host.cnm(&format!("check web {sandbox}"));
    }
    host.cnm("status web");
    host.cnm("network rm --force web");
}

/// Packets of 1500 bytes are too large for a VPN.
#[test]
fn a_new_network_has_the_mtu_of_the_uplink() {
    let host = TestHost::new();
    let _outside = host.outside();
    let mtu = |network: &str| conflist(&host, network)["plugins"][0]["mtu"].clone();
    host.cnm("network create usual");
    host.run("ip link add vpn mtu 1420 type veth peer name other");
    host.ip_batch(&["link set vpn up", "link set other up"]);
    // OpenVPN keeps the default route.
    for half in ["0.0.0.0/1", "128.0.0.0/1"] {
        host.run(&format!("ip route add {half} dev vpn"));
    }
    host.cnm("network create vpn");
    host.cnm("network create -o mtu=1300 small");
    assert_eq!((mtu("usual"), mtu("vpn"), mtu("small")), (json!(null), json!(1420), json!(1300)));
    let one = host.sandbox("one");
    host.cnm("connect vpn one");
    assert_eq!(one.link("eth0").mtu, 1420);
}

#[test]
fn containers_of_other_networks_reach_only_published_ports() {
    let host = TestHost::new();
    let _outside = host.outside();
    let (one, two) = (host.sandbox("one"), host.sandbox("two"));
    let published = json!({"portMappings": [{"hostPort": 8080, "containerPort": 80, "protocol": "tcp"}]});
    host.cnm("network create a");
    host.cnm("connect a one");
    host.cnm("network create b");
    let other = addresses(&host.cnm_json(&format!("connect b two --cap {published}")));
    assert_eq!(other, ["10.80.1.2"]);
    one.assert_cannot_reach(&other[0]);
    let _web = two.echo_on(80);
    assert!(one.query_tcp("198.51.100.1:8080").is_some(), "the published port answers");
    host.cnm("network rm --force b");
    host.cnm("network create -o isolate=false b");
    host.cnm("connect b two");
    one.assert_reaches(&other[0]);
}

#[test]
fn containers_of_an_internal_network_reach_only_each_other() {
    let host = TestHost::new();
    let outside = host.outside();
    let (one, _two) = (host.sandbox("one"), host.sandbox("two"));
    host.cnm("network create --internal --subnet 10.7.0.0/24 --gateway 10.7.0.9 --ip-range 10.7.0.128/25 db");
    host.cnm("connect db one");
    let second = addresses(&host.cnm_json("connect db two"));
    assert_eq!(second, ["10.7.0.129"]);
    one.assert_reaches(&second[0]);
    one.assert_reaches("10.7.0.9");
    one.assert_cannot_reach("198.51.100.2");
    drop(outside);
}

#[test]
fn macvlan_containers_are_on_the_network_of_the_parent() {
    let host = TestHost::new();
    let outside = host.outside();
    let _one = host.sandbox("one");
    host.cnm("network create -d macvlan -o parent=eth0 --subnet 198.51.100.0/24 --gateway 198.51.100.2 --ip-range 198.51.100.128/25 lan");
    let one = addresses(&host.cnm_json("connect lan one"));
    assert_eq!(one, ["198.51.100.128"]);
    outside.assert_reaches(&one[0]);
    host.cnm("check lan one");
}

#[test]
fn an_overlay_has_the_same_configuration_on_each_host() {
    let files: Vec<Value> = (0..2)
        .map(|_| {
            let host = TestHost::new();
            let _outside = host.outside();
            let _one = host.sandbox("one");
            host.cnm("network create a");
            host.cnm("network create -d overlay --ipv6 shop");
            assert_eq!(addresses(&host.cnm_json("connect shop one")).len(), 2);
            assert!(host.cnm("ls").contains("overlay   cluster"));
            conflist(&host, "shop")
        })
        .collect();
    assert_eq!(files[0], files[1]);
    assert_eq!(files[0]["plugins"][0]["type"], "vxlan-overlay");
}

#[test]
fn parallel_commands_get_different_subnets_and_one_of_them_a_name() {
    let host = TestHost::new();
    let create = |name: String| host.run_cnm(&format!("network create {name}"));
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..8).map(|number| scope.spawn(move || create(format!("net{number}")))).collect();
        for thread in threads {
            assert_eq!(thread.join().unwrap().expect_success().len(), 65, "an id and a newline");
        }
        let threads: Vec<_> = (0..8).map(|_| scope.spawn(|| create("same".into()))).collect();
        let outputs: Vec<_> = threads.into_iter().map(|thread| thread.join().unwrap()).collect();
        assert_eq!(outputs.iter().filter(|output| output.status.success()).count(), 1);
        let failed = outputs.iter().find(|output| !output.status.success()).unwrap().error_text();
        assert!(failed.contains("network same exists already"), "{failed}");
    });
    let networks = host.cnm_json("ls --filter type=custom");
    let subnets: BTreeSet<String> =
        networks.as_array().unwrap().iter().map(|network| network["subnets"][0].to_string()).collect();
    assert_eq!(subnets.len(), 9, "{networks}");
}

#[test]
fn a_used_subnet_is_refused_with_the_name_of_its_user() {
    let host = TestHost::new();
    let _outside = host.outside();
    host.run("ip route add 10.30.0.0/16 via 198.51.100.2");
    host.cnm("network create --subnet 10.7.0.0/24 web");
    // podman 6 has routes without a gateway.
    let routes = json!([{"destination": "10.31.0.0/16", "route_type": "blackhole"}]);
    let netavark =
        json!({"name": "shop", "driver": "bridge", "subnets": [{"subnet": "10.89.5.0/24"}], "routes": routes});
    host.write_file("/etc/containers/networks/shop.json", netavark.to_string());
    let nerdctl = json!({"name": "n", "plugins": [{"type": "bridge", "ipam": {"type": "x", "subnet": "10.4.7.0/24"}}]});
    host.write_file("/run/conf/default/nerdctl-n.conflist", nerdctl.to_string());
    for (subnet, user) in [
        ("10.4.0.0/16", "subnet 10.4.7.0/24 of network n"),
        ("10.7.0.128/25", "subnet 10.7.0.0/24 of network web"),
        ("10.90.7.0/24", "subnet 10.90.0.0/16 of network bridge"),
        ("10.89.0.0/16", "subnet 10.89.5.0/24 of podman's network shop"),
        ("198.51.100.128/25", "address 198.51.100.1/24 of eth0"),
        ("10.30.7.0/24", "route to 10.30.0.0/16 by eth0"),
    ] {
        let error = host.cnm_error(&format!("network create --subnet {subnet} db"));
        assert!(error.contains(&format!("subnet {subnet} overlaps {user}\n")), "{error}");
        assert!(!error.contains("is ignored"), "{error}");
    }
    let error = host.cnm_error("network create --subnet 10.8.0.0/24 --subnet 10.8.0.128/25 db");
    assert!(error.contains("subnet 10.8.0.128/25 overlaps subnet 10.8.0.0/24 of this command"), "{error}");
    assert_eq!(host.cnm("ls -q --filter name=db"), "");
}

#[test]
fn the_address_pools_can_be_changed() {
    let host = TestHost::new();
    host.write_file("/etc/cni/cnm.toml", "default-address-pools = [{ base = \"10.99.0.0/23\", size = 24 }]\n");
    host.cnm("network create a");
    host.cnm("network create b");
    let error = host.cnm_error("network create c");
    assert!(error.contains("there is no free subnet in the address pools (10.99.0.0/23)"), "{error}");
    assert_eq!(host.cnm("ls --filter type=custom --format {{.Name}}:{{.Subnets}}"), "a:10.99.0.0/24\nb:10.99.1.0/24\n");
    host.write_file("/etc/cni/cnm.toml", "pools = 7\n");
    assert!(host.cnm_error("network create c").contains("/etc/cni/cnm.toml: TOML parse error"));
}

#[test]
fn the_file_is_never_the_first_one_on_a_node_of_kubernetes() {
    let host = TestHost::new();
    host.run("mount -t tmpfs tmpfs /var/lib");
    host.run("mkdir /var/lib/kubelet");
    let error = host.cnm_error("network create web");
    assert!(
        error.contains("Kubernetes would use /run/conf/zz-web.conflist as the network for all new pods"),
        "{error}"
    );
    assert!(!host.list_directory("/run/conf").iter().any(|name| name.contains("web")));
    host.add_network("pods", "1.0.0", json!([{"type": "bridge"}]));
    host.cnm("network create web");
}

#[test]
fn options_labels_and_routes_are_in_the_file() {
    let host = TestHost::new();
    host.cnm(
        "network create --subnet 10.7.0.0/24 --label team=shop -o mtu=1400 --interface-name br0 --route 10.9.0.0/16,10.7.0.2,7 web",
    );
    let file = conflist(&host, "web");
    let bridge = &file["plugins"][0];
    assert_eq!((&bridge["bridge"], &bridge["mtu"], &file["createdBy"]), (&json!("br0"), &json!(1400), &json!("cnm")));
    let routes = json!([{"dst": "0.0.0.0/0"}, {"dst": "10.9.0.0/16", "gw": "10.7.0.2", "priority": 7}]);
    assert_eq!(bridge["ipam"]["routes"], routes);
    let one = host.sandbox("one");
    host.cnm("connect web one");
    assert!(one.run("ip route").contains("10.9.0.0/16 via 10.7.0.2 dev eth0 metric 7"));
    assert!(one.run("ip link show eth0").contains("mtu 1400"));
    assert_eq!(host.cnm("ls --filter label=team=shop --format {{.Name}}"), "web\n");
    let file = host.read_file("/run/conf/zz-web.conflist");
    assert!(file.as_ref().unwrap().starts_with("{\n  \"cniVersion\": \"1.0.0\",\n"), "{file:?}");
    host.cnm("network create --ignore --subnet 10.8.0.0/24 web");
    assert_eq!(host.read_file("/run/conf/zz-web.conflist"), file);
    for (line, error) in [
        ("network create none", "network none exists already\n  it exists on every host"),
        (
            "network create --subnet 10.8.0.0/24 --gateway 10.9.0.1 x",
            "--gateway 10.9.0.1 is not in a subnet of the network",
        ),
        ("network create --ip-range 10.8.0.0/24 x", "--ip-range 10.8.0.0-10.8.0.255 is not in a subnet of the network"),
        ("network create --ipv4=false x", "the network would have neither IPv4 nor IPv6 addresses"),
        (
            "network create --subnet 10.8.0.0/24 --gateway 10.8.0.1 --gateway 10.8.0.2 x",
            "has the gateway 10.8.0.1 already",
        ),
        ("network create --subnet 10.8.0.0/24 --ip-range 10.8.0.0/28 --ip-range 10.8.0.16/28 x", "another --ip-range"),
        ("network create -o mtuu=1 x", "did you mean mtu?"),
        ("network create -o mtu=70000 x", "bridge (STATUS): mtu: expected 0 or 68 to 65535 bytes, got 70000"),
        ("network create -o com.docker.network.bridge.name=br0 x", "network web has the bridge br0 already"),
        ("network create --scope swarm x", "use `-d overlay` for a network across hosts"),
        ("network create a/b", "invalid characters found in network name"),
    ] {
        assert!(host.cnm_error(line).contains(error), "{line}: {}", host.cnm_error(line));
    }
}

#[test]
fn networks_on_one_bridge_have_different_vlans() {
    let host = TestHost::new();
    host.cnm("network create -o bridge=br0 -o vlan=7 a");
    host.cnm("network create -o bridge=br0 -o vlan=8 b");
    assert!(host.cnm_error("network create -o bridge=br0 c").contains("network a has the bridge br0 already"));
    host.assert_refuses("network create -o bridge=br0 -o vlan=8 c", "network b has VLAN 8 of the bridge br0 already");
}

#[test]
fn the_bridge_of_another_driver_conflicts_only_with_the_same_bridge() {
    let host = TestHost::new();
    host.cnm("network create -o bridge=br0 a");
    host.cnm("network create -d tap -o bridge=br1 b");
    host.assert_refuses("network create -d tap -o bridge=br0 c", "network a has the bridge br0 already");
}

/// The plugins check the values of options, so a wrong translation is an error here.
#[test]
fn plugins_accept_every_option() {
    let host = TestHost::new();
    let outside = host.outside();
    for options in [
        "-o com.docker.network.driver.mtu=1400 -o metric=7 --ipv6",
        "-o com.docker.network.bridge.enable_icc=false -o com.docker.network.bridge.enable_ip_masquerade=false",
        "-o com.docker.network.bridge.gateway_mode_ipv4=routed -o com.docker.network.bridge.gateway_mode_ipv6=nat --ipv6",
        "-o com.docker.network.bridge.gateway_mode_ipv4=isolated --internal",
        "-o isolate=false -o no_default_route=1",
        "--ipv4=false --ipv6",
        "--ipam-driver none",
        "-d macvlan --internal -o parent=eth0 -o mode=private",
        "-d macvlan -o hostAccess=true -o hostAddress=10.7.0.200 --subnet 10.7.0.0/24 --ip-range 10.7.0.0/25",
        "-d overlay -o vni=7 -o port=4790 -o underlay=eth0 -o com.docker.network.bridge.name=ov-test",
        "-d overlay --internal --subnet 10.7.0.0/16 --ip-range 10.7.9.0/24",
    ] {
        let one = host.sandbox("one");
        host.cnm(&format!("network create {options} net"));
        let ready = host.run_cnm("status net");
        let no_agent = options.contains("overlay") && ready.error_text().contains("overlay-agent does not answer");
        assert!(ready.status.success() || no_agent, "{options}: {}", ready.error_text());
        host.cnm("connect net one");
        host.cnm("check net one");
        if options.contains("metric=7") {
            assert!(one.run("ip route show default").contains("metric 7"));
        }
        host.cnm("network rm --force net");
        host.delete(one);
    }
    let links: Vec<String> = host.links().into_iter().map(|link| link.name.clone()).collect();
    assert_eq!(links, ["lo", "eth0"]);
    drop(outside);
}

/// 0.1.0-beta could create a network named `default`.
#[test]
fn an_existing_network_default_can_be_ignored() {
    let host = TestHost::new();
    host.assert_refuses("create --ignore default", "there cannot be a network default");
    host.add_bridge_network("default");
    assert_eq!(host.cnm("create --ignore default"), host.cnm("ls --quiet --no-trunc --filter name=default"));
}
