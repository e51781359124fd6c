//! CNI 1.1.0, plugins of this project, and input with which the reference plugins crash.

use cnm_tests::{Conf, Host};
use serde_json::json;

use crate::{VERSIONS, call, network};

const PLUGINS: [&str; 22] = [
    "bridge",
    "macvlan",
    "ipvlan",
    "dummy",
    "vlan",
    "tap",
    "host-device",
    "ptp",
    "vxlan-overlay",
    "host",
    "none",
    "loopback",
    "firewall",
    "portmap",
    "tuning",
    "bandwidth",
    "sbr",
    "vrf",
    "host-local",
    "host-local-ipam",
    "static",
    "dhcp",
];

/// Returns the name that a plugin prints: `host-local-ipam` is another name of `host-local`.
fn printed_name(kind: &str) -> &str {
    if kind == "host-local-ipam" { "host-local" } else { kind }
}

#[test]
fn a_whole_network_file_is_refused_with_a_command_that_selects_an_entry() {
    let host = Host::new();
    let one = host.sandbox("one");
    host.write_file("/run/file", include_str!("../../../conf-examples/bridge.conflist"));
    let run = |input: &str, command: &str, kind: &str| {
        let directory = host.plugins().directory();
        let variables = format!("CNI_CONTAINERID=one CNI_NETNS=/run/netns/one CNI_IFNAME=eth0 CNI_PATH={directory}");
        host.start("sh", &["-c", &format!("{input} | CNI_COMMAND={command} {variables} {directory}/{kind}")]).finish()
    };
    let before = host.snapshot();

    // These plugins miss no key: they have none, or their entries have none.
    let without_settings = ["none", "host", "loopback", "firewall", "portmap"];
    let mut error = json!(null);
    for kind in PLUGINS.iter().filter(|kind| !without_settings.contains(kind)) {
        for command in ["ADD", "CHECK", "DEL"] {
            let refused = run("cat /run/file", command, kind);
            error = serde_json::from_str(&refused.text()).unwrap();
            assert_eq!((refused.status.code(), &error["code"]), (Some(1), &json!(7)), "{kind} {command}");
            assert!(refused.text().contains("expects one entry"), "{kind} {command}: {error}");
        }
    }
    host.assert_unchanged(&before);

    let (_, remedy) = error["details"].as_str().unwrap().rsplit_once(": ").unwrap();
    let _ = run(&remedy.replace("FILE", "/run/file"), "ADD", "bridge").expect_success();
    one.assert_reaches("10.90.0.1");
}

#[test]
fn a_plugin_that_misses_no_key_takes_a_whole_network_file() {
    let host = Host::new();
    let one = host.sandbox("one");
    let portmap = json!({"type": "portmap", "cniVersion": "1.0.0", "capabilities": {"portMappings": true}});
    let bridge = Conf::bridge("web").subnet("10.1.2.0/24");
    let entry: serde_json::Value = serde_json::from_slice(&bridge.bytes()).unwrap();
    let file = json!({"cniVersion": "1.0.0", "name": "web", "plugins": [entry, portmap]});
    let run = |command: &str, kind: &str, file: &serde_json::Value| {
        host.call_plugin(kind, command).sandbox(&one).stdin(file.to_string()).run()
    };

    for kind in ["none", "loopback"] {
        one.run("ip link set lo down");
        run("ADD", kind, &file).succeeds();
        one.assert_reaches("127.0.0.1");
        run("DEL", kind, &file).succeeds_silently();
    }

    let mut chained = file.clone();
    chained["prevResult"] = host.add(&bridge, &one).succeeds();
    chained["runtimeConfig"] = json!({"portMappings": [{"hostPort": 8080, "containerPort": 80, "protocol": "tcp"}]});
    run("ADD", "portmap", &chained).succeeds();
    assert!(host.run("nft list ruleset").contains("8080"));
}

#[test]
fn all_plugins_support_all_versions() {
    let host = Host::new();
    for kind in PLUGINS {
        let outcome = host.call_plugin(kind, "VERSION").netns("dummy").ifname("dummy").env("CNI_PATH", "dummy").run();
        assert_eq!(outcome.succeeds(), json!({ "cniVersion": "1.1.0", "supportedVersions": VERSIONS }), "{kind}");
        assert_eq!(outcome.stdout.matches('\n').count(), 1, "{kind}");
        assert_eq!(outcome.stderr, "", "{kind}");
    }
}

#[test]
fn without_a_command_plugins_print_their_version() {
    let host = Host::new();
    for kind in PLUGINS {
        let outcome = host.call_plugin(kind, "").without_env("CNI_COMMAND").run();
        outcome.succeeds_silently();
        let line = outcome.stderr.lines().next().unwrap_or_default().to_owned();
        let version = line.strip_prefix(&format!("CNI {} plugin v", printed_name(kind))).unwrap_or_default();
        let (reference, ours) = version.split_once("+cnm").unwrap_or_default();
        for number in [reference, ours] {
            let parts: Vec<_> = number.split('.').map(str::parse::<u32>).collect();
            assert!(parts.len() == 3 && parts.iter().all(Result::is_ok), "{line}");
        }
    }
}

