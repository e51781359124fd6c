//! The output of `cnm`: tables, colours, JSON, help texts and errors.

use std::process::Stdio;

use serde_json::{Value, json};

use crate::test_host::TestHost;

#[test]
fn ls_prints_networks_and_their_endpoints() {
    let host = TestHost::new();
    let _web = host.sandbox("web");
    host.add_bridge_and_fake_network();
    host.add_network("bridge", "1.0.0", json!([{"type": "bridge"}]));
    let ranges = json!([[{"subnet": "10.1.0.0/16"}], [{"SUBNET": "fd00::/64"}]]);
    host.add_network("wide", "1.0.0", json!([{"type": "vxlan-overlay", "ipam": {"type": "x", "ranges": ranges}}]));
    host.write_file("/run/conf/broken.conflist", "{");
    host.cnm("connect net web");
    let output = host.run_cnm("ls");
    assert_eq!(
        output.text(),
        "NETWORK ID     NAME     DRIVER    SCOPE     SUBNET                   ENDPOINTS\n\
         17f29b073143   bridge   bridge    local     -                        0\n\
         4740ae6347b0   host     host      local     -                        0\n\
         a08a0fcbdeaf   net      bridge    local     10.90.0.0/24             1\n\
         140bedbf9c3f   none     null      local     -                        0\n\
         0abaa40b1043   wide     overlay   cluster   10.1.0.0/16, fd00::/64   0\n"
    );
    assert!(
        output.error_text().starts_with("warning: /run/conf/broken.conflist is ignored: unexpected end of JSON input")
    );
    let list = host.cnm_json("ls");
    assert_eq!((&list[0]["default"], &list[1]["default"]), (&json!(false), &json!(true)), "a file replaces `bridge`");
    assert_eq!((&list[2]["endpoints"], &list[4]["subnets"]), (&json!(1), &json!(["10.1.0.0/16", "fd00::/64"])));
}

#[test]
fn inspect_prints_plugins_and_endpoints() {
    let host = TestHost::new();
    let _web = host.sandbox("web");
    host.add_bridge_and_fake_network();
    host.cnm("connect net web");
    let text = host.cnm("inspect net --pretty");
    assert!(text.contains("  plugins      bridge → second\n"), "{text}");
    assert!(text.contains("web       eth0        10.90.0.2/24   connected   cnitool-82e215debf7df4651d36\n"), "{text}");
    let seen = &host.cnm_json("inspect net")[0];
    assert_eq!((&seen["Driver"], &seen["Plugins"][1]["type"]), (&json!("bridge"), &json!("second")));
    assert_eq!(seen["Endpoints"][0]["addresses"], json!(["10.90.0.2/24"]));
    // An empty list, as in Docker.
    let output = host.run_cnm("inspect nothing");
    assert_eq!((output.status.code(), output.text()), (Some(1), "[]\n".into()));
    let error = output.error_text();
    assert!(
        error.contains(
            "there is no network nothing in /run/conf\n  `cnm network ls` lists all networks; if you want a new one, \
             `cnm network create nothing` creates it"
        ),
        "{error}"
    );
}

#[test]
fn inspect_prints_the_keys_in_the_order_of_docker() {
    let host = TestHost::new();
    host.cnm("network create --subnet 10.7.0.0/24 --ip-range 10.7.0.128/25 --label a=b,c web");
    host.cnm("network create --subnet 10.8.0.0/24 --ip-range 10.8.0.20-10.8.0.99 db");
    let output = host.run_cnm("inspect missing web");
    assert_eq!(output.status.code(), Some(1));
    assert!(
        output.text().starts_with("[\n  {\n    \"Name\": \"web\",\n    \"Id\": \"4b5e57f6eb2f"),
        "{}",
        output.text()
    );
    assert!(output.error_text().starts_with("error: there is no network missing"), "{}", output.error_text());
    let ranges = "inspect --format {{range.IPAM.Config}}{{.IPRange}}{{end}} web db";
    assert_eq!(host.cnm(ranges), "10.7.0.128/25\n10.8.0.20-10.8.0.99\n");
    let list: Value = serde_json::from_str(&host.cnm("inspect --format json web db")).unwrap();
    assert_eq!(list[1]["Name"], "db");
    let labels = host.run_cnm_with(&["ls", "--filter", "name=web", "--format", "{{.Label \"a\"}}"], |_| {});
    assert_eq!(labels.text(), "b,c\n");
}

