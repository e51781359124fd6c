//! `cnm connect`, `disconnect` and `check`: the calls of the plugins, and the clean-up after a failure.

use cnm_tests::Sandbox;
use serde_json::json;

use crate::test_host::{TestHost, has_link};

/// `printf %s /run/netns/web | sha512sum | cut -c1-20`
const WEB: &str = "cnitool-82e215debf7df4651d36";

#[test]
fn add_and_check_call_the_plugins_in_order_and_del_in_reverse_order() {
    let host = TestHost::new();
    let _web = host.sandbox("web");
    host.add_fake_network("1.0.0");
    let line = r#"connect net web -i net0 --args A=1;B=2 --cap {"mac":"02:00:00:00:00:07","ips":["10.0.0.9"]}"#;
    let result = host.cnm_json(line);
    assert_eq!(result, json!({"cniVersion": "1.0.0", "by": "second"}));
    assert_eq!(host.plugin_calls(), ["00-first-ADD", "01-second-ADD"]);
    assert_eq!(
        host.plugin_stdin("00-first-ADD"),
        json!({"type": "first", "own": 7, "name": "net", "cniVersion": "1.0.0"})
    );
    let second = host.plugin_stdin("01-second-ADD");
    assert_eq!(second["prevResult"], json!({"cniVersion": "1.0.0", "by": "first"}));
    assert_eq!(second["runtimeConfig"], json!({"mac": "02:00:00:00:00:07"}));
    let path = host.plugins().directory();
    assert_eq!(
        host.plugin_variables("01-second-ADD"),
        format!(
            "CNI_ARGS=A=1;B=2\nCNI_COMMAND=ADD\nCNI_CONTAINERID={WEB}\nCNI_IFNAME=net0\nCNI_NETNS=/run/netns/web\n\
             CNI_PATH=/run/plugins:{path}\n"
        )
    );

    host.cnm("check net web -i net0");
    host.cnm("disconnect net web -i net0");
    assert_eq!(
        host.plugin_calls()[2..],
        ["02-first-CHECK", "03-second-CHECK", "04-second-DEL", "05-first-DEL"].map(String::from)
    );
    for call in ["02-first-CHECK", "03-second-CHECK", "04-second-DEL", "05-first-DEL"] {
        assert_eq!(host.plugin_stdin(call)["prevResult"], result, "{call}");
        assert!(host.plugin_variables(call).contains("CNI_ARGS=A=1;B=2\n"), "{call}");
    }
    assert_eq!(host.plugin_stdin("04-second-DEL")["runtimeConfig"], json!({"mac": "02:00:00:00:00:07"}));
    assert_eq!(host.saved_results(), [""; 0]);
}