#[test]
fn every_plugin_has_a_help_text() {
    let host = Host::new();
    for kind in PLUGINS {
        let program = host.plugins().program(kind);
        let text = host.run(&format!("{} --help", program.display()));
        assert!(text.contains(printed_name(kind)) && text.lines().all(|line| line.len() <= 100), "{text}");
        assert_eq!(
            text.contains("\nKeys:\n"),
            !host.run(&format!("{} --keys", program.display())).is_empty(),
            "{text}"
        );
    }
}

#[test]
fn all_plugins_check_their_input_in_the_same_order() {
    let host = Host::new();
    for kind in PLUGINS {
        let bare = || host.call_plugin(kind, "ADD").without_env("CNI_PATH");
        bare().run().fails_with(4, &["required env variables [CNI_CONTAINERID,CNI_NETNS,CNI_IFNAME,CNI_PATH] missing"]);
        let named = || host.call_plugin(kind, "ADD").container("one").netns("/run/netns/one").ifname("eth0");
        named().stdin("{").run().fails_with(6, &["error unmarshall network config"]);
        named().stdin("{}").run().fails_with(7, &["missing network name"]);
        named().conf(&Conf::new(kind, "web").version("7.0.0")).run().fails_with(1, &["incompatible CNI versions"]);
        for verb in ["GC", "STATUS"] {
            let outcome = host.call_plugin(kind, verb).conf(&Conf::new(kind, "web")).run();
            outcome.fails_with(1, &[&format!("config version does not allow {verb}")]);
            host.call_plugin(kind, verb).without_env("CNI_PATH").run().fails_with(4, &["CNI_PATH"]);
        }
        named()
            .env("CNI_COMMAND", "NOPE")
            .conf(&Conf::new(kind, "web"))
            .run()
            .fails_with(4, &["unknown CNI_COMMAND: NOPE"]);
    }
}

#[test]
fn invalid_variables_are_reported_before_missing_ones() {
    let host = Host::new();
    for (key, value, text) in [
        ("CNI_CONTAINERID", "../one", "invalid characters in containerID"),
        ("CNI_IFNAME", "a/b", "interface name contains / or : or whitespace characters"),
    ] {
        call(&host, "ADD").env(key, value).without_env("CNI_PATH").run().fails_with(4, &[text]);
    }
}

#[test]
fn results_of_all_versions_have_the_attributes_of_routes() {
    let host = Host::new();
    let routes = json!([{ "dst": "192.0.2.0/24", "mtu": 1400, "priority": 7, "table": 100 }]);
    let old = network().ipam("routes", routes.clone());
    let (one, result) = host.attach(&old, "one");
    assert_eq!(result["routes"], routes);
    assert!(one.routes_of("100").iter().any(|route| route.to == "192.0.2.0/24" && route.json["metric"] == 7));
    let (_two, result) = host.attach(&network().ipam("routes", routes.clone()).version("1.1.0"), "two");
    assert_eq!(result["routes"], routes);
}

#[test]
fn a_huge_configuration_is_an_error_not_a_crash() {
    let host = Host::new();
    let before = host.snapshot();
    let huge = network().with("Documentation", "x".repeat(10 << 20));
    for verb in ["ADD", "DEL"] {
        let _ = call(&host, verb).conf(&huge).run().fails();
    }
    let deep =
        format!("{{\"cniVersion\":\"1.0.0\",\"name\":\"web\",\"x\":{}{}}}", "[".repeat(100_000), "]".repeat(100_000));
    let _ = call(&host, "ADD").stdin(deep).run().fails_with(6, &[]);
    host.assert_unchanged(&before);
}

#[test]
fn standard_output_without_a_reader_is_an_error_not_a_crash() {
    let host = Host::new();
    host.prepare_network(&network());
    let one = host.sandbox("one");
    let before = host.snapshot();
    for call in [
        host.call("ADD", &network(), &one).stdout_without_reader(),
        host.call("ADD", &network().with("mtu", -1), &one).stdout_without_reader(),
        host.call_plugin("bridge", "VERSION").stdout_without_reader(),
    ] {
        let outcome = call.run();
        assert!(outcome.status.code().is_some_and(|code| code != 0), "{}: {}", outcome.title, outcome.status);
        // A runtime calls DEL after a failed ADD.
        host.del(&network(), &one).succeeds_silently();
        host.assert_unchanged(&before);
    }
}

#[test]
fn errors_have_the_version_of_the_configuration_or_none() {
    let host = Host::new();
    for version in VERSIONS {
        let outcome = call(&host, "ADD").conf(&network().version(version).with("mtu", -1)).run();
        let error: serde_json::Value = serde_json::from_str(&outcome.stdout).expect("an error object");
        let printed = &error["cniVersion"];
        assert!(printed.is_null() || printed == version, "{printed}");
        assert!(error["code"].is_u64());
    }
}