#[test]
fn shells_complete_the_names_of_networks_and_sandboxes() {
    let host = TestHost::new();
    let _one = host.sandbox("one");
    host.cnm("network create web");
    for (line, expected) in [
        ("network rm we", "web"),
        ("connect web o", "one"),
        ("network create --driver mac", "macvlan"),
        ("network create -o hostAc", "hostAccess"),
        ("network prun", "prune"),
    ] {
        let index = (line.split(' ').count()).to_string();
        let arguments: Vec<&str> = ["--", "cnm"].into_iter().chain(line.split(' ')).collect();
        let output = host.run_cnm_with(&arguments, |command| {
            command.envs([("CNM_COMPLETE", "bash"), ("_CLAP_COMPLETE_INDEX", &index)]);
        });
        assert_eq!(output.text(), expected, "{line}: {}", output.error_text());
    }
    for shell in ["bash", "zsh", "fish"] {
        assert!(host.cnm(&format!("completion {shell}")).contains("CNM_COMPLETE"), "{shell}");
    }
    assert!(host.cnm("completion zsh").ends_with("|| _clap_dynamic_completer_cnm \"$@\"\n"));
}

#[test]
fn connect_prints_interfaces_addresses_and_routes() {
    let host = TestHost::new();
    let _web = host.sandbox("web");
    host.add_bridge_network("net");
    let text = host.cnm("connect net web");
    assert!(text.starts_with("eth0 of web is connected to net (bridge)\n  interface    br-net "), "{text}");
    for line in [
        "  address      10.90.0.2/24  on eth0\n",
        "  gateway      10.90.0.1\n",
        "  route        0.0.0.0/0  via 10.90.0.1\n",
        "  in the sandbox\n",
    ] {
        assert!(text.contains(line), "{line} is not in {text}");
    }
}

#[test]
fn sandboxes_are_the_namespaces_of_ip_netns() {
    let host = TestHost::new();
    assert_eq!(host.cnm_json("sandbox create web"), json!({"name": "web", "path": "/run/netns/web"}));
    host.run("ip netns exec web ip link show lo");
    host.run("ip netns add db");
    host.add_fake_network("1.0.0");
    host.cnm("connect net db");
    host.write_file("/run/netns/leftover", "");
    assert_eq!(
        host.cnm("sandbox ls"),
        "NAME       STATE       NETWORKS\n\
         db         exists      net (eth0)\n\
         leftover   unmounted   -\n\
         web        exists      -\n"
    );
    assert!(host.cnm_error("sandbox create web").contains("remove it with `cnm sandbox rm web`"));
    let error = host.cnm_error("sandbox rm db");
    assert!(
        error.contains("sandbox db is still connected: net (eth0)\n  disconnect it with `cnm disconnect net db"),
        "{error}"
    );
    host.run("ip netns delete web");
    host.cnm("sandbox rm db --force");
    host.cnm("sandbox rm leftover");
    assert!(host.cnm_error("sandbox rm db").contains("there is no sandbox db"));
    assert_eq!(host.list_directory("/run/netns"), [""; 0]);
    assert!(host.cnm("prune net").starts_with("net: 1 disconnected, 0 kept"));
    for name in ["../x", ".", "a/b"] {
        host.cnm_error(&format!("sandbox create {name}"));
    }
}

#[test]
fn colours_are_used_only_on_terminals() {
    let host = TestHost::new();
    host.add_fake_network("1.0.0");
    // `script` runs a command with a terminal.
    let line = format!("#!/bin/sh\nexec {} network ls\n", crate::test_host::cnm_program());
    host.write_file("/run/ls", line);
    host.run("chmod +x /run/ls");
    let on_terminal =
        |variables: &str| host.run(&format!("env NETCONFPATH=/run/conf {variables} script -qec /run/ls /dev/null"));
    assert!(on_terminal("TERM=xterm").contains("\u{1b}[1mNAME\u{1b}[0m"));
    for plain in ["TERM=dumb", "TERM=xterm NO_COLOR=1"] {
        let text = on_terminal(plain);
        assert!(text.contains("NAME") && !text.contains('\u{1b}'), "{plain}: {text:?}");
    }
    assert!(!host.cnm("ls").contains('\u{1b}'));
}