#[test]
fn before_cni_0_4_0_del_gets_no_result_and_check_fails() {
    let host = TestHost::new();
    let _web = host.sandbox("web");
    host.add_fake_network("0.3.1");
    host.set_fake_result("second", r#"{"ips":[]}"#);
    let result = host.cnm_json("connect net web");
    assert_eq!(result["cniVersion"], "0.3.1", "an answer without version has the configuration's");
    assert!(host.cnm_error("check net web").contains("it has cniVersion 0.3.1, but CHECK needs"));
    host.cnm("disconnect net web");
    assert_eq!(host.plugin_calls()[2..], ["02-second-DEL", "03-first-DEL"].map(String::from));
    assert_eq!(host.plugin_stdin("03-first-DEL").get("prevResult"), None);
}

fn connect_and_disconnect(host: &TestHost, web: &Sandbox) {
    host.cnm("connect net web");
    assert!(has_link(web, "eth0"));
    host.cnm("disconnect net web");
    assert!(!has_link(web, "eth0"));
}

#[test]
fn a_failed_add_is_undone() {
    let host = TestHost::new();
    let web = host.sandbox("web");
    host.add_bridge_and_fake_network();
    connect_and_disconnect(&host, &web);
    let links = host.run("ip -o link");
    host.set_fake_error("second", "ADD", "not today");
    let error = host.cnm_error("connect net web");
    assert!(error.starts_with("error: second (ADD): not today\n"), "{error}");
    assert!(!has_link(&web, "eth0"));
    assert_eq!(host.run("ip -o link").lines().count(), links.lines().count());
    let reserved = host.list_directory("/var/lib/cni/networks/net");
    assert!(!reserved.iter().any(|name| name.starts_with("10.")), "{reserved:?}");
    assert_eq!(host.saved_results(), [""; 0]);
    // DEL is also called for the plugin that failed, with the same prevResult.
    let undo = host.plugin_calls().pop().unwrap();
    assert!(undo.ends_with("-second-DEL"), "{undo}");
    assert_eq!(host.plugin_stdin(&undo)["prevResult"]["interfaces"][2]["name"], "eth0");
}

#[test]
fn errors_of_del_are_printed_after_a_failed_add() {
    let host = TestHost::new();
    let _web = host.sandbox("web");
    host.add_fake_network("1.0.0");
    host.set_fake_error("second", "ADD", "cause");
    host.set_fake_error("first", "DEL", "stuck");
    let error = host.cnm_error("connect net web");
    assert_eq!(error, "error: second (ADD): cause\n  the rollback failed, too: first (DEL): stuck\n");
    let output = host.run_cnm("connect net web --json");
    let error: serde_json::Value = serde_json::from_str(&output.error_text()).unwrap();
    assert_eq!((&error["code"], &error["msg"]), (&json!(101), &json!("second (ADD): cause")));
}

#[test]
fn an_invalid_result_is_an_error() {
    let host = TestHost::new();
    let _web = host.sandbox("web");
    host.add_fake_network("1.0.0");
    for answer in ["", "hello", "[]", r#"{"cniVersion":"1.0.0","ips":[{"address":"nonsense"}]}"#] {
        host.set_fake_result("second", answer);
        let error = host.cnm_error("connect net web");
        assert!(error.starts_with("error: second (ADD): "), "{answer}: {error}");
        assert!(host.plugin_calls().pop().unwrap().ends_with("-first-DEL"), "{answer}");
    }
    host.set_fake_result("second", "null");
    host.cnm("connect net web");
}

#[test]
fn no_plugin_is_called_if_one_is_missing() {
    let host = TestHost::new();
    let _web = host.sandbox("web");
    host.add_fake_plugin("first");
    host.add_network("net", "1.0.0", json!([{"type": "first"}, {"type": "absent"}]));
    let error = host.cnm_error("connect net web");
    assert!(error.contains("failed to find plugin \"absent\" in path [/run/plugins "), "{error}");
    host.add_network("net", "9.9.9", json!([{"type": "first"}]));
    assert!(host.cnm_error("connect net web").contains("cniVersion \"9.9.9\" is unknown"));
    host.add_network("net", "1.0.0", json!([{"type": "../first"}]));
    assert!(host.cnm_error("connect net web").contains("invalid plugin name: ../first"));
    assert_eq!(host.plugin_calls(), [""; 0]);
}

#[test]
fn connecting_twice_fails_and_changes_nothing() {
    let host = TestHost::new();
    let web = host.sandbox("web");
    host.add_bridge_network("net");
    let other = json!([{"type": "bridge", "bridge": "br-other"}]);
    host.add_network("other", "1.0.0", other);
    host.cnm("connect net web");
    // Without link-local addresses: their state changes while the kernel looks for duplicates.
    let addresses = || web.run("ip -o addr show scope global");
    let before = addresses();
    assert!(before.contains("inet "), "{before}");
    for line in ["connect net web", "connect other web --ifname eth0"] {
        let error = host.cnm_error(line);
        assert!(error.contains("eth0 of web is already connected to network net"), "{error}");
        assert!(error.contains("cnm disconnect net web --ifname eth0"), "{error}");
    }
    assert_eq!(addresses(), before);
    host.cnm("check net web");
}

#[test]
fn an_existing_interface_is_not_deleted_after_a_failed_add() {
    let host = TestHost::new();
    let web = host.sandbox("web");
    host.add_bridge_and_fake_network();
    web.run("ip link add eth0 type veth peer name other");
    host.cnm_error("connect net web --ifname eth0");
    assert!(has_link(&web, "eth0"));
    assert_eq!(host.saved_results(), [""; 0]);
}

#[test]
fn an_earlier_attachment_is_replaced_if_the_sandbox_was_created_again() {
    let host = TestHost::new();
    host.sandbox("web").delete();
    let first = host.sandbox("web");
    host.add_bridge_and_fake_network();
    host.cnm("connect net web");
    host.delete(first);
    let second = host.sandbox("web");
    let output = host.run_cnm("connect net web");
    assert!(
        output.error_text().contains("replaced an earlier connection to net, whose interface eth0 no longer exists"),
        "{}",
        output.error_text()
    );
    assert!(output.status.success());
    assert!(has_link(&second, "eth0"));
    assert_eq!(host.saved_results(), [format!("net-{WEB}-eth0")]);
}

#[test]
fn a_sandbox_that_was_created_again_can_keep_its_address() {
    let host = TestHost::new();
    let first = host.sandbox("web");
    host.add_bridge_network("net");
    host.cnm("connect net web --ip 10.90.0.9");
    host.delete(first);
    let second = host.sandbox("web");
    host.cnm("connect net web --ip 10.90.0.9");
    assert!(second.run("ip address show eth0").contains("10.90.0.9/24"));
}

#[test]
fn check_names_the_missing_interface() {
    let host = TestHost::new();
    let web = host.sandbox("web");
    host.add_bridge_network("net");
    assert!(host.cnm_error("check net web").contains("eth0 of web is not connected to network net"));
    host.cnm("connect net web");
    host.cnm("check net web");
    web.run("ip link del eth0");
    assert!(host.cnm_error("check net web").starts_with("error: bridge (CHECK): "));
    host.cnm("disconnect net web");
}

#[test]
fn disconnect_and_check_name_the_interface_that_is_connected_instead() {
    let host = TestHost::new();
    let web = host.sandbox("web");
    host.add_bridge_network("net");
    host.cnm("connect net web --ifname net1");
    for (line, command) in [
        ("disconnect net web --ifname eth0", "cnm disconnect net web --ifname net1"),
        ("check net web --ifname eth0", "cnm check net web --ifname net1"),
        ("disconnect net gone --id ID --ifname eth0", "cnm disconnect net gone --ifname net1 --id ID"),
    ] {
        let (line, command) = (line.replace("ID", WEB), command.replace("ID", WEB));
        let error = host.cnm_error(&line);
        assert!(
            error.contains("is not connected to network net\n  it is connected through net1: use "),
            "{line}: {error}"
        );
        assert!(error.ends_with(&format!("`{command}`\n")), "{line}: {error}");
    }
    assert!(has_link(&web, "net1"));
    host.cnm("disconnect net web");
    assert!(!has_link(&web, "net1"), "the only interface need not be named");
    assert!(host.cnm("disconnect net web").contains("was not connected to net"));
    assert!(host.cnm_error("disconnect net wbe").contains("there is no container or sandbox wbe"));
    // cnitool's command succeeds, because runtimes call DEL for deleted sandboxes.
    assert!(host.cnm("del net wbe").contains("was not connected to net"));
}

#[test]
fn disable_check_calls_no_plugin() {
    let host = TestHost::new();
    let _web = host.sandbox("web");
    host.add_fake_plugin("first");
    let list = json!({"cniVersion": "1.0.0", "name": "net", "disableCheck": "true", "plugins": [{"type": "first"}]});
    host.write_file("/run/conf/net.conflist", list.to_string());
    host.cnm("connect net web");
    assert_eq!(host.cnm_json("check net web")["checked"], false);
    assert_eq!(host.plugin_calls(), ["00-first-ADD"]);
}

#[test]
fn invalid_sandboxes_are_refused() {
    let host = TestHost::new();
    host.add_fake_network("1.0.0");
    host.write_file("/run/netns/leftover", "");
    for (sandbox, words) in [
        ("nowhere", "create it with `cnm sandbox create nowhere`"),
        ("/run/netns/nowhere", "there is no network namespace at /run/netns/nowhere"),
        ("leftover", "is a file, but not a network namespace"),
        ("..", "\"..\" is not a valid name of a sandbox"),
        ("/proc/self/ns/mnt", "error: "),
    ] {
        let error = host.cnm_error(&format!("connect net {sandbox}"));
        assert!(error.contains(words), "{sandbox}: {error}");
    }
    assert_eq!(host.plugin_calls(), [""; 0]);
    for line in [
        "connect ../net web",
        "connect net web -i a/b",
        "connect net web --id ../x",
        "disconnect net web -i 0123456789abcdef",
    ] {
        host.cnm_error(line);
    }
}

/// `cnm` and the plugin lock the sandbox and the host. They must not wait for each other if both are the same
/// namespace.
#[test]
fn the_network_namespace_of_the_host_is_refused_without_waiting() {
    let host = TestHost::new();
    host.add_bridge_network("net");
    let program = crate::test_host::cnm_program();
    let plugins = host.plugins().directory();
    // $$ is the shell, which is in the network namespace of the host.
    let script = format!("NETCONFPATH=/run/conf CNI_PATH={plugins} timeout 20 {program} add net /proc/$$/ns/net\n");
    host.write_file("/run/attach", script);
    let output = host.try_run("sh /run/attach");
    assert_eq!(output.status.code(), Some(1), "{}{}", output.text(), output.error_text());
    assert!(output.error_text().contains("this is the host's network namespace"), "{}", output.error_text());
    assert_eq!((host.saved_results(), host.links().len()), (vec![], 1), "lo alone");
}

#[test]
fn connect_is_undone_after_ctrl_c() {
    let host = TestHost::new();
    let _web = host.sandbox("web");
    host.add_fake_network("1.0.0");
    // Ctrl-C sends a signal to both processes, and ends the plugin. The plugin uses SIGTERM for itself, because a shell
    // delays SIGINT.
    let script =
        "#!/bin/sh\n[ $CNI_COMMAND = ADD ] || exit 0\nkill -INT $PPID\nkill -TERM $PPID\nkill -TERM $$\nsleep 9\n";
    host.write_file("/run/plugins/second", script);
    let error = host.cnm_error("connect net web");
    assert_eq!(error, "error: second (ADD): netplugin failed with no error message: signal: terminated\n");
    assert_eq!(host.plugin_calls(), ["00-first-ADD", "01-first-DEL"]);
    assert_eq!(host.saved_results(), [""; 0]);
}

#[test]
fn one_of_eight_parallel_connects_succeeds() {
    let host = TestHost::new();
    let web = host.sandbox("web");
    host.add_bridge_network("net");
    let successes = std::thread::scope(|scope| {
        let all: Vec<_> = (0..8).map(|_| scope.spawn(|| host.run_cnm("connect net web").status.success())).collect();
        all.into_iter().map(|one| usize::from(one.join().unwrap())).sum::<usize>()
    });
    assert_eq!(successes, 1);
    assert!(has_link(&web, "eth0"));
    host.cnm("check net web");
}

#[test]
fn check_compares_each_plugin_with_its_own_interface() {
    let host = TestHost::new();
    let ipam = json!({"type": "host-local", "ranges": [[{"subnet": "10.90.0.0/24"}]]});
    let bridge = json!({"type": "bridge", "bridge": "br-net", "isGateway": true, "ipam": ipam});
    host.add_network("net", "1.0.0", json!([{"type": "loopback"}, bridge]));
    let web = host.sandbox("web");
    host.cnm("connect net web");
    host.cnm("check net web");
    web.run("ip address flush dev eth0");
    let error = host.cnm_error("check net web");
    assert!(error.starts_with("error: bridge (CHECK): "), "loopback has lo, not eth0: {error}");
    host.cnm("repair net");
    host.cnm("check net web");
    web.run("ip link set lo down");
    assert!(host.cnm_error("check net web").starts_with("error: loopback (CHECK): "));
}
