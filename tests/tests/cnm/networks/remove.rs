//! `cnm network rm` and the removal of unused networks by `cnm network prune`, with the real plugins.

use std::process::Stdio;

use cnm_tests::Finished;
use serde_json::json;

use crate::test_host::TestHost;

/// Runs `cnm network prune` and answers its question.
fn prune(host: &TestHost, answer: &str) -> Finished {
    host.write_file("/run/answer", answer);
    let answer = host.enter(|| std::fs::File::open("/run/answer")).unwrap();
    host.run_cnm_with(&["network", "prune"], |command| {
        command.stdin(Stdio::from(answer));
    })
}

#[test]
fn a_network_in_use_is_removed_only_with_force() {
    let host = TestHost::new();
    let (one, two) = (host.sandbox("one"), host.sandbox("two"));
    // Bring `lo` up, as container runtimes do. Otherwise the resolver would bring it up, and the change would remain.
    two.run("ip link set lo up");
    // The plugin `firewall` leaves empty chains, like the reference plugin.
    host.cnm("network create first");
    host.cnm("connect first one");
    host.cnm("network rm --force first");
    let before = host.snapshot();
    host.cnm("network create web");
    host.cnm("connect web one");
    host.cnm("connect web two --ifname net0");
    let error = host.cnm_error("network rm web");
    assert!(
        error.contains("network web is used by one (eth0), two (net0)\n  disconnect them with `cnm disconnect web"),
        "{error}"
    );
    host.cnm("check web one");
    assert_eq!(host.cnm("network rm --force web gone"), "web\n");
    assert!(!one.run("ip link").contains("eth0"));
    assert_eq!((host.saved_results(), host.list_directory("/var/lib/cni/networks")), (vec![], vec![]));
    host.assert_unchanged(&before);
    assert!(host.cnm_error("network rm web").contains("there is no network web"));
}

#[test]
fn several_networks_are_removed_although_one_fails() {
    let host = TestHost::new();
    let _one = host.sandbox("one");
    for name in ["a", "b", "c"] {
        host.cnm(&format!("network create {name}"));
    }
    host.cnm("connect b one");
    let output = host.run_cnm("network rm a b c bridge");
    assert_eq!((output.status.code(), output.text().as_str()), (Some(1), "a\nc\n"));
    let errors = output.error_text();
    assert!(errors.starts_with("error: network b is used by one (eth0)\n"), "{errors}");
    assert!(errors.contains("\nerror: network bridge cannot be removed: it exists on every host\n"), "{errors}");
    assert_eq!(host.cnm("ls --filter type=custom --format {{.Name}}"), "b\n");
}

#[test]
fn a_container_that_another_runtime_has_connected_is_found() {
    let host = TestHost::new();
    let _one = host.sandbox("one");
    host.cnm("network create web");
    host.cnm("connect web one");
    host.run("rm -r /var/lib/cni/results");
    let error = host.cnm_error("network rm web");
    assert!(error.contains("network web is used by a container that is not in /var/lib/cni/results"), "{error}");
    host.cnm("network rm --force web");
    assert_eq!(host.links().len(), 1, "lo alone");
}

#[test]
fn prune_disconnects_deleted_containers_of_a_created_network() {
    let host = TestHost::new();
    let (_one, two) = (host.sandbox("one"), host.sandbox("two"));
    host.cnm("network create web");
    assert_eq!(host.cnm_json("inspect web")[0]["DisableGC"], json!(true), "for CRI-O");
    host.cnm("connect web one");
    host.cnm("connect web two");
    host.delete(two);
    let report = host.cnm_json("prune web");
    assert_eq!((&report["removed"][0]["sandbox"], &report["asked"][0]), (&json!("/run/netns/two"), &json!("bridge")));
    assert_eq!(host.reserved_addresses("web"), ["10.80.0.2"]);
}

