//! The plugins' names `vxlan-overlay` and `host-local-ipam` in `cnm network create`.

use serde_json::{Value, json};

use crate::test_host::TestHost;

/// Creates a network on a new host, and returns its list `plugins`.
fn plugins_for(flags: &str) -> Value {
    let host = TestHost::new();
    let _outside = host.outside();
    let _ = host.run_cnm(&format!("network create {flags} shop")).expect_success();
    let file = host.read_file("/run/conf/zz-shop.conflist").unwrap();
    serde_json::from_str::<Value>(&file).unwrap()["plugins"].take()
}

#[test]
fn the_names_create_the_networks_of_overlay_and_host_local() {
    for flags in [
        "-d overlay",
        "-d overlay -o vni=7 --internal --subnet 10.5.0.0/16",
        "-d overlay -o vni=7 --ipam-driver host-local -o allowTo=none",
        "--ipam-driver host-local",
        "--ipam-driver host-local --subnet 10.5.0.0/24 --gateway 10.5.0.9 --ipam-opt dataDir=/run/ipam",
    ] {
        let by_plugin = flags.replace("overlay", "vxlan-overlay").replace("host-local", "host-local-ipam");
        assert_eq!(plugins_for(&by_plugin), plugins_for(flags), "{by_plugin}");
    }
}

#[test]
fn a_command_that_sets_the_plugins_keys_gets_only_these() {
    let overlay = &plugins_for(r#"-d vxlan-overlay -o vni=7 -o peers=["198.51.100.1"]"#)[0];
    assert_eq!((&overlay["peers"], overlay.get("ipMasq")), (&json!(["198.51.100.1"]), None));

    let overlay = &plugins_for("-d vxlan-overlay -o vni=7 --subnet 10.5.0.0/16 --gateway 10.5.0.9")[0];
    assert_eq!(overlay["ipam"]["ranges"][0][0]["gateway"], "10.5.0.9");

    let bridge = &plugins_for("--ipam-driver host-local-ipam --ipam-opt subnet=10.5.0.0/16")[0];
    assert_eq!(bridge["ipam"], json!({"type": "host-local-ipam", "subnet": "10.5.0.0/16"}));
}
