//! The host on which calls fail, and what must hold afterwards.

use std::cell::RefCell;
use std::net::{IpAddr, Ipv4Addr};

use cnm_tests::{Fault, Finished, Sandbox, Snapshot, UPLINK, eventually, try_eventually};
use serde_json::Value;

use crate::repair::NEW_FIREWALL;
use crate::test_host::{TestHost, cnm_program};

pub(super) const SETTINGS: &str = "/etc/cni/cnm-firewall.json";
/// The file of the network whose published port is closed.
pub(super) const CLOSED_NETWORK: &str = "/run/conf/zz-closed.conflist";
/// Deletes the published ports of both containers.
const DELETE_PORTS: &str = "nft flush map inet cnm ports4";

const RESOLVER: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 11));
/// The entries of a snapshot that only record what has happened. cnm writes the last two if it cannot find out whether
/// they are needed.
const HISTORY_ENTRIES: [&str; 6] = [
    "file /run/repair.log",
    "file /run/cnm-repaired",
    "file /run/cnm-dns/resolver.",
    "file /run/firewalld",
    "file /var/lib/cni/repaired",
    "file /run/cnm-published-ports/open@",
];

/// Runs `cnm` after the words in `wrapper`.
pub(super) fn run_cnm(host: &TestHost, wrapper: &str, line: &str) -> Finished {
    let variables = format!("NETCONFPATH=/run/conf CNI_PATH={}", host.plugins().directory());
    host.start("sh", &["-c", &format!("{variables} exec {wrapper} {} {line}", cnm_program())]).finish()
}

/// Runs `cnm`, which must succeed, and returns a fault for each of its calls.
#[track_caller]
pub(super) fn record_cnm(host: &TestHost, line: &str) -> Vec<Fault> {
    let _ = run_cnm(host, &Fault::recorder(), line).expect_success();
    Fault::list(host)
}

/// A host with the networks `closed` and `open`. Each has a container with a DNS name and a published port.
pub(super) struct Site {
    /// The command by which another program damages the host.
    damage: &'static str,
    intact: RefCell<Snapshot>,
    /// The entries of `intact` that `damage` changes.
    damaged_keys: Vec<String>,
    containers: [Sandbox; 2],
    outside: Sandbox,
    pub(super) host: TestHost,
}

impl Site {
    /// Creates a site whose nftables and legacy iptables drop by default, and whose damage is [`DELETE_PORTS`].
    pub(super) fn new() -> Self {
        let host = TestHost::new();
        host.use_legacy_iptables();
        host.run("iptables -P FORWARD DROP");
        host.run(NEW_FIREWALL);
        // With this chain, cnm's rules in iptables-nft are the same with and without the watcher.
        host.run("iptables-nft -N CNI-ADMIN");
        let site = Self::on(host, DELETE_PORTS);

        let _servers = site.containers.each_ref().map(|container| container.echo_on(80));
        eventually("the open port answers", || site.outside.query_tcp((UPLINK[0], 8081)).ok_or_else(String::new));
        assert_eq!(site.outside.query_tcp((UPLINK[0], 8080)), None, "the closed port answers");
        site
    }