#[test]
fn cnm_trace_prints_each_change_with_its_duration() {
    let host = Host::new();
    let one = host.sandbox("one");
    let outcome = host.call("ADD", &network().with("isDefaultGateway", true), &one).env("CNM_TRACE", "1").run();
    outcome.succeeds();
    let trace = &outcome.stderr;
    for change in ["create bridge ", "create veth ", "create address ", "create route ", "set the sysctl "] {
        assert!(trace.contains(change), "{change:?} is missing in:\n{trace}");
    }
    assert!(trace.lines().next().is_some_and(|line| line.contains(" ms  ")), "{trace}");
}

#[test]
fn a_relative_cni_path_works() {
    let host = Host::new();
    let one = host.sandbox("one");
    // The working directory of calls is `/`.
    let relative = host.plugins().directory().trim_start_matches('/').to_owned();
    host.call("ADD", &network(), &one).env("CNI_PATH", &format!("nonexistent:{relative}")).run().succeeds();
}

#[test]
fn another_ipam_plugin_is_executed_with_the_same_input() {
    let host = Host::new();
    let one = host.sandbox("one");
    host.write_file("/run/ipam/record", "#!/bin/sh\ncat > /run/ipam/input.$CNI_COMMAND\nenv | grep ^CNI_ | sort > /run/ipam/env.$CNI_COMMAND\necho 'a log message' >&2\necho '{\"cniVersion\":\"1.0.0\",\"ips\":[{\"address\":\"10.1.2.9/24\",\"gateway\":\"10.1.2.1\"}]}'\n");
    host.run("chmod +x /run/ipam/record");
    let conf = Conf::bridge("web").with("isGateway", true).with("ipam", json!({ "type": "record", "x": [1, 2] }));
    let outcome = host.call("ADD", &conf, &one).env("CNI_PATH", "/nonexistent:/run/ipam").run();
    assert_eq!(outcome.result().ip().to_string(), "10.1.2.9");
    assert!(outcome.stderr.contains("a log message"));
    assert_eq!(host.read_file("/run/ipam/input.ADD"), Some(conf.to_string()), "the input is not changed");
    let env = host.read_file("/run/ipam/env.ADD").unwrap_or_default();
    assert!(env.contains("CNI_CONTAINERID=one\n") && env.contains("CNI_NETNS=/run/netns/one\n"), "{env}");
    host.call("DEL", &conf, &one).env("CNI_PATH", "/run/ipam").run().succeeds_silently();
    assert_eq!(host.read_file("/run/ipam/input.DEL"), Some(conf.to_string()));
}

#[test]
fn errors_of_the_ipam_plugin_are_returned() {
    let host = Host::new();
    let one = host.sandbox("one");
    for (script, code, words) in [
        ("echo '{\"code\":117,\"msg\":\"no luck\",\"details\":\"today\"}'; exit 1", 117, &["no luck", "today"][..]),
        ("echo 'only words' >&2; exit 3", 0, &["netplugin failed", "only words"]),
        ("exit 3", 0, &["netplugin failed with no error message"]),
        ("echo rubbish", 999, &[]),
        ("echo '{\"cniVersion\":\"1.0.0\",\"ips\":[]}'", 999, &["IPAM plugin returned missing IP config"]),
    ] {
        host.write_file("/run/ipam/bad", format!("#!/bin/sh\n[ $CNI_COMMAND = DEL ] && exit 0\n{script}\n"));
        host.run("chmod +x /run/ipam/bad");
        let conf = Conf::bridge("web").with("ipam", json!({ "type": "bad" }));
        let failure = host.call("ADD", &conf, &one).env("CNI_PATH", "/run/ipam").run().fails();
        failure.assert_contains(words);
        assert!(failure.code == Some(code) || words.is_empty(), "{script}: {failure:?}");
        assert!(!one.has_link("eth0"), "{script}");
        assert_eq!(host.ports("br-web"), Vec::<String>::new(), "{script}");
    }
}

#[test]
fn the_ipam_plugin_inherits_no_file_descriptors() {
    let host = Host::new();
    let one = host.sandbox("one");
    host.write_file("/run/ipam/fds", "#!/bin/sh\nls -l /proc/self/fd > /run/ipam/open\necho '{\"cniVersion\":\"1.0.0\",\"ips\":[{\"address\":\"10.1.2.9/24\"}]}'\n");
    host.run("chmod +x /run/ipam/fds");
    let conf = Conf::bridge("web").with("ipam", json!({ "type": "fds" }));
    host.call("ADD", &conf, &one).env("CNI_PATH", "/run/ipam").run().succeeds();
    let open = host.read_file("/run/ipam/open").unwrap_or_default();
    assert!(!open.contains("socket:") && !open.contains("net:["), "{open}");
}
