//! `cnm prune` beside runtimes that save their results elsewhere, or not at all.

use cnm_tests::Sandbox;
use serde_json::{Value, json};

use crate::test_host::{TestHost, has_link};

/// The networks of podman 4, with the keys that `podman network create` writes.
fn add_podman_network(host: &TestHost, more: &Value) {
    let ipam =
        json!({"type": "host-local", "routes": [{"dst": "0.0.0.0/0"}], "ranges": [[{"subnet": "10.89.5.0/24"}]]});
    let mut list = json!({
        "cniVersion": "0.4.0",
        "name": "web",
        "plugins": [
            {"type": "bridge", "bridge": "cni-podman3", "isGateway": true, "ipMasq": true, "hairpinMode": true, "ipam": ipam},
            {"type": "portmap", "capabilities": {"portMappings": true}},
            {"type": "firewall", "backend": ""},
            {"type": "tuning"},
        ],
    });
    list.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    host.write_file("/run/conf/web.conflist", list.to_string());
}

const PUBLISH: &str =
    r#"connect web NAME --cap {"portMappings":[{"hostPort":8080,"containerPort":80,"protocol":"tcp"}]}"#;

/// Connects a new sandbox, and deletes the results, as if a runtime had saved them elsewhere.
fn connect_unsaved(host: &TestHost, name: &str, line: &str) -> Sandbox {
    let sandbox = host.sandbox(name);
    host.cnm(&line.replace("NAME", name));
    host.run("rm -r /var/lib/cni/results");
    sandbox
}

/// podman 3 does not call DEL after a start that was aborted.
#[test]
fn an_aborted_start_of_podman_leaves_neither_its_port_nor_its_address() {
    for more in [json!({}), json!({"disableGC": true})] {
        let host = TestHost::new();
        add_podman_network(&host, &more);
        host.delete(connect_unsaved(&host, "first", PUBLISH));
        let output = host.cnm_json("prune web");
        assert_eq!(output["asked"], json!(["bridge", "portmap", "firewall", "tuning"]), "{more}");
        let _second = host.sandbox("second");
        host.cnm(&PUBLISH.replace("NAME", "second"));
        let addresses = host.list_directory("/var/lib/cni/networks/web");
        assert_eq!(addresses.iter().filter(|name| name.starts_with("10.")).count(), 1, "{addresses:?}");
    }
}

#[test]
fn containers_stay_connected_wherever_their_runtime_has_saved_them() {
    let host = TestHost::new();
    add_podman_network(&host, &json!({}));
    let ipam = json!({"type": "host-local", "ranges": [[{"subnet": "10.89.6.0/24"}]]});
    let _outside = host.outside();
    host.add_network("own", "1.0.0", json!([{"type": "macvlan", "ipam": ipam}]));
    let (web, own) = (connect_unsaved(&host, "web", PUBLISH), connect_unsaved(&host, "own", "connect own NAME"));
    let gone = connect_unsaved(&host, "gone", "connect own NAME");
    host.delete(gone);
    for network in ["web", "own"] {
        let output = host.cnm_json(&format!("prune {network}"));
        let kept = output["kept"].as_array().unwrap();
        assert_eq!((kept.len(), &kept[0]["ifname"], &output["removed"]), (1, &json!("eth0"), &json!([])), "{network}");
    }
    host.cnm("prune");
    assert!(has_link(&web, "eth0") && has_link(&own, "eth0"));
    assert_eq!(
        host.list_directory("/var/lib/cni/networks/own").iter().filter(|name| name.starts_with("10.")).count(),
        1
    );
    host.assert_reaches("10.89.5.2");
    host.cnm("prune web --all");
    assert!(!has_link(&web, "eth0"));
}

#[test]
fn a_container_stays_connected_if_only_the_path_of_its_namespace_is_gone() {
    let host = TestHost::new();
    add_podman_network(&host, &json!({}));
    let web = host.sandbox("web");
    host.cnm(&PUBLISH.replace("NAME", "web"));
    web.unmount();
    let output = host.cnm_json("prune web");
    assert_eq!((output["kept"].as_array().unwrap().len(), &output["removed"]), (1, &json!([])));
    assert!(has_link(&web, "eth0"));
}

/// `cnm prune` removes unused networks of `cnm network create`.
#[test]
fn a_network_is_used_if_only_the_kernel_knows_its_containers() {
    let host = TestHost::new();
    host.cnm("network create shop");
    let web = connect_unsaved(&host, "web", "connect shop NAME");
    assert!(!host.cnm("prune --force").contains("removed the network"));
    host.delete(web);
    assert!(host.cnm("prune --force").contains("removed the network"));
}
