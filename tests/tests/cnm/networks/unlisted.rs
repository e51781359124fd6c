//! Networks that cnm cannot use: other programs' networks, and networks whose file is invalid or unreadable.

use serde_json::json;

use crate::test_host::TestHost;

/// The file of the network `web`.
const FILE: &str = "/run/conf/web.conflist";
/// The arguments of `cnm create` that take the name, the subnet or the bridge of the network `web`.
const CONFLICTS: [&str; 3] = ["web", "--subnet 10.7.0.0/25 db", "-o bridge=br7 db"];
/// The part of the message for a failed read that is the same with glibc and musl.
const EIO: &str = "(os error 5)";

fn web_network() -> String {
    let bridge = json!({"type": "bridge", "bridge": "br7", "ipam": {"type": "host-local", "subnet": "10.7.0.0/24"}});
    json!({"cniVersion": "1.0.0", "name": "web", "plugins": [bridge]}).to_string()
}

#[test]
fn the_name_subnet_and_bridge_of_nerdctls_network_or_of_an_invalid_file_are_not_free() {
    for (file, text) in [("/run/conf/default/nerdctl-web.conflist", web_network()), (FILE, web_network() + ",")] {
        let host = TestHost::new();
        host.write_file(file, text);

        for (arguments, error) in CONFLICTS.into_iter().zip(["exists already", "overlaps", "the bridge br7 already"]) {
            host.assert_refuses(&format!("create {arguments}"), error);
        }
        host.assert_refuses("create --ignore web", &format!("network web exists already, in {file}"));
        host.cnm("create db");
        host.cnm("create --subnet 10.90.0.0/24 bridge");
    }
}

#[test]
fn the_name_of_another_programs_network_is_not_free_while_it_has_containers() {
    let host = TestHost::new();
    let _one = host.sandbox("one");
    host.write_file(FILE, web_network());
    host.cnm("connect web one");
    host.run(&format!("mv {FILE} /run/elsewhere"));

    host.assert_refuses("create web", "network web exists already: containers use it");
    host.cnm("disconnect web one");
    host.cnm("create web");

    // The deleted file of cnm's own network can be restored.
    host.cnm("connect web one");
    host.run("rm /run/conf/zz-web.conflist");
    host.cnm("create --subnet 10.8.0.0/24 web");
}

#[test]
fn a_failed_read_makes_no_name_subnet_or_bridge_look_free() {
    for (file, unreadable) in [
        (FILE, FILE),
        ("/run/conf/default/web.conflist", "/run/conf/default/web.conflist"),
        ("/run/conf/default/web.conflist", "/run/conf/default"),
    ] {
        let host = TestHost::new();
        host.write_file(file, web_network());

        for fault in ["?open,openat:error=EIO", "?open,openat:error=EACCES", "?open,openat:error=EIO:when=1"] {
            for arguments in CONFLICTS {
                let created = host.run_cnm_with_fault(unreadable, fault, &format!("create {arguments}"));
                assert!(!created.status.success(), "{unreadable}, {fault}: {arguments}");
            }
        }
        let error = host.run_cnm_with_fault(unreadable, "?open,openat:error=EIO", "create db").error_text();
        assert!(error.contains(&format!("{unreadable}: ")) && error.contains(EIO), "{error}");
        let _ = host.run_cnm_with_fault("/run/calls", "?open,openat:error=EIO", "create db").expect_success();
    }
}

#[test]
fn a_path_that_leads_to_no_file_does_not_prevent_a_new_network() {
    let host = TestHost::new();
    host.write_file(FILE, web_network());
    host.run("ln -s loop.conflist /run/conf/loop.conflist");
    host.run(&format!("ln -s {FILE}/old /run/conf/old"));

    host.cnm("create db");
}

#[test]
fn root_creates_no_network_without_the_defaults_that_it_may_not_read() {
    let host = TestHost::new();
    host.write_file("/etc/cni/cnm.toml", "default-network-opts.bridge.icc = false\n");

    let error = host.run_cnm_with_fault("/etc/cni/cnm.toml", "?open,openat:error=EACCES", "create web").error_text();

    assert!(error.contains("error: cannot read /etc/cni/cnm.toml"), "{error}");
}

#[test]
fn forced_removal_fails_for_a_network_that_exists_and_stays() {
    let host = TestHost::new();
    let _one = host.sandbox("one");
    host.write_file(FILE, web_network());
    host.cnm("connect web one");

    for fault in ["?open,openat:error=EIO", "%%stat:error=EIO"] {
        let removed = host.run_cnm_with_fault(FILE, fault, "rm --force web");
        assert!(!removed.status.success() && removed.error_text().contains(EIO), "{fault}");
    }

    host.write_file(FILE, web_network() + ",");
    host.assert_refuses("rm --force web", &format!("its file {FILE} cannot be used"));
    host.run(&format!("rm {FILE}"));
    host.assert_refuses("rm --force web", "containers still use this network");
    host.cnm("disconnect web one");
    assert_eq!(host.cnm("rm --force web"), "");

    host.write_file("/run/conf/default/nerdctl-web.conflist", web_network());
    host.assert_refuses("rm --force web", "/run/conf/default/nerdctl-web.conflist");
}
