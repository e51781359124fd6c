//! A repair restores the firewall from the records.

use serde_json::json;

use super::pod::{FLUSH, Pod, add_network, host_with, set_firewall_key};
use super::{PUBLISHED, assert_works, connect};
use crate::test_host::{TestHost, cnm_program};

#[test]
fn a_container_without_a_saved_result_or_without_check_gets_its_rules_back() {
    for (option, change) in [("", "rm -r /var/lib/cni/results"), (r#""disableCheck": true,"#, "true")] {
        let host = host_with("nftables");
        let outside = host.outside();
        let file = "/run/conf/web.conflist";
        host.write_file(file, host.read_file(file).unwrap().replacen('{', &format!("{{{option}"), 1));
        let container = connect(&host, "one", 8080);
        let _server = container.echo_on(80);
        let before = host.ruleset();

        host.run(change);
        host.run(FLUSH);
        assert!(host.cnm("repair --dry-run").contains(" would be repaired\n"));
        assert!(!host.run_cnm("status").status.success());
        assert_eq!(outside.query_tcp((PUBLISHED, 8080)), None);
        assert!(host.cnm("repair").contains(" repaired\n"));

        assert_eq!(host.ruleset(), before);
        assert!(outside.query_tcp((PUBLISHED, 8080)).is_some());
        assert!(!host.cnm("repair").contains("repaired"));
    }
}

#[test]
fn a_container_without_a_saved_result_gets_the_lists_of_the_file() {
    let host = host_with("nftables");
    let outside = host.outside();
    set_firewall_key(&host, "allowFrom", json!(["198.51.100.0/24"]));
    let container = host.sandbox("unsaved");
    Pod::add(&host, "web", "unsaved", &[8080]).forget();
    let _server = container.echo_on(80);
    let is_open = || outside.query_tcp((PUBLISHED, 8080)).is_some();
    assert!(is_open());

    set_firewall_key(&host, "allowFrom", json!(["192.0.2.7"]));
    host.run(FLUSH);
    host.cnm("repair");
    assert!(!is_open());
    host.cnm("network update web -o allowFrom=198.51.100.2");
    assert!(is_open());
}

#[test]
fn a_first_list_reaches_an_unsaved_container_beside_a_saved_one() {
    let host = host_with("nftables");
    let outside = host.outside();
    let [_saved, unsaved] = ["saved", "unsaved"].map(|name| host.sandbox(name));
    Pod::add(&host, "web", "saved", &[]);
    Pod::add(&host, "web", "unsaved", &[8080]).forget();
    let _server = unsaved.echo_on(80);

    host.run(FLUSH);
    host.cnm("network update web -o allowFrom=198.51.100.2");
    assert!(outside.query_tcp((PUBLISHED, 8080)).is_some());
    host.cnm("network update web -o allowFrom=192.0.2.7");
    assert_eq!(outside.query_tcp((PUBLISHED, 8080)), None);
}

#[test]
fn the_records_of_an_earlier_container_with_the_same_id_do_not_count() {
    let host = host_with("nftables");
    let _container = host.sandbox("one");
    let earlier = Pod::add(&host, "web", "one", &[8080]);
    // The plugins of another version leave the records alone.
    host.run("cp -r /run/cnm-records /run/earlier");
    earlier.delete();
    Pod::add(&host, "web", "one", &[]);
    host.run("cp -rT /run/earlier /run/cnm-records");

    host.run(FLUSH);
    host.cnm("repair");
    assert!(!host.run("nft list ruleset").contains("8080"));
    assert!(!host.run("ls /run/cnm-records").contains(".portmap"));
}

#[test]
fn each_container_gets_its_own_rules_back_where_the_default_backend_is_iptables() {
    let host = host_with("iptables");
    let on_old_kernel = |line: &str| {
        let variables = format!("NETCONFPATH=/run/conf CNI_PATH={}", host.plugins().directory());
        host.run(&format!("env {variables} setarch --uname-2.6 {} {line}", cnm_program()))
    };
    let containers = ["one", "two", "three"].map(|name| host.sandbox(name));
    for container in &containers {
        on_old_kernel(&format!("connect web {}", container.name()));
    }
    let count_rules = || host.run("iptables -S CNI-FORWARD").matches("10.80.0.").count();
    let before = count_rules();
    assert!(before >= 3 * 2, "{before}");

    host.run("iptables -F CNI-FORWARD");
    on_old_kernel("repair");
    assert_eq!(count_rules(), before);
}

#[test]
fn an_update_that_cannot_reach_a_container_restores_no_port() {
    let host = TestHost::new();
    host.add_fake_plugin("fake");
    let ipam = json!({"type": "host-local", "subnet": "10.80.0.0/24"});
    let portmap = json!({"type": "portmap", "capabilities": {"portMappings": true}});
    let bridge = json!({"type": "bridge", "isGateway": true, "ipam": ipam});
    // This version has no CHECK, and only cnm's plugins are known to accept a later one.
    host.add_network("web", "0.3.1", json!([bridge, portmap, {"type": "firewall"}, {"type": "fake"}]));
    let _container = connect(&host, "one", 8080);

    host.run(FLUSH);
    host.assert_refuses("network update web -o allowFrom=192.0.2.7", "does not reach one");
    assert!(!host.run("nft list ruleset").contains("8080"));
}

#[test]
fn a_repair_builds_the_missing_records_and_deletes_no_rule_without_one() {
    let host = host_with("nftables");
    let outside = host.outside();
    let containers = [connect(&host, "one", 8080), connect(&host, "two", 8081)];
    let _servers = containers.each_ref().map(|container| container.echo_on(80));
    let _unsaved = host.sandbox("unsaved");
    Pod::add(&host, "back", "unsaved", &[8090]).forget();
    let before = host.ruleset();

    host.run("rm -r /run/cnm-records");
    assert_eq!(host.cnm("repair"), "2 connections are intact\n");
    assert_eq!(host.ruleset(), before);
    assert_eq!(host.list_directory("/run/cnm-records").len(), 6);

    host.run("rm -r /run/cnm-records");
    host.run(FLUSH);
    host.cnm("repair");
    assert_works("without records", &host, &outside, &containers);
}

#[test]
fn a_start_and_a_repair_need_no_free_space_in_run() {
    let host = TestHost::new();
    let outside = host.outside();
    host.cnm("create --subnet 10.80.0.0/24 -o allowTo=198.51.100.2,example.test:80 -o allowFrom=198.51.100.2 web");
    add_network(&host, "back", "10.81.0.0/24", "nftables");
    let containers = [connect(&host, "one", 8080), connect(&host, "two", 8081)];
    let _servers = containers.each_ref().map(|container| container.echo_on(80));
    let _late = host.sandbox("late");

    host.run("mount -o remount,size=16m /run");
    assert!(!host.try_run("dd if=/dev/zero of=/run/filler bs=4k count=5000").status.success());
    host.cnm("connect back late -p 8082:80");
    assert_eq!(host.list_directory("/var/lib/cni/records").len(), 3);
    let before = host.ruleset().elements();
    host.run(FLUSH);
    host.cnm("repair");

    assert_eq!(host.ruleset().elements(), before);
    assert_works("with a full /run", &host, &outside, &containers);
    host.cnm("disconnect back late");
    assert_eq!(host.list_directory("/var/lib/cni/records"), [""; 0]);
}

mod slow {
    use super::*;

    #[test]
    fn no_rule_is_restored_out_of_turn_while_the_lock_is_busy() {
        let host = host_with("nftables");
        let _container = connect(&host, "one", 8080);
        host.run(FLUSH);
        let lock = host.enter(|| std::fs::File::open("/run/cnm.lock").unwrap());
        // The plugins could add a port under this lock, but the records' transaction needs it alone.
        #[expect(clippy::disallowed_methods, reason = "the test stands for another process")]
        lock.lock_shared().unwrap();
        assert!(host.cnm_error("repair").contains("lock"));
        assert!(!host.run("nft list ruleset").contains("8080"));

        drop(lock);
        host.cnm("repair");
        assert!(host.run("nft list ruleset").contains("8080"));
    }
}
