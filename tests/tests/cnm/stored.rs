//! Opens the files that each release has stored, as a host does after an upgrade and a reboot.
//!
//! `tests/stored/write` has written each tree in `tests/stored` with a release's binaries. `values.json` has what that
//! release has said about the host.

use std::path::{Path, PathBuf};
use std::time::SystemTime;
use std::{fs, thread};

use cnm_tests::{Host, Sandbox, eventually};
use regex_lite::{Captures, Regex};
use serde_json::{Value, json};

/// A time shortly after the trees were written.
const WRITTEN: u64 = 1_799_510_000;
const AGENT_DIRECTORY: &str = "/var/lib/cni/overlay-agent";

/// A host that has booted with a release's files.
struct Site {
    host: Host,
    tree: PathBuf,
    values: Value,
}

impl Site {
    fn boot(tree: PathBuf) -> Self {
        let values = serde_json::from_slice(&fs::read(tree.join("values.json")).unwrap()).unwrap();
        let site = Self { host: Host::new(), tree, values };
        site.host.run("mount -t tmpfs none /var/lib");
        let files = site.tree.join("host").display().to_string();
        site.host.run(&format!("cp -r {files}/etc/. /etc"));
        site.host.run(&format!("cp -r {files}/var/lib/. /var/lib"));
        site.host.run("chmod 600 /etc/overlay-agent.toml");
        site.make_times_recent();
        site.host.run("find /var/lib -exec touch --date 2020-01-01 {} +");

        // With its old address, the host would select its old host subnets even without a file.
        site.host.run("ip link add eth0 up type bridge");
        site.host.run("ip addr add 192.168.7.20/24 dev eth0");
        site.host.run("ip route add default via 192.168.7.1");
        site.load_ruleset();
        site
    }

    fn load_ruleset(&self) {
        let mut ruleset = self.host.read_file("/etc/nftables.conf").unwrap();
        // In a user namespace, the kernel refuses rules that rewrite a header.
        if !fs::read_to_string("/proc/self/uid_map").unwrap().contains(&u32::MAX.to_string()) {
            let rewriting_rule = Regex::new(r"(?m)^.* (ttl|hoplimit|sport|dport) set .*$").unwrap();
            ruleset = rewriting_rule.replace_all(&ruleset, "").into_owned();
        }
        self.host.write_file("/etc/nftables.conf", ruleset);
        self.host.run("nft -f /etc/nftables.conf");
    }

    /// Moves the Unix times in the agent's files to the present, because hosts and claims expire after 30 days.
    fn make_times_recent(&self) {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs();
        let time = Regex::new(r":(1[78]\d{8})\b").unwrap();
        for name in self.host.list_directory(AGENT_DIRECTORY) {
            let path = format!("{AGENT_DIRECTORY}/{name}");
            let text = self.host.read_file(&path).unwrap();
            let shift = |found: &Captures<'_>| format!(":{}", found[1].parse::<u64>().unwrap() + now - WRITTEN);
            self.host.write_file(&path, &*time.replace_all(&text, shift));
        }
    }

    fn has(&self, path: &str) -> bool {
        self.tree.join("host").join(path).exists()
    }

    fn read(&self, path: &str) -> Value {
        serde_json::from_slice(&fs::read(self.tree.join("host").join(path)).unwrap()).unwrap()
    }

    #[track_caller]
    fn cnm(&self, line: &str) -> String {
        let plugins = self.host.plugins();
        self.host.run(&format!("env CNI_PATH={} {} {line}", plugins.directory(), plugins.program("cnm").display()))
    }

    #[track_caller]
    fn cnm_json(&self, line: &str) -> Value {
        serde_json::from_str(&self.cnm(line)).unwrap()
    }

    /// Connects a container with a new id, and returns its IPv4 address.
    fn connect(&self, network: &str, name: &str) -> (Sandbox, String) {
        let sandbox = self.host.sandbox(name);
        self.cnm(&format!("connect {network} {name} --id new-{name} --args IgnoreUnknown=1;K8S_POD_NAME={name}"));
        let address = sandbox.addresses("eth0").into_iter().map(|one| one.address.addr()).find(|ip| ip.is_ipv4());
        (sandbox, address.unwrap().to_string())
    }

    fn assert_networks(&self) {
        for (name, expected) in self.values["networks"].as_object().unwrap() {
            let network = &self.cnm_json(&format!("network inspect {name}"))[0];
            let subnets = network["IPAM"]["Config"].as_array().unwrap().iter().map(|range| &range["Subnet"]);
            assert_eq!(json!(Vec::from_iter(subnets)), expected["Subnets"], "{name}");
            for key in ["Id", "Internal", "Labels", "Options"] {
                assert_eq!(network[key], expected[key], "{key} of {name}");
            }
        }
    }

