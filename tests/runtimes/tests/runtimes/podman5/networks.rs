//! `podman network create`.

use cnm_runtime_tests::{Podman, Systemd};
use cnm_tests::{Host, Root};
use serde_json::{Value, json};

fn start_podman() -> Podman {
    Podman::with_netavark(Box::new(Host::with_root(&Root::with_podman())))
}

fn inspect(podman: &Podman, network: &str) -> Value {
    let text = podman.command(&format!("network inspect {network}"));
    serde_json::from_str::<Value>(&text).expect("JSON of podman")[0].clone()
}

#[test]
fn a_network_without_a_subnet_gets_a_free_one() {
    let podman = start_podman();
    podman.command("network create -d cnm-bridge --ipv6 web");
    podman.command("network create -d cnm-bridge store");
    let (web, store) = (inspect(&podman, "web"), inspect(&podman, "store"));
    assert_eq!(web["subnets"].as_array().map(Vec::len), Some(2), "{web}");
    assert_eq!(store["subnets"].as_array().map(Vec::len), Some(1), "{store}");
    assert_ne!(web["subnets"][0]["subnet"], store["subnets"][0]["subnet"]);
    let container = podman.run_container("one", "--network web");
    for subnet in web["subnets"].as_array().expect("a list") {
        container.assert_reaches(subnet["gateway"].as_str().expect("a gateway"));
    }
    drop(container);
    podman.remove_container("one");
}

#[test]
fn invalid_networks_are_refused_with_a_reason() {
    let podman = start_podman();
    podman.command("network create -d cnm-bridge --subnet 10.89.30.0/24 --interface-name br-own web");
    for (options, expected) in [
        ("-o colour=red", "the driver bridge has no option colour"),
        ("-o com.docker.network.container_iface_prefix=net", "podman chooses the names of interfaces"),
        ("-o mtu=big", "option mtu=big: expected a number"),
        ("--subnet 10.89.30.128/25", "overlaps subnet 10.89.30.0/24"),
        ("--subnet 10.89.31.0/24 --ipam-driver dhcp", "dhcp"),
        ("--interface-name br-own", "network web has the bridge br-own already"),
        ("-o com.docker.network.bridge.gateway_mode_ipv4=closed", "gateway_mode_ipv4"),
    ] {
        let refused = podman.try_command(&format!("network create -d cnm-bridge {options} other"));
        assert!(!refused.status.success(), "{options} is accepted");
        assert!(refused.error_text().contains(expected), "{options}: {}", refused.error_text());
    }
    assert!(!podman.try_command("network exists other").status.success());
}

#[test]
fn options_labels_and_ranges_are_used() {
    let podman = start_podman();
    podman.command(
        "network create -d cnm-bridge --subnet 10.89.32.0/24 --gateway 10.89.32.9 --ip-range 10.89.32.128/25 -o mtu=1400 \
         --interface-name br-own --label team=shop --route 10.7.0.0/16,10.89.32.7 web",
    );
    assert_eq!(inspect(&podman, "web")["labels"], json!({"team": "shop"}));
    let container = podman.run_container("one", "--network web");
    assert_eq!(container.link("eth0").mtu, 1400);
    assert!(podman.has_link("br-own"));
    container.assert_reaches("10.89.32.9");
    let address = podman.inspect("one")["NetworkSettings"]["Networks"]["web"]["IPAddress"].clone();
    let last: u8 = address.as_str().and_then(|text| text.rsplit('.').next()?.parse().ok()).expect("an IPv4 address");
    assert!(last >= 128, "{address}");
    let routes = container.run("ip route show 10.7.0.0/16");
    assert!(routes.contains("via 10.89.32.7"), "{routes}");
    drop(container);
    podman.remove_container("one");
}

#[test]
fn cnm_shows_podmans_networks_and_connects_sandboxes_to_them() {
    let podman = start_podman();
    podman.command("network create -d cnm-bridge --subnet 10.89.33.0/24 --label team=shop web");
    let container = podman.run_container("one", "--network web");
    let shown = podman.try_cnm(&[], "network inspect web").expect_success();
    let shown: Value = serde_json::from_str(&shown).expect("JSON of cnm");
    assert_eq!((&shown[0]["Id"], &shown[0]["Labels"]), (&inspect(&podman, "web")["id"], &json!({"team": "shop"})));
    let sandbox = podman.sandbox("two");
    let _ = podman.try_cnm(&[], "connect web two").expect_success();
    let address = podman.inspect("one")["NetworkSettings"]["Networks"]["web"]["IPAddress"].clone();
    sandbox.assert_reaches(address.as_str().expect("an address"));
    drop(container);
    podman.remove_container("one");
    sandbox.assert_reaches("10.89.33.1");
    let _ = podman.try_cnm(&[], "disconnect web two").expect_success();
    let refused = podman.try_cnm(&[], "network rm web");
    assert!(refused.error_text().contains("podman network rm web"), "{}", refused.error_text());
}

#[test]
fn a_setting_of_cni_that_stops_podman_is_named_with_its_remedy() {
    let host = Host::with_root(&Root::with_podman());
    host.plugins().copy_to(&host, "/root/cnm");
    let host = Systemd::with_engines(host, "h1");
    for (file, text) in [
        ("/etc/containers/containers.conf.d/90-cnm.conf", "[network]\nnetwork_backend=\"cni\"\n"),
        ("/etc/containers/containers.conf.d/own.conf", "[network]\nNetwork_Backend = 'cni'\ndns_bind_port = 53\n"),
    ] {
        host.machine().write_file(file, text);
        assert!(!host.try_run("podman ps").status.success());

        let status = host.run("/root/cnm/cnm status");
        assert!(status.contains(&format!("podman does not run: it has no CNI backend, but {file} sets")), "{status}");
        let installed = host.run("/root/cnm/cnm install /usr/local/libexec/cni");
        let line = installed.lines().find(|line| line.starts_with("podman does not run")).expect(&installed);
        let _ = host.try_shell(line.rsplit_once("run: ").expect(line).1).expect_success();
        host.run("podman ps");
        assert!(!host.run("cnm status").contains("network_backend"));
    }

    // podman replaces a choice that only podman 4 has saved.
    host.machine().write_file("/var/lib/containers/s/defaultNetworkBackend", "cni");
    assert!(host.run("cnm install").contains("podman uses cnm for networks with the driver cnm-bridge"));
}

#[test]
fn networks_are_found_in_a_configured_directory() {
    let podman = Podman::with_netavark(Box::new(Host::with_root(&Root::with_podman())));
    podman.write_file("/etc/moved.conf", "[network]\nnetwork_config_dir = \"/srv/networks\"\n");
    let environment = [("CONTAINERS_CONF_OVERRIDE", "/etc/moved.conf")];
    for name in ["web", "mail"] {
        let creation = podman.start_command_with_env(&environment, &format!("network create -d cnm-bridge {name}"));
        let _ = creation.finish().expect_success();
    }
    assert!(podman.read_file("/srv/networks/mail.json").expect("the network").contains("10.80.1.0/24"));
    assert!(podman.try_cnm(&environment, "ls").expect_success().contains("mail"));
}
