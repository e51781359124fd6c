//! The watcher on a host whose plugins were exchanged, as by `cnm uninstall --restore-plugins` and `cnm install`.

use cnm_tests::{Plugins, Watcher};
use serde_json::json;

use super::{PORT, add_web, wait_for_port};
use crate::test_host::TestHost;

/// Starts the watcher, and waits until it has examined all rules and containers once.
fn start_watcher(host: &TestHost) -> Watcher<'_> {
    Watcher::with_path(host, "/run/conf", &format!("/run/plugins:{}", host.plugins().directory()))
}

fn restore_reference_bridge(host: &TestHost) {
    host.run(&format!("ln -s {} /run/plugins", Plugins::reference().program("bridge").display()));
}

#[test]
fn the_watcher_deletes_no_rule_during_the_del_of_a_reference_plugin() {
    let host = TestHost::new();
    let ipam = json!({"type": "host-local", "subnet": "10.80.0.0/24"});
    let bridge =
        json!({"type": "bridge", "isGateway": true, "ipMasq": true, "ipMasqBackend": "iptables", "ipam": ipam});
    host.add_network("web", "1.0.0", json!([bridge]));
    let sandboxes = ["earlier", "later"].map(|name| host.sandbox(name));
    host.cnm("connect web earlier");
    restore_reference_bridge(&host);
    host.cnm("connect web later");

    // The reference plugin deletes the link before the rules.
    for sandbox in &sandboxes {
        sandbox.run("ip link delete eth0");
    }
    let rules = host.run("iptables -t nat -S");
    assert!(rules.contains("10.80.0.2/32") && rules.contains("10.80.0.3/32"), "{rules}");
    drop(start_watcher(&host));
    assert_eq!(host.run("iptables -t nat -S"), rules);

    // Nomad has no file for its network.
    host.run("rm /run/conf/web.conflist");
    drop(start_watcher(&host));
    assert_eq!(host.run("iptables -t nat -S"), rules);

    // cnm is installed again.
    host.run("rm /run/plugins/bridge");
    drop(start_watcher(&host));
    assert!(!host.run("iptables -t nat -S").contains("10.80.0."));
}

#[test]
fn the_watcher_restores_no_rule_while_the_driver_is_a_reference_plugin() {
    let host = TestHost::new();
    let outside = host.outside();
    add_web(&host);
    let one = host.sandbox("one");
    let _server = one.echo_on(80);
    host.cnm(&format!("connect web one {PORT}"));
    restore_reference_bridge(&host);

    host.run("nft flush ruleset");
    let watcher = start_watcher(&host);
    assert_eq!(host.ruleset().mentions("8080"), Vec::<String>::new());

    // cnm is installed again. The running watcher notices that in its next round.
    host.run("rm /run/plugins/bridge");
    host.run("ip link delete web0");
    watcher.wait_for("repaired 1 connection");
    wait_for_port(&outside);
}
