//! The files in `conf-examples`, and the examples in the help texts.

use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use cnm_tests::UPLINK;
use serde_json::{Value, json};

use crate::command_line::output::COMMANDS;
use crate::test_host::TestHost;

mod demo;
mod overlay;
mod vm;

pub(crate) fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../conf-examples")
}

fn examples() -> Vec<PathBuf> {
    let mut files: Vec<PathBuf> = fs::read_dir(directory()).unwrap().map(|entry| entry.unwrap().path()).collect();
    files.retain(|file| file.extension().is_some_and(|extension| extension == "conflist"));
    files.sort();
    files
}

fn parse(file: &Path) -> Value {
    serde_json::from_slice(&fs::read(file).unwrap()).unwrap_or_else(|error| panic!("{}: {error}", file.display()))
}

#[test]
fn every_example_can_be_connected_and_disconnected() {
    let mut files = examples();
    // Examples that are tested elsewhere: the first two in the module `vm`, the next two in the module `overlay`, and
    // the last one with containerd.
    let others = [
        "dummy.conflist",
        "ipvlan.conflist",
        "overlay.conflist",
        "overlay-peers.conflist",
        "10-kubelet-overlay.conflist",
    ];
    files.retain(|file| !others.iter().any(|name| file.ends_with(name)));
    assert!(files.len() >= 11, "examples are missing: {files:?}");
    for file in files {
        connect_and_disconnect(&file);
    }
}

fn connect_and_disconnect(file: &Path) {
    let conf = parse(file);
    let (name, kind) = (conf["name"].as_str().unwrap(), conf["plugins"][0]["type"].as_str().unwrap());
    let host = TestHost::new();
    let file_name = file.file_name().unwrap().to_str().unwrap();
    host.write_file(&format!("/run/conf/{file_name}"), fs::read(file).unwrap());
    let _web = host.sandbox("web");
    // Creates the interface of the default route, which is the parent.
    let _outside = matches!(kind, "macvlan" | "ipvlan").then(|| host.outside());
    let before = links(&host);

    let sandbox = if kind == "host" { "/proc/self/ns/net" } else { "web" };
    let listed = host.cnm_json("ls");
    assert!(listed.as_array().unwrap().iter().any(|network| network["name"] == name), "{listed}");
    let ready = host.run_cnm(&format!("status {name}"));
    assert!(ready.status.success() && ready.error_text().is_empty(), "{name}: {}", ready.error_text());
    // Plugins get only the capabilities that the file declares.
    let asked = json!({
        "portMappings": [{ "hostPort": 8080, "containerPort": 80, "protocol": "tcp" }],
        "bandwidth": { "ingressRate": 10_000_000, "ingressBurst": 80_000, "egressRate": 10_000_000, "egressBurst": 80_000 },
    });
    let result = host.cnm_json(&format!("connect {name} {sandbox} --cap {asked}"));
    let subnets = conf["plugins"][0]["ipam"]["ranges"].as_array().map_or(0, Vec::len);
    match kind {
        "bridge" | "macvlan" | "ipvlan" | "ptp" | "dummy" => {
            assert_eq!(result["ips"].as_array().map_or(0, Vec::len), subnets, "{name}: {result}")
        }
        "none" | "host" => assert!(result["interfaces"].to_string().contains("\"lo\""), "{name}: {result}"),
        other => panic!("{name}: add a check for {other}"),
    }
    host.cnm(&format!("check {name} {sandbox}"));
    host.cnm(&format!("disconnect {name} {sandbox}"));
    assert_eq!(host.saved_results(), [""; 0], "{name}");
    let rules = host.run("nft list ruleset");
    assert!(!rules.contains("net: "), "{name}: {rules}");
    host.cnm(&format!("prune {name}"));
    assert_eq!(links(&host), before, "{name}");
}

#[test]
fn the_general_examples_and_the_built_in_bridge_open_only_published_ports() {
    let files = ["bridge", "dual-stack", "limited", "names", "ptp", "overlay", "overlay-peers", "overlay-evpn/overlay"];
    for file in files.map(Some).into_iter().chain([None]) {
        let host = TestHost::new();
        let outside = host.outside();
        host.run("ip address add 192.0.2.1/24 dev eth0");
        let mut name = "bridge".to_owned();
        if let Some(file) = file {
            let conf = parse(&directory().join(format!("{file}.conflist")));
            host.write_file("/run/conf/example.conflist", conf.to_string());
            name = conf["name"].as_str().unwrap().to_owned();
        }
        let web = host.sandbox("web");
        let _server = web.echo_on(80);

        let result = host.cnm_json(&format!("connect {name} web -p 8080:80"));
        assert!(outside.query_tcp(("198.51.100.1", 8080)).is_some(), "{file:?}");
        for ip in result["ips"].as_array().unwrap() {
            let address: IpAddr = ip["address"].as_str().unwrap().split('/').next().unwrap().parse().unwrap();
            outside.run(&format!("ip route add {address} via {}", UPLINK[usize::from(address.is_ipv6())]));
            // `ptp` has no gateway modes.
            assert_eq!(outside.query_tcp((address, 80)).is_some(), file == Some("ptp"), "{file:?}");
        }
        host.cnm(&format!("disconnect {name} web"));
    }
}