#[test]
fn prune_asks_before_it_removes_unused_networks() {
    let host = TestHost::new();
    let _one = host.sandbox("one");
    host.add_bridge_network("own");
    host.cnm("network create used");
    host.cnm("network create unused");
    host.cnm("network create --label keep=1 labelled");
    host.cnm("connect used one");
    let names = || host.cnm("ls --filter type=custom --format {{.Name}}");
    for answer in ["n\n", "", "\n"] {
        let output = prune(&host, answer);
        assert!(output.status.success());
        let question = "No container uses these networks: labelled, unused\nRemove them? [y/N] ";
        assert!(output.error_text().contains(question), "{}", output.error_text());
        assert_eq!(names(), "labelled\nown\nunused\nused\n", "{answer:?}");
    }
    assert!(
        host.cnm("prune --dry-run").contains("unused: the network would be removed, because no container uses it\n")
    );
    assert_eq!(names(), "labelled\nown\nunused\nused\n");
    host.cnm("network prune --force --filter label=keep");
    assert_eq!(names(), "own\nunused\nused\n");
    let output = prune(&host, "y\n");
    assert!(output.text().contains("unused: removed the network, because no container uses it\n"), "{}", output.text());
    assert_eq!(names(), "own\nused\n");
    assert_eq!(host.cnm_json("network prune --force")[0]["networkRemoved"], json!(false));
}

/// A mistake in a network's file must not prevent the removal of that network or of other networks.
#[test]
fn a_network_with_an_invalid_option_can_be_removed() {
    let host = TestHost::new();
    for name in ["a", "b", "c"] {
        host.cnm(&format!("network create {name}"));
    }
    for name in ["a", "b"] {
        host.run(&format!("sed -i s/hairpinMode.*,/hairpinMode\":7,/ /run/conf/zz-{name}.conflist"));
    }
    assert_eq!(host.cnm("network rm a"), "a\n");
    let output = host.run_cnm("network prune --force");
    assert!(output.status.success() && output.error_text().contains("hairpinMode"), "{}", output.error_text());
    assert_eq!(host.cnm("ls --filter type=custom --format {{.Name}}"), "");
}

/// Either the container is connected and the network is not removed, or the other way round.
#[test]
fn a_network_is_not_removed_while_a_container_is_connected() {
    let host = TestHost::new();
    let _one = host.sandbox("one");
    for _ in 0..10 {
        host.cnm("network create web");
        let (connected, removed) = std::thread::scope(|scope| {
            let connect = scope.spawn(|| host.run_cnm("connect web one"));
            let remove = scope.spawn(|| host.run_cnm("network rm web"));
            (connect.join().unwrap(), remove.join().unwrap())
        });
        if connected.status.success() {
            assert!(removed.error_text().contains("network web is used by one (eth0)"), "{}", removed.error_text());
            host.cnm("network rm --force web");
        } else {
            assert!(connected.error_text().contains("there is no network web"), "{}", connected.error_text());
            assert_eq!(removed.expect_success(), "web\n");
        }
    }
    assert_eq!((host.links().len(), host.saved_results()), (1, vec![]), "lo alone");
}

/// The id of the network webnet begins with db.
#[test]
fn a_short_name_does_not_mean_the_id_of_another_network() {
    let host = TestHost::new();
    let _one = host.sandbox("one");
    let id = host.cnm("create webnet");
    assert!(id.starts_with("db"), "{id}");
    for prefix in [&id[..1], &id[..2], &id[..3]] {
        host.assert_refuses(&format!("connect {prefix} one"), "there is no network");
        host.cnm(&format!("rm --force {prefix}"));
    }
    assert_eq!(host.cnm(&format!("inspect {} --format {{{{.Name}}}}", &id[..4])), "webnet\n");

    for (argument, exists) in
        [(&id[..2], false), (&id[..4], false), (&id[..11], false), (&id[..12], true), (&id[..64], true)]
    {
        assert_eq!(host.run_cnm(&format!("exists {argument}")).status.success(), exists, "{argument}");
        assert_eq!(host.cnm(&format!("create --ignore {argument}")) == id, exists, "{argument}");
    }
}

