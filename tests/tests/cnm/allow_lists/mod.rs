//! `allowTo` and `allowFrom` on one host, with real packets.

mod all_pairs;
mod changes;
mod explanations;
mod flushes;
mod forgery;
mod names;
mod old_copies;
mod refusals;
mod released;
mod resets;
mod responses;
mod traffic;
mod two_networks;
mod unknown_layout;
mod update;

use std::ops::Deref;

use cnm_tests::Sandbox;
use cnm_tests::connectivity::allow_lists::{ALLOW_FROM, ALLOW_TO, Surroundings};
use serde_json::{Value, json};

use crate::test_host::TestHost;

/// The options of `network create` for each kind of local network.
const DRIVERS: [&str; 2] = ["-d bridge -o bridge=br-box", "-d ptp -o ipMasq=true"];
const FILE: &str = "/run/conf/zz-box.conflist";

/// A host with the network `box`, which has both lists, and the network `other`, which has none.
struct Site {
    around: Surroundings,
    host: TestHost,
}

impl Deref for Site {
    type Target = TestHost;

    fn deref(&self) -> &TestHost {
        &self.host
    }
}

impl Site {
    fn new() -> Self {
        Self::with_driver(DRIVERS[0])
    }

    fn with_driver(driver: &str) -> Self {
        let host = TestHost::new();
        let around = Surroundings::new(&host);
        let lists = format!("-o allowTo={ALLOW_TO} -o allowFrom={ALLOW_FROM}");
        host.cnm(&format!("create {driver} --subnet 10.94.0.0/24 --ipv6 --subnet fd00:94::/64 {lists} box"));
        host.cnm("create --subnet 10.95.0.0/24 other");
        Self { around, host }
    }

    #[track_caller]
    fn connect(&self, network: &str, name: &str, options: &str) -> Sandbox {
        let sandbox = self.sandbox(name);
        self.cnm(&format!("connect {network} {name} {options}"));
        sandbox
    }

    /// Connects the container `app` to `box`.
    #[track_caller]
    fn app(&self) -> Sandbox {
        self.connect("box", "app", "-p 8080:80")
    }

    /// Changes the configuration of one of the plugins of `box`.
    fn edit(&self, kind: &str, change: impl FnOnce(&mut Value)) {
        let mut network: Value = serde_json::from_str(&self.read_file(FILE).unwrap()).unwrap();
        change(network["plugins"].as_array_mut().unwrap().iter_mut().find(|plugin| plugin["type"] == kind).unwrap());
        self.write_file(FILE, network.to_string());
    }

    /// Writes a list into the file of `box`. Removes the key if `entries` is empty.
    fn set_list(&self, key: &str, entries: &str) {
        self.edit("firewall", |firewall| match entries {
            "" => drop(firewall.as_object_mut().unwrap().remove(key)),
            _ => firewall[key] = json!(Vec::from_iter(entries.split(','))),
        });
    }

    #[track_caller]
    fn apply_list(&self, key: &str, entries: &str) {
        self.set_list(key, entries);
        self.cnm("repair");
    }

    /// Checks that a command fails, and prints `cause` to one of its outputs.
    #[track_caller]
    fn assert_reports(&self, line: &str, cause: &str) {
        let output = self.run_cnm(line);
        let text = Vec::from_iter((output.text() + &output.error_text()).split_whitespace()).join(" ");
        assert!(!output.status.success() && text.contains(cause), "{text}");
    }

    /// Checks that no network's lists are left.
    #[track_caller]
    fn assert_no_lists(&self) {
        let rules = self.run("nft list ruleset");
        assert!(!rules.contains(" allow-") && !rules.contains(" allow_"), "{rules}");
        assert_eq!(self.list_directory("/run/cnm-allow-lists"), [""; 0]);
    }
}
