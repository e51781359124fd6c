//! What cnm has not created is not changed.

use cnm_tests::{Fault, Plugins, Watcher};

use super::{PORT, add_lan, add_web, cnm_with, states, wait_for_port};
use crate::test_host::TestHost;

#[test]
fn containers_of_the_reference_plugins_are_left_alone() {
    let host = TestHost::new();
    let _outside = host.outside();
    add_web(&host);
    add_lan(&host, "host-local");
    let one = host.sandbox("one");
    cnm_with(&host, Plugins::reference().directory(), &format!("connect web one {PORT}"));
    cnm_with(&host, Plugins::reference().directory(), "connect lan one");
    host.run("nft flush ruleset");
    host.run("ip link delete web0");
    one.run("ip link set eth1 address 02:00:00:00:00:01");
    let before = host.snapshot().without(&["file /run/repair.log"]);

    let watcher = Watcher::start(&host, "/run/conf");
    assert_eq!(watcher.log().len(), 1, "{:#?}", watcher.log());
    drop(watcher);
    assert_eq!(states(&host.cnm_json("repair")), ["notChecked"; 2]);
    assert!(host.cnm("upgrade").contains("not checked\n  another project's plugin has connected the container\n"));
    assert_eq!(host.run_cnm("status -v").text().matches("1 container was not checked: another project's").count(), 2);
    before.compare(&host.snapshot().without(&["file /run/repair.log"])).unwrap();
    host.cnm("prune --force");
    assert_eq!(host.saved_results().len(), 2);
}

#[test]
fn a_container_of_the_reference_plugins_without_a_saved_result_keeps_its_address() {
    let host = TestHost::new();
    host.cnm("network create --subnet 10.80.0.0/24 -o com.docker.network.bridge.name=web0 web");
    host.run("mv /run/conf/zz-web.conflist /run/created");
    add_web(&host);
    let _one = host.sandbox("one");
    cnm_with(&host, Plugins::reference().directory(), "connect web one");
    host.run("rm -r /var/lib/cni/results");

    assert!(host.cnm("prune web").contains("the addresses of an unknown container"));
    host.run("mv /run/created /run/conf/web.conflist");
    host.assert_refuses("network rm web", "the container's veth on the host is veth");
    assert_eq!(host.reserved_addresses("web"), ["10.80.0.2"]);
}

/// Debian's podman looks in `/usr/lib/cni` first, and takes from cnm only what is missing there.
#[test]
fn a_restored_port_ends_with_its_container_although_the_reference_plugin_gets_the_del() {
    let host = TestHost::new();
    let outside = host.outside();
    add_web(&host);
    host.run(&format!("cp {} /run/plugins/", Plugins::reference().program("portmap").display()));
    let one = host.sandbox("one");
    let _server = one.echo_on(80);
    host.cnm(&format!("connect web one {PORT}"));

    let watcher = Watcher::start(&host, "/run/conf");
    host.run("nft flush ruleset");
    watcher.wait_for("repaired 1 connection");
    wait_for_port(&outside);
    // Like ctr and nerdctl, whose namespaces end before DEL.
    one.run("ip link delete eth0");
    host.cnm("disconnect web one");
    assert_eq!(host.ruleset().mentions("8080"), Vec::<String>::new());
    assert_eq!(host.list_directory("/run/cnm-repaired"), Vec::<String>::new());
}

#[test]
fn containers_of_replaced_plugins_are_repaired_if_no_other_copy_is_left() {
    let host = TestHost::new();
    let outside = host.outside();
    add_web(&host);
    add_lan(&host, "host-local");
    let reference = Plugins::reference();
    host.run("mkdir -p /run/opt/replaced-by-cnm /run/elsewhere");
    for plugin in ["bridge", "macvlan", "portmap", "host-local"] {
        host.run(&format!("cp {} /run/elsewhere/", reference.program(plugin).display()));
    }
    let [one, _later] = [host.sandbox("one"), host.sandbox("later")];
    let _server = one.echo_on(80);
    cnm_with(&host, "/run/elsewhere", &format!("connect web one {PORT}"));
    cnm_with(&host, "/run/elsewhere", "connect lan one");

    // Create the backup that `cnm install` leaves. A runtime that calls the reference plugins after that has another
    // directory.
    host.run("cp -r /run/elsewhere/. /run/opt/replaced-by-cnm");
    host.run(&format!("cp -rs {}/. /run/opt", host.plugins().directory()));
    cnm_with(&host, "/run/elsewhere", "connect web later");
    assert!(!cnm_with(&host, "/run/opt", "upgrade").contains("taken over"), "{} has a copy", reference.directory());
    for directory in ["/opt/cni/bin", "/usr/lib/cni", "/usr/libexec/cni"] {
        let _ = host.try_run(&format!("mount -t tmpfs none {directory}"));
    }
    assert!(cnm_with(&host, "/run/opt", "upgrade").contains("has taken over: 2\n"));

    host.run("nft flush ruleset");
    one.run("ip address flush dev eth1");
    let repaired = host.cnm_json("repair");
    let mut states = states(&repaired);
    states.sort_unstable();
    assert_eq!(states, ["notChecked", "repaired", "repaired"]);
    wait_for_port(&outside);
    host.cnm("disconnect web one");
    host.cnm("disconnect lan one");
    assert_eq!(one.links().len(), 1);
    assert_eq!(host.ruleset().mentions("8080"), Vec::<String>::new());
}

