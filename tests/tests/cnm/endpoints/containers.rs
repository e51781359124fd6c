//! `cnm connect` and `disconnect` with the options of Docker, and for containers of other runtimes.

use serde_json::json;

use crate::test_host::{TestHost, has_link};

#[test]
fn addresses_can_be_chosen() {
    let host = TestHost::new();
    let one = host.sandbox("one");
    host.cnm("network create --subnet 10.7.0.0/24 --subnet fd00:7::/64 web");
    host.cnm("network connect --ip 10.7.0.9 --ip6 fd00:7::9 --mac-address 02:00:00:00:00:07 web one");
    let addresses = one.run("ip address show eth0");
    for text in ["10.7.0.9/24", "fd00:7::9/64", "02:00:00:00:00:07"] {
        assert!(addresses.contains(text), "{text}: {addresses}");
    }
    host.cnm("check web one");
    let _two = host.sandbox("two");
    for (ip, error) in [
        (
            "10.7.0.9",
            "error: one (eth0) has the address 10.7.0.9 already\n  choose another address, or disconnect that container\n",
        ),
        (
            "10.8.0.9",
            "error: 10.8.0.9 is not in a subnet of network web (10.7.0.0/24, fd00:7::/64)\n  \
             choose an address in these subnets, or leave it out\n",
        ),
    ] {
        assert_eq!(host.cnm_error(&format!("connect --ip {ip} web two")), error);
    }
    // printf %s /run/netns/one | sha512sum | cut -c1-20
    let mut container = host.cnm_json("inspect web")[0]["Containers"]["cnitool-efa556b292a7ce0031dd"].take();
    assert_eq!(container.as_object_mut().unwrap().remove("EndpointID").unwrap().as_str().unwrap().len(), 64);
    let expected = json!({
        "Name": "one", "MacAddress": "02:00:00:00:00:07", "IPv4Address": "10.7.0.9/24", "IPv6Address": "fd00:7::9/64",
    });
    assert_eq!(container, expected, "{}", host.cnm("inspect web"));
    let error = host.cnm_error("connect --alias db bridge one");
    assert!(error.contains("--alias: containers of network bridge do not find each other by name"), "{error}");
}

/// The plugin `dnsname` is in new networks if it is installed and ready. It gets the container's name like from podman.
#[test]
fn names_and_aliases_are_passed_to_dnsname() {
    let host = TestHost::new();
    let _one = host.sandbox("one");
    host.add_fake_plugin("dnsname");
    host.set_fake_error("dnsname", "STATUS", "cnm-resolver is missing");
    let output = host.run_cnm("network create without");
    let note = "note: containers will not find each other by name: dnsname (STATUS): cnm-resolver is missing";
    assert!(output.error_text().contains(note), "{}", output.error_text());
    host.run("rm /run/plugins/dnsname.fail-STATUS");
    let output = host.run_cnm("network create web");
    assert_eq!(output.error_text(), "");
    let plugins =
        |network: &str| host.cnm(&format!("inspect --format {{{{range.Plugins}}}}{{{{.type}}}},{{{{end}}}} {network}"));
    assert_eq!(plugins("without"), "bridge,portmap,firewall,tuning,\n");
    assert_eq!(plugins("web"), "bridge,portmap,firewall,tuning,dnsname,\n");
    // The script is another project's plugin, which the network must not require to be cnm's.
    let file = "/run/conf/zz-web.conflist";
    let mut network: serde_json::Value = serde_json::from_str(&host.read_file(file).unwrap()).unwrap();
    assert_eq!(network["plugins"][3]["cnmPlugins"].as_array_mut().unwrap().pop(), Some(json!("dnsname")));
    host.write_file(file, network.to_string());
    host.set_fake_result("dnsname", "null");
    host.cnm("network connect --alias www,shop web one");
    let call = host.plugin_calls().into_iter().find(|call| call.ends_with("-dnsname-ADD")).unwrap();
    let stdin = host.plugin_stdin(&call);
    assert_eq!(
        (&stdin["domainName"], &stdin["runtimeConfig"]),
        (&json!("dns.podman"), &json!({"aliases": {"web": ["www", "shop"]}}))
    );
    assert!(host.plugin_variables(&call).contains("CNI_ARGS=K8S_POD_NAME=one;IgnoreUnknown=1\n"));
}

#[test]
fn dnsname_gets_the_name_without_the_capability_aliases() {
    let host = TestHost::new();
    let _one = host.sandbox("one");
    let plugins = json!([{"type": "bridge"}, {"type": "dnsname"}]);
    host.write_file(
        "/run/conf/web.conflist",
        json!({"cniVersion": "1.0.0", "name": "web", "plugins": plugins}).to_string(),
    );
    host.add_fake_plugin("dnsname");
    host.set_fake_result("dnsname", "null");
    host.cnm("network connect web one");
    let call = host.plugin_calls().into_iter().find(|call| call.ends_with("-dnsname-ADD")).unwrap();
    assert!(host.plugin_variables(&call).contains("CNI_ARGS=K8S_POD_NAME=one;IgnoreUnknown=1\n"));
}