    fn assert_cluster(&self) {
        let status = self.cnm_json("overlay --json");
        assert!(!status["problems"].to_string().contains("damaged"), "{status}");
        if !self.has("var/lib/cni/overlay-agent") {
            return;
        }

        let id = self.host.read_file(&format!("{AGENT_DIRECTORY}/id")).unwrap();
        assert_eq!(id.trim(), self.read("var/lib/cni/overlay-agent/id").to_string());
        let own_subnets = status["subnets"].as_array().unwrap();
        assert!(own_subnets.starts_with(&[json!("10.94.10.0/24"), json!("10.95.10.0/24")]), "{status}");
        eventually("the other host is listed with its subnet", || {
            let hosts = self.cnm_json("overlay --json")["hosts"].clone();
            let two = hosts.as_array().unwrap().iter().find(|host| host["name"] == "two");
            if two.is_some_and(|two| two["subnets"] == json!(["10.92.11.0/24"])) {
                Ok(())
            } else {
                Err(hosts.to_string())
            }
        });
        assert!(!self.cnm("network ls").contains("gone"));
    }

    fn assert_addresses(&self) {
        let remembers_holders = self.has("var/lib/cni/.web.ips") || self.has("var/lib/cni/networks/.web.ips");
        // This container comes first, and must not take a remembered address.
        let _newcomer = self.connect("web", "newcomer");
        for (name, expected) in self.values["addresses"].as_object().unwrap() {
            let (_sandbox, address) = self.connect(name, name);
            let expected = expected.as_str().unwrap();
            if remembers_holders {
                assert_eq!(address, expected);
            } else if self.has("var/lib/cni/overlay-agent") || !["shop", "secret"].contains(&name.as_str()) {
                let subnet = |address: &str| address.rsplit_once('.').unwrap().0.to_owned();
                assert_eq!(subnet(&address), subnet(expected));
            }
            self.cnm(&format!("check {name} {name}"));
            self.cnm(&format!("disconnect {name} {name}"));
        }

        let rules = self.host.run("nft list table inet cnm");
        assert!(rules.contains("ip saddr 192.0.2.66 drop") && !rules.contains("8080"), "{rules}");
        self.cnm("disconnect web newcomer");
    }

    fn assert_settings(&self) {
        self.cnm("network create pooled2");
        let subnet = self.cnm_json("network inspect pooled2")[0]["IPAM"]["Config"][0]["Subnet"].clone();
        assert_eq!(
            subnet.as_str().unwrap().split_once('/').map(|(ip, length)| (&ip[..6], length)),
            Some(("10.80.", "25"))
        );

        self.host.run("iptables -P FORWARD DROP");
        let _server = self.host.sandbox("server");
        self.cnm("connect pooled2 server -p 8081:80");
        let accepts_ports = self.has("etc/cni/cnm-firewall.json");
        assert_eq!(self.host.run("iptables -S").contains("--ctstate DNAT"), accepts_ports);
        self.cnm("disconnect pooled2 server");
    }

    /// Uninstalls the files that `installed.json` lists.
    fn assert_installation(&self) {
        const MANIFEST: &str = "usr/local/share/cnm/installed.json";
        if !self.has(MANIFEST) {
            return;
        }
        let manifest = self.read(MANIFEST);
        self.host.write_file(&format!("/run/root/{MANIFEST}"), manifest.to_string());
        for file in manifest["files"].as_array().unwrap() {
            self.host.write_file(&format!("/run/root{}", file.as_str().unwrap()), "");
        }
        self.host.run("mkdir -p /run/root/etc/cni/net.d");

        self.cnm("uninstall --root /run/root");
        assert_eq!(self.host.run("find /run/root -type f"), "");
        self.host.run("test -d /run/root/etc/cni/net.d");
    }
}

fn assert_opens(tree: PathBuf) {
    let site = Site::boot(tree);
    let _agent = site.host.start(&site.host.plugins().program("overlay-agent").display().to_string(), &[]);
    eventually("the agent listens", || {
        site.host.try_run("test -S /run/overlay-agent.sock").status.success().then_some(()).ok_or_else(String::new)
    });

    site.assert_cluster();
    site.assert_networks();
    site.assert_addresses();
    site.assert_settings();
    site.assert_installation();
    site.host.kill_processes("overlay-agent");
}

mod smoke {
    use super::*;

    #[test]
    fn the_files_of_each_release_open_whole() {
        let entries = fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("stored")).unwrap();
        let trees = Vec::from_iter(entries.map(|entry| entry.unwrap().path()).filter(|path| path.is_dir()));
        assert!(trees.iter().any(|tree| tree.ends_with(cnm_tests::Plugins::LAST_RELEASE)));
        // Each agent waits three seconds for the other hosts.
        thread::scope(|scope| {
            for tree in trees {
                let name = tree.file_name().unwrap().display().to_string();
                thread::Builder::new().name(name).spawn_scoped(scope, || assert_opens(tree)).unwrap();
            }
        });
    }
}