#[test]
fn upgrade_says_why_it_has_not_taken_a_container_over() {
    let host = TestHost::new();
    add_web(&host);
    let _one = host.sandbox("one");
    let reference = Plugins::reference();
    cnm_with(&host, reference.directory(), "connect web one");
    host.run(&format!("install -D {} /run/opt/replaced-by-cnm/bridge", reference.program("bridge").display()));
    host.run(&format!("cp -rs {}/. /run/opt", host.plugins().directory()));
    for directory in ["/opt/cni/bin", "/usr/lib/cni", "/usr/libexec/cni"] {
        let _ = host.try_run(&format!("mount -t tmpfs none {directory}"));
    }
    let veth = host.links().into_iter().find(|link| link.name.starts_with("veth")).unwrap().name;
    let upgrade = |wrapper: &str| {
        let unmark = format!("ip link set {veth} alias ''");
        let cnm = format!("NETCONFPATH=/run/conf CNI_PATH=/run/opt exec {wrapper} /run/opt/cnm upgrade");
        host.start("sh", &["-ec", &format!("{unmark}; {cnm}")]).finish()
    };

    // The first upgrade also gives the container's namespace an id, so it makes other requests than the later ones.
    assert!(upgrade("").expect_success().contains("has taken over: 1\n"));
    let _ = upgrade(&Fault::recorder()).expect_success();
    let faults = Fault::list(&host);
    let set_alias = faults.iter().find(|fault| fault.is_single() && fault.mentions("IFLA_IFALIAS")).unwrap();
    let warnings = upgrade(&set_alias.injector(&host)).error_text();
    for part in ["cannot take over one (eth0) in network web: ", "os error 12", "run `cnm upgrade` again"] {
        assert!(warnings.contains(part), "{warnings}");
    }
    assert!(upgrade("").expect_success().contains("has taken over: 1\n"));
}

/// whereabouts fails every CHECK, and its ADD reserves another address.
#[test]
fn the_ipam_plugin_of_another_project_gets_only_add_and_del() {
    let host = TestHost::new();
    let _outside = host.outside();
    host.add_fake_plugin("whereabouts");
    host.set_fake_result("whereabouts", r#"{"cniVersion":"1.1.0","ips":[{"address":"10.71.0.2/24"}]}"#);
    host.set_fake_error("whereabouts", "CHECK", "not implemented");
    add_lan(&host, "whereabouts");
    host.run("sed -i s/1.0.0/1.1.0/ /run/conf/lan.conflist");
    let one = host.sandbox("one");
    host.cnm("connect lan one");

    let watcher = Watcher::with_path(&host, "/run/conf", &format!("/run/plugins:{}", host.plugins().directory()));
    assert_eq!(watcher.log().len(), 1, "{:#?}", watcher.log());
    one.run("ip address flush dev eth0");
    assert_eq!(states(&host.cnm_json("repair")), ["repaired"]);
    for command in ["upgrade", "status", "graph", "prune lan", "disconnect lan one"] {
        host.cnm(command);
    }
    assert_eq!(host.plugin_calls(), ["00-whereabouts-ADD", "01-whereabouts-DEL"]);

    // The driver of another project would pass CHECK on to the IPAM plugin.
    host.add_fake_plugin("other");
    host.add_network("net", "1.0.0", serde_json::json!([{"type": "other", "ipam": {"type": "whereabouts"}}]));
    host.cnm("connect net one");
    assert_eq!(states(&host.cnm_json("repair")), ["notChecked"]);
    assert_eq!(host.plugin_calls().last().unwrap(), "02-other-ADD");
}

#[test]
fn a_bridge_of_another_program_is_waited_for() {
    for is_of_earlier_release in [false, true] {
        let host = TestHost::new();
        add_web(&host);
        host.run("ip link add web0 up type bridge");
        let one = host.sandbox("one");
        host.cnm("connect web one");
        if is_of_earlier_release {
            let port = host.json("ip -json link show master web0")[0].clone();
            let alias = port["ifalias"].as_str().unwrap().replace("foreign:web0 ", "");
            let name = port["ifname"].as_str().unwrap();
            let _ = host.start("ip", &["link", "set", name, "alias", &alias]).finish().expect_success();
        }

        let watcher = Watcher::start(&host, "/run/conf");
        host.run("ip link set web0 down");
        watcher.wait_for("bridge web0 on the host is down; cnm did not create this interface");
        host.run("ip link delete web0");
        watcher.wait_for("bridge web0 on the host is missing; cnm did not create this interface");
        assert!(host.cnm_error("repair").contains("you must create it again"));
        host.run("ip link add web0 up type bridge");
        watcher.wait_for("repaired 1 connection");
        one.assert_reaches("10.80.0.1");
    }
}

#[test]
fn force_address_deletes_no_address_in_a_repair() {
    let host = TestHost::new();
    add_web(&host);
    host.run(r#"sed -i s/"isGateway"/"forceAddress":true,&/ /run/conf/web.conflist"#);
    let _one = host.sandbox("one");
    host.cnm("connect web one");
    host.ip_batch(&["address flush dev web0", "address add 10.81.0.1/24 dev web0"]);
    assert!(host.cnm_error("repair").contains("already has an IP address"));
    assert!(host.run("ip address show web0").contains("10.81.0.1/24"));
}