#[test]
fn the_built_in_bridge_needs_portmap_only_for_a_port() {
    let host = TestHost::new().with_variable("CNI_PATH", "/run/few");
    host.run("mkdir /run/few");
    for plugin in ["bridge", "host-local", "firewall", "host", "none"] {
        host.run(&format!("cp {} /run/few", host.plugins().program(plugin).display()));
    }
    let web = host.sandbox("web");

    host.assert_refuses("connect bridge web -p 8080:80", "`portmap` is missing");
    host.cnm("connect bridge web");
    web.assert_reaches("10.90.0.1");
    for line in ["check bridge web", "status", "status bridge", "repair", "disconnect bridge web", "prune"] {
        host.cnm(line);
    }
}

/// CRI-O calls GC for every file, and Multus passes a result of the highest offered version on to containerd 1.6.
#[test]
fn the_examples_are_safe_beside_cri_o_and_multus() {
    for file in examples() {
        let conf = parse(&file);
        let name = file.file_name().unwrap().to_str().unwrap();
        if conf["plugins"][0].get("ipam").is_some() {
            assert_eq!(conf["disableGC"], true, "{name}");
        }
        if name.contains("kubelet") {
            assert_eq!((&conf["cniVersion"], conf.get("cniVersions")), (&json!("1.0.0"), None), "{name}");
        }
    }
}

fn links(host: &TestHost) -> Vec<String> {
    host.links().into_iter().map(|link| link.name.clone()).collect()
}

/// Runs the examples in a shell. 4711 is replaced by a process with its own network namespace.
#[test]
fn the_examples_in_the_help_texts_work() {
    let host = TestHost::new();
    for file in examples() {
        let name = file.file_name().unwrap().to_str().unwrap();
        host.write_file(&format!("/run/conf/{name}"), fs::read(&file).unwrap());
    }
    let mut script = format!(
        "export NETCONFPATH=/run/conf CNI_PATH={}\n\
         cnm() {{ {} \"$@\"; }}\n\
         unshare --net sleep 60 &\n\
         trap \"kill $!; wait\" EXIT\n\
         while test /proc/$!/ns/net -ef /proc/$$/ns/net; do sleep 0.01; done\n\
         set -x\n",
        host.plugins().directory(),
        crate::test_host::cnm_program()
    );
    let mut count = 0;
    for command in COMMANDS {
        let text = host.cnm(&format!("{command} --help"));
        let examples = text.lines().skip_while(|line| !line.starts_with("Examples:")).skip(1);
        for line in examples {
            count += 1;
            script.push_str(&format!("{} || exit\n", line.replace("4711", "$!")));
        }
    }
    assert!(count >= 4, "{count} examples");
    host.write_file("/run/examples", script);
    host.run("sh /run/examples");
}

#[test]
fn no_example_causes_a_warning_about_unknown_keys() {
    let host = TestHost::new();
    for file in examples().into_iter().chain([directory().join("overlay-evpn/overlay.conflist")]) {
        host.write_file("/run/conf/example.conflist", fs::read(&file).unwrap());
        let conf = parse(&file);
        // STATUS of some examples fails, because they need other hosts. The warnings are printed before.
        let text = host.run_cnm(&format!("status {}", conf["name"].as_str().unwrap())).error_text();
        assert!(!text.contains("unknown key"), "{}: {text}", file.display());
    }
}

#[test]
fn every_example_is_listed_and_its_keys_are_in_the_reference() {
    let list = fs::read_to_string(directory().join("README.md")).unwrap();
    let page =
        |name: &str| fs::read_to_string(directory().join(format!("../docs/reference/plugins/{name}.md"))).unwrap();
    for file in examples() {
        let name = file.file_name().unwrap().to_str().unwrap().to_owned();
        assert!(list.contains(&format!("{name})")), "{name} is not in the table");

        for plugin in parse(&file)["plugins"].as_array().unwrap() {
            let kind = plugin["type"].as_str().unwrap();
            let mut text = page("README") + &page(kind);
            if kind == "vxlan-overlay" {
                text += &page("bridge");
            }
            for key in plugin.as_object().unwrap().keys() {
                assert!(text.contains(&format!("`{key}`")), "{name}: the key {key} is not explained");
            }
        }
    }
}

/// podman 4 calls a bridge network without `isGateway` internal, even if it has `isDefaultGateway`.
#[test]
fn an_example_with_a_gateway_bridge_has_is_gateway() {
    for file in examples() {
        let plugin = &parse(&file)["plugins"][0];
        if plugin["type"] == "bridge" && plugin["isDefaultGateway"] == true {
            assert_eq!(plugin["isGateway"], true, "{}", file.display());
        }
    }
}