    /// Creates the networks and containers on `host`.
    ///
    /// The host's settings keep ports closed. The container `one` was connected while its network overrode them, so
    /// its port opens if cnm falls back on the saved configuration, or on the default settings.
    pub(super) fn on(host: TestHost, damage: &'static str) -> Self {
        let outside = host.outside();
        host.write_file(SETTINGS, r#"{"acceptPublishedPorts": false, "allowedTables": ["inet filter"]}"#);
        let containers = [("closed", "one", 0), ("open", "two", 1)].map(|(network, name, number)| {
            host.cnm(&format!("network create --subnet 10.8{number}.0.0/24 -o acceptPublishedPorts=true {network}"));
            let container = host.sandbox(name);
            host.cnm(&format!("connect {network} {name} -p 808{number}:80"));
            container
        });
        override_settings(&host, None);
        host.cnm("upgrade");

        host.run(damage);
        let damaged = snapshot(&host);
        host.cnm("repair");
        let intact = snapshot(&host);
        let mut damaged_keys = Vec::from_iter(intact.entries().keys().chain(damaged.entries().keys()).cloned());
        damaged_keys.retain(|key| intact.entries().get(key) != damaged.entries().get(key));
        assert!(!damaged_keys.is_empty(), "`{damage}` changes nothing");
        Self { damage, intact: RefCell::new(intact), damaged_keys, containers, outside, host }
    }

    pub(super) fn damage(&self) {
        self.host.run(self.damage);
    }

    /// Damages the host, and returns a fault for each call of the command that repairs it.
    pub(super) fn record(&self, line: &str) -> Vec<Fault> {
        self.damage();
        record_cnm(&self.host, line)
    }

    /// For each fault, damages the host and runs the command `line` with the fault. The command must leave the rest of
    /// the host alone, and must not hide that the damage remains. The next `cnm repair` must restore the host.
    ///
    /// `wrong_claim` is what the command would print if it overlooked the damage.
    #[track_caller]
    pub(super) fn assert_command_survives(&self, line: &str, wrong_claim: &str, faults: &[Fault]) {
        Fault::assert_all(&self.host, faults, |fault| {
            self.damage();
            let run = run_cnm(&self.host, &fault.injector(&self.host), line);
            let output = run.text() + &run.error_text();
            let state = snapshot(&self.host);

            let mut problems = Vec::from_iter(self.compare_undamaged(&state).err());
            problems.extend(self.check_names().err());
            if output.contains(wrong_claim) {
                problems.push(format!("it says {wrong_claim:?}"));
            }
            let is_repaired = self.intact.borrow().compare(&state).is_ok();
            if !is_repaired && run.status.success() && run.stderr.is_empty() {
                problems.push("the damage remains, but there is no error or warning".into());
            }
            if !is_repaired || !problems.is_empty() {
                problems.extend(self.repair().err());
            }
            if problems.is_empty() { Ok(()) } else { Err(format!("{}\nthe output: {output}", problems.join("\n"))) }
        });
    }

    /// Checks that nothing has opened or disappeared, except for the damage itself.
    pub(super) fn check_undamaged_parts(&self) -> Result<(), String> {
        self.compare_undamaged(&snapshot(&self.host))
    }

    fn compare_undamaged(&self, state: &Snapshot) -> Result<(), String> {
        let keys = Vec::from_iter(self.damaged_keys.iter().map(String::as_str));
        let expected = self.intact.borrow().clone().without(&keys);
        expected.compare(&state.clone().without(&keys)).map_err(|changes| format!("the host has changed: {changes}"))
    }

    /// Checks that the host is in its first state, and that the containers' names resolve.
    pub(super) fn check_intact(&self) -> Result<(), String> {
        self.intact.borrow().compare(&snapshot(&self.host))?;
        self.check_names()
    }

    /// Runs `cnm repair`, which must restore the host. If it does not, the present state counts as intact from here on,
    /// so that other faults are not blamed for the difference.
    pub(super) fn repair(&self) -> Result<(), String> {
        let run = self.host.run_cnm("repair");
        let result = if run.status.success() { self.check_intact() } else { Err(run.error_text()) };
        if result.is_err() {
            self.intact.replace(snapshot(&self.host));
        }
        result.map_err(|problem| format!("the next repair does not restore the host: {problem}"))
    }

    pub(super) fn check_names(&self) -> Result<(), String> {
        for (container, address) in self.containers.iter().zip([[10, 80, 0, 2], [10, 81, 0, 2]]) {
            let response = container.resolve(RESOLVER, container.name());
            if response != Ok(vec![IpAddr::from(Ipv4Addr::from(address))]) {
                return Err(format!("the name {} resolves to {response:?}", container.name()));
            }
        }
        Ok(())
    }

    /// Waits until the host forwards both published ports.
    pub(super) fn wait_for_ports(&self) -> Result<(), String> {
        try_eventually(|| {
            let ports = self.host.run("nft list map inet cnm ports4");
            if ports.contains("8080") && ports.contains("8081") { Ok(()) } else { Err(ports) }
        })
        .map_err(|ports| format!("the published ports do not come back: {ports}"))
    }

    /// Whether iptables accepts connections to the published port of the network `closed`.
    pub(super) fn accepts_closed_port(&self) -> bool {
        self.host.run("iptables -S").lines().any(|rule| rule.contains("10.80.0.0/24") && rule.contains("DNAT"))
    }
}

/// Sets `acceptPublishedPorts` in the file of the network `closed`.
pub(super) fn override_settings(host: &TestHost, accepts: Option<bool>) {
    let mut network: Value = serde_json::from_str(&host.read_file(CLOSED_NETWORK).unwrap()).unwrap();
    let plugins = network["plugins"].as_array_mut().unwrap();
    let firewall = plugins.iter_mut().find(|plugin| plugin["type"] == "firewall").unwrap().as_object_mut().unwrap();
    match accepts {
        Some(accepts) => firewall.insert("acceptPublishedPorts".into(), accepts.into()),
        None => firewall.remove("acceptPublishedPorts"),
    };
    host.write_file(CLOSED_NETWORK, network.to_string());
}

fn snapshot(host: &TestHost) -> Snapshot {
    host.snapshot_without_sandboxes().without(&HISTORY_ENTRIES)
}
