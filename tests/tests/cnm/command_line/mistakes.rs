//! The errors for common mistakes name the cause and the remedy.

use serde_json::json;

use crate::test_host::TestHost;

/// Checks that a command fails with `expected`, and does not advise to create a network or a sandbox.
#[track_caller]
fn assert_explains(host: &TestHost, line: &str, expected: &str) {
    let error = host.cnm_error(line);
    assert!(error.contains(expected) && !error.contains("create"), "cnm {line}: {error}");
}

#[test]
fn a_container_of_an_engine_gets_the_engines_command() {
    let host = TestHost::new();
    host.add_bridge_network("net");
    host.run("mount -t tmpfs tmpfs /var/lib");
    host.write_file("/var/lib/docker/containers/0123456789abcdef/config.v2.json", r#"{"Name": "/shop"}"#);
    let containers = json!([{"id": "fedcba9876543210", "names": ["mail"]}]);
    host.write_file("/var/lib/containers/storage/overlay-containers/containers.json", containers.to_string());

    for (engine, name) in [("docker", "shop"), ("docker", "012345"), ("podman", "mail"), ("podman", "fedcba")] {
        for command in ["connect net", "disconnect net", "connect engines-network"] {
            assert_explains(&host, &format!("{command} {name}"), &format!("`{engine} network {command} {name}`"));
        }
        for command in ["check net", "inspect --pretty", "rm", "sandbox rm"] {
            assert_explains(&host, &format!("{command} {name}"), &format!("{name} is a {engine} container"));
        }
        assert_explains(
            &host,
            &format!("trace {name} host"),
            &format!("`{engine} inspect --format '{{{{.State.Pid}}}}' {name}`"),
        );
    }
    for line in ["connect net unknown", "disconnect net unknown"] {
        host.assert_refuses(line, &format!("`docker network {line}` or `podman network {line}`"));
    }
    host.assert_refuses("check missing shop", "there is no network missing");

    let _same_name_as_container = host.sandbox("shop");
    assert!(!host.cnm_error("connect missing shop").contains("docker"));
}

#[test]
fn wrong_names_and_addresses_get_advice() {
    let host = TestHost::new();
    let _web = host.sandbox("web");
    host.assert_refuses("sandbox create web", "it exists already");
    host.assert_refuses("network create a/b", "use only a-z, A-Z, 0-9");
    assert!(host.run_cnm("network create -d cnm-overlay net").error_text().contains("use `-d overlay`"));
    assert!(!host.cnm_error("cluster token").contains("ERROR"));

    host.add_network("misspelt", "1.0.0", json!([{"type": "brige"}]));
    host.assert_refuses("connect misspelt web", "check the spelling of \"type\"");
    host.cnm("network create --subnet 10.5.0.0/24 net");
    host.assert_refuses("connect net web --ip 10.5.0.1", "choose another address in the subnet");

    for command in ["inspect --pretty", "status"] {
        assert_explains(&host, &format!("{command} web"), "web is a sandbox, but this argument must be a network");
    }
    assert_explains(&host, "trace host web:80", "connect it first: cnm connect NETWORK web");
    let warning = host.run_cnm(r#"connect net web --cap {"portmappings":[]}"#).error_text();
    assert!(warning.contains("did you mean portMappings?"), "{warning}");
}

#[test]
fn status_says_that_a_port_is_published_at_an_address_that_the_host_lacks() {
    let host = TestHost::new();
    let _outside = host.outside();
    let _web = host.sandbox("web");
    host.cnm("network create --subnet 10.5.0.0/24 net");
    host.cnm("connect net web -p 192.0.2.99:8100:80");

    let status = host.cnm("status");
    assert!(
        status.contains("192.0.2.99, which is not an address of this host") && !status.contains("cnm repair"),
        "{status}"
    );
}

#[test]
fn swapped_arguments_get_the_right_order() {
    let host = TestHost::new();
    let _web = host.sandbox("web");
    host.add_bridge_network("net");
    for command in ["connect", "disconnect", "check"] {
        for sandbox in ["web", "/run/netns/web", "unknown"] {
            assert_explains(&host, &format!("{command} {sandbox} net"), &format!("`cnm {command} net {sandbox}`"));
        }
    }

    let _same_name_as_network = host.sandbox("net");
    host.assert_refuses("connect missing net", "`cnm network create missing` creates it");
}

#[test]
fn an_invalid_network_file_is_named_as_the_cause() {
    let host = TestHost::new();
    let _web = host.sandbox("web");
    for (file, content, reason) in [
        ("/run/conf/10-shop.conflist", "\n", "the file is empty"),
        ("/run/conf/other.conflist", r#"{"name": "shop", "#, "unexpected end of JSON input"),
    ] {
        host.write_file(file, content);
        for line in ["connect shop web", "disconnect shop web", "check shop web", "inspect --pretty shop", "rm shop"] {
            assert_explains(&host, line, &format!("its file {file} cannot be used: {reason}"));
        }
        host.run(&format!("rm {file}"));
    }
}

#[test]
fn a_wrong_value_is_not_reported_as_a_failure_to_undo() {
    let host = TestHost::new();
    let _web = host.sandbox("web");
    let bridge = json!({"type": "bridge", "mtu": "large"});
    let misspelt_ipam = json!({"type": "bridge", "ipam": {"type": "hostlocal"}});
    for (plugin, key) in
        [(&bridge, "mtu"), (&misspelt_ipam, "hostlocal"), (&json!({"type": "macvlan", "mode": "wrong"}), "mode")]
    {
        host.add_network("net", "1.0.0", json!([plugin]));
        let error = host.cnm_error("connect net web");
        assert!(error.contains(key) && !error.contains("rollback"), "{error}");
    }

    host.add_fake_plugin("first");
    host.set_fake_error("first", "DEL", "stuck");
    host.add_network("net", "1.0.0", json!([{"type": "first"}, bridge]));
    host.assert_refuses("connect net web", "the rollback failed, too: first (DEL): stuck\n");
}