#[test]
fn the_name_of_a_deleted_network_does_not_mean_the_id_of_another_one() {
    let host = TestHost::new();
    let _one = host.sandbox("one");
    let name = host.cnm("network create shop")[..4].to_owned();
    host.cnm(&format!("network create {name}"));
    host.cnm(&format!("connect {name} one"));
    host.run(&format!("rm /run/conf/zz-{name}.conflist"));
    host.assert_refuses(&format!("network rm {name}"), "there is no network");
    assert!(host.cnm(&format!("disconnect {name} one")).contains(&format!("is disconnected from {name}")));
    assert_eq!(host.cnm(&format!("inspect {name} --format {{{{.Name}}}}")), "shop\n");
}

/// The sockets of the resolver keep a network namespace alive for a moment.
#[test]
fn prune_and_rm_see_that_a_container_with_dns_was_just_deleted() {
    let host = TestHost::new();
    for round in 0..6 {
        host.cnm("create --ignore shop");
        host.cnm("sandbox create web");
        host.cnm("connect shop web");
        let command = if round % 2 == 0 { "prune shop" } else { "rm shop" };
        let script = format!("ip netns del web; NETCONFPATH=/run/conf {} {command}", crate::test_host::cnm_program());
        let _ = host.start("sh", &["-c", &script]).finish().expect_success();
        assert_eq!(host.saved_results(), [""; 0], "{command}");
    }
}

#[test]
fn the_sandbox_of_a_killed_command_does_not_keep_a_network_with_ingress() {
    let host = TestHost::new();
    let _outside = host.outside();
    host.cnm("network create -d overlay --disable-dns -o ingress -o vni=96 --subnet 10.96.0.0/16 shop");
    // `cnm repair --ingress` connects an empty sandbox for a moment. Its name has the link group of the network.
    host.cnm("sandbox create one");
    host.cnm("connect shop one");
    let group =
        host.json("ip -j link show master ov96 type veth")[0]["group"].as_str().unwrap().parse::<u32>().unwrap();
    let name = format!("cnm-ingress-{group:08x}");
    host.cnm("disconnect shop one");
    host.cnm(&format!("sandbox create {name}"));
    host.cnm(&format!("connect shop {name} --id {name}"));

    host.cnm("network rm shop");
    assert!(!host.list_directory("/run/netns").contains(&name));
    assert_eq!(host.saved_results(), [""; 0]);
    assert!(!host.try_run("ip link show vx96").status.success());
}

#[test]
fn an_ambiguous_id_is_an_error_even_with_force() {
    let host = TestHost::new();
    for (name, digit) in [("one", "1"), ("two", "2")] {
        let id = format!("abcd{}", digit.repeat(60));
        let list = json!({"cniVersion": "1.0.0", "name": name, "nerdctlID": id, "plugins": [{"type": "bridge"}]});
        host.write_file(&format!("/run/conf/{name}.conflist"), list.to_string());
    }

    for line in ["rm abcd", "rm --force abcd", "rm --force ab"] {
        host.assert_refuses(line, "use one of their names: one, two");
    }
    assert_eq!(host.cnm("rm --force abcd1"), "abcd1\n");
}

#[test]
fn force_ignores_a_failed_del_of_a_killed_commands_sandbox() {
    let host = TestHost::new();
    let _one = host.sandbox("one");
    host.add_bridge_and_fake_network();
    host.cnm("connect net one");
    let group = host.json("ip -j link show master br-net")[0]["group"].as_str().unwrap().parse::<u32>().unwrap();
    host.cnm("disconnect net one");
    let _stale = host.sandbox(&format!("cnm-ingress-{group:08x}"));
    host.set_fake_error("second", "DEL", "busy");

    host.assert_refuses("rm net", "busy");
    assert!(host.cnm_warnings("rm --force net").contains("the network is removed anyway"));
    assert_eq!(host.read_file("/run/conf/net.conflist"), None);
}