#[test]
fn a_wrong_command_line_exits_with_2_and_names_the_help_text() {
    let host = TestHost::new();
    for line in ["", "connect net", "network", "sandbox", "status net --force"] {
        let output = host.run_cnm(line);
        assert_eq!((output.status.code(), output.text().as_str()), (Some(2), ""), "{line}");
        assert!(output.error_text().contains("Usage: cnm"), "{line}: {}", output.error_text());
    }
}

/// The commands that have a help text.
pub(crate) const COMMANDS: [&str; 19] = [
    "",
    "network",
    "network create",
    "network rm",
    "network exists",
    "overlay",
    "connect",
    "disconnect",
    "check",
    "prune",
    "status",
    "ls",
    "inspect",
    "install",
    "uninstall",
    "sandbox",
    "sandbox create",
    "sandbox rm",
    "sandbox ls",
];

#[test]
fn every_command_has_help() {
    let host = TestHost::new();
    for command in COMMANDS {
        let text = host.cnm(&format!("{command} --help"));
        assert!(text.contains(&format!("Usage: {}", format!("cnm {command}").trim())), "{command}: {text}");
        assert!(text.lines().all(|line| line.chars().count() <= 100), "{command}");
    }
    assert!(host.cnm("--version").starts_with("cnm "));
}

/// The default directories are where `make install`, podman, nerdctl and Debian put plugins.
#[test]
fn without_cni_path_plugins_are_found_in_the_usual_directories() {
    let usual = "/opt/cni/bin /usr/local/libexec/cni /usr/local/lib/cni /usr/libexec/cni /usr/lib/cni";
    let host = TestHost::new();
    host.add_network("net", "1.0.0", json!([{"type": "absent"}]));
    host.run(&format!("install -D {} /run/own/cnm", crate::test_host::cnm_program()));
    let directories = || {
        let error = host.try_run("env NETCONFPATH=/run/conf /run/own/cnm status net").error_text();
        let directories = error.split_once("in path [").and_then(|(_, rest)| rest.split_once(']'));
        directories.unwrap_or_else(|| panic!("{error}")).0.to_owned()
    };
    assert_eq!(directories(), usual);
    host.write_file("/run/own/host-local", "");
    assert_eq!(directories(), format!("/run/own {usual}"), "the directory of cnm comes first if it has plugins");
    let help = host.cnm("help");
    assert!(usual.split(' ').all(|directory| help.contains(directory)), "{help}");
}

#[test]
fn the_json_flag_prints_errors_as_json() {
    let host = TestHost::new();
    let output = host.run_cnm("connect nothing web --json");
    assert_eq!((output.status.code(), output.text().as_str()), (Some(1), ""));
    let error: Value = serde_json::from_str(&output.error_text()).unwrap();
    assert_eq!((&error["code"], &error["msg"]), (&json!(7), &json!("there is no network nothing in /run/conf")));
}

#[test]
fn a_closed_pipe_is_no_error() {
    let host = TestHost::new();
    // `help` is printed by clap, and `ls` by cnm.
    for command in ["help", "ls"] {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let output = host.run_cnm_with(&[command], |command| {
            command.stdout(Stdio::from(writer));
        });
        assert_eq!((output.status.code(), output.error_text().as_str()), (Some(0), ""), "{command}");
    }
}

#[test]
fn control_characters_in_errors_of_plugins_are_escaped() {
    let host = TestHost::new();
    let _web = host.sandbox("web");
    host.add_fake_network("1.0.0");
    let error =
        r#"{"cniVersion": "1.0.0", "code": 100, "msg": "link \u001b[2Jevil\u0007 is used", "details": "\u009bm"}"#;
    host.write_file("/run/plugins/first.fail-ADD", error);
    let error = host.cnm_error("connect net web");
    assert!(error.contains(r"link \u{1b}[2Jevil\u{7} is used") && error.contains(r"\u{9b}m"), "{error:?}");
}