/// Files without the capability `ips` get the address as `CNI_ARGS`.
#[test]
fn networks_without_capabilities_accept_one_address() {
    let host = TestHost::new();
    let one = host.sandbox("one");
    host.add_bridge_network("net");
    let error = host.cnm_error("connect --ip 10.90.0.9 --ip6 fd00::9 net one");
    assert!(error.contains("network net accepts only one IP address for a container"), "{error}");
    host.cnm("connect --ip 10.90.0.9 --mac-address 02:00:00:00:00:07 net one");
    let addresses = one.run("ip address show eth0");
    assert!(addresses.contains("10.90.0.9/24") && addresses.contains("02:00:00:00:00:07"), "{addresses}");
}

#[test]
fn the_networks_of_docker_exist_without_a_file() {
    let host = TestHost::new();
    let (one, two) = (host.sandbox("one"), host.sandbox("two"));
    host.cnm("connect bridge one");
    one.assert_reaches("10.90.0.1");
    host.cnm("connect none two");
    assert!(!has_link(&two, "eth0"));
    for (line, other) in [("connect none one", "bridge"), ("connect bridge two", "none")] {
        let error = host.cnm_error(line);
        assert!(error.contains(&format!("is connected to network {other}, which cannot be combined with ")), "{error}");
    }
    host.cnm("connect host /proc/self/ns/net");
    for name in ["bridge", "host", "none"] {
        let error = host.cnm_error(&format!("network rm {name}"));
        assert!(error.contains(&format!("network {name} cannot be removed: it exists on every host")), "{error}");
    }
    for line in ["disconnect bridge one", "disconnect none two", "disconnect host /proc/self/ns/net"] {
        host.cnm(line);
    }
    assert!(host.cnm("prune").contains("bridge: 0 disconnected"));
    assert_eq!(host.links().len(), 1, "lo alone");
    host.add_network("none", "1.0.0", json!([{"type": "bridge"}]));
    assert_eq!(host.cnm("ls --noheading --filter name=none"), "140bedbf9c3f   none   bridge   local   -        0\n");
}

#[test]
fn the_next_free_interface_is_used() {
    let host = TestHost::new();
    let one = host.sandbox("one");
    host.cnm("network create a");
    host.cnm("network create b");
    host.cnm("connect a one");
    host.cnm("connect b one");
    assert!(has_link(&one, "eth0") && has_link(&one, "eth1"));
    let error = host.cnm_error("connect b one");
    assert!(error.contains("eth1 of one is already connected to network b"), "{error}");
    assert!(error.contains("use another interface: --ifname eth2"), "{error}");
    host.cnm("disconnect b one");
    assert!(has_link(&one, "eth0") && !has_link(&one, "eth1"));
    let error = host.cnm_error("disconnect b one");
    assert!(error.contains("eth0 of one is not connected to network b\n  it is connected to a"), "{error}");
    assert!(has_link(&one, "eth0"));
}

#[test]
fn containers_of_podman_and_nerdctl_are_found_by_name_and_id() {
    let host = TestHost::new();
    // The containers' namespaces have names that the user does not know.
    let (web, db) = (host.sandbox("netns-1"), host.sandbox("netns-2"));
    host.cnm("network create a");
    host.cnm("network create b");
    let (podman, nerdctl) = ("0123456789abcdef".repeat(4), "fedcba9876543210".repeat(4));
    host.cnm(&format!("connect a netns-1 --id {podman} --args IgnoreUnknown=1;K8S_POD_NAME=web"));
    host.cnm(&format!("connect a netns-2 --id default-{nerdctl}"));
    host.cnm("network connect b web");
    host.cnm(&format!("network connect b {}", &nerdctl[..12]));
    assert!(has_link(&web, "eth1") && has_link(&db, "eth1"));
    let containers = &host.cnm_json("inspect b")[0]["Containers"];
    assert!(
        containers.get(&podman).is_some() && containers.get(format!("default-{nerdctl}")).is_some(),
        "{containers}"
    );
    host.cnm("network disconnect b web");
    assert!(has_link(&web, "eth0") && !has_link(&web, "eth1"));
    web.run("ip link delete eth0");
    let error = host.cnm_error("connect b web");
    assert!(
        error.contains("container web is not running: the network namespace /run/netns/netns-1 has no interface eth0"),
        "{error}"
    );
    let error = host.cnm_error("connect b other");
    assert!(error.contains("there is no sandbox other") && error.contains("podman inspect"), "{error}");
}

#[test]
fn a_forced_disconnect_forgets_the_connection_although_a_plugin_fails() {
    let host = TestHost::new();
    let _one = host.sandbox("one");
    host.add_fake_network("1.0.0");
    host.cnm("connect net one");
    host.set_fake_error("first", "DEL", "stuck");
    host.cnm_error("disconnect net one");
    assert_eq!(host.saved_results().len(), 1);
    let output = host.run_cnm("disconnect --force net one");
    assert!(output.status.success() && output.error_text().contains("first (DEL): stuck"), "{}", output.error_text());
    assert_eq!(host.saved_results(), [""; 0]);
}
