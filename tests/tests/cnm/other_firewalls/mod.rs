//! cnm beside the firewalls of other programs.

mod fast_path;
mod many_networks;
mod permissions;
mod precedence;
mod released;
mod settings;

use cnm_tests::{EchoServer, Finished, OUTSIDE, Sandbox, UPLINK};
use serde_json::{Value, json};

use crate::repair::{NEW_FIREWALL, connect};
use crate::test_host::TestHost;

/// The file with the host's firewall settings.
const SETTINGS: &str = "/etc/cni/cnm-firewall.json";
/// The file of the network `web`.
const NETWORK: &str = "/run/conf/web.conflist";
/// A second address of the machine outside, which the rules ban.
const BANNED: &str = "198.51.100.66";

/// A firewall with a chain for forwarded packets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Firewall {
    Iptables,
    Legacy,
    Nftables,
}

fn run_script(host: &TestHost, script: &str) -> Finished {
    host.write_file("/run/script", script);
    host.try_run("sh -e /run/script")
}

/// A host with the network `web`, and a machine outside.
struct Site {
    firewall: Firewall,
    outside: Sandbox,
    host: TestHost,
}

impl Site {
    /// Creates a site with this firewall. `plugin` has keys for the plugin `firewall`.
    fn new(firewall: Firewall, mut plugin: Value) -> Self {
        let host = TestHost::new();
        if firewall == Firewall::Legacy {
            host.use_legacy_iptables();
        }
        let outside = host.outside();
        outside.run(&format!("ip addr add {BANNED}/24 dev eth0"));

        plugin["type"] = "firewall".into();
        let ipam = json!({"type": "host-local", "subnet": "10.80.0.0/24"});
        let bridge = json!({"type": "bridge", "isDefaultGateway": true, "ipMasq": true, "ipam": ipam});
        let portmap = json!({"type": "portmap", "capabilities": {"portMappings": true}});
        host.add_network("web", "1.0.0", json!([bridge, portmap, plugin]));
        Self { firewall, outside, host }
    }

    /// Returns a site for each combination of firewall and backend that leads to different rules.
    fn all() -> impl Iterator<Item = Self> {
        use Firewall::*;
        let all = [(Iptables, ""), (Iptables, "iptables"), (Legacy, ""), (Legacy, "iptables"), (Nftables, "")];
        all.into_iter().map(|(firewall, backend)| Self::new(firewall, json!({"backend": backend})))
    }

    /// Returns the sites on which ufw can run.
    fn with_iptables() -> impl Iterator<Item = Self> {
        Self::all().take(4)
    }

    fn run(&self, iptables: &str, nft: &str) {
        match self.firewall {
            Firewall::Nftables => self.host.run(&format!("nft {nft}")),
            Firewall::Iptables | Firewall::Legacy => self.host.run(&format!("iptables {iptables}")),
        };
    }

    /// Makes the chain drop by default, in a way that lets cnm open it: beside Docker, or in an allowed table.
    fn drop_by_policy(&self) {
        if self.firewall != Firewall::Nftables {
            let _ = self.host.try_run("iptables -N DOCKER-USER");
        } else if self.host.read_file(SETTINGS).is_none() {
            self.host.write_file(SETTINGS, r#"{"allowedTables": ["inet filter"]}"#);
        }
        self.drop_by_administrators_policy();
    }

    fn drop_by_administrators_policy(&self) {
        self.run("-P FORWARD DROP", NEW_FIREWALL.trim_start_matches("nft "));
    }

    /// Ends the chain with a rule that rejects every packet, so the tests need not wait.
    fn reject_by_default(&self) {
        self.drop_by_policy();
        self.run("-A FORWARD -j REJECT", "add rule inet filter forward reject");
    }

    /// Creates the chains of ufw with `default reject routed`. The table test of firewalls runs the real ufw.
    fn enable_ufw(&self) {
        for rule in [
            "-P FORWARD DROP",
            "-N ufw-before-forward",
            "-N ufw-reject-forward",
            "-A ufw-before-forward -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT",
            "-A ufw-reject-forward -j REJECT",
            "-A FORWARD -j ufw-before-forward",
            "-A FORWARD -j ufw-reject-forward",
            "-N ufw-user-forward",
            "-A ufw-before-forward -j ufw-user-forward",
        ] {
            self.run(rule, "");
        }
    }

    /// Does what `ufw route allow from` does for the first address outside and a container's port.
    fn allow_one_client(&self, port: u16) {
        self.run(&format!("-A ufw-user-forward -s {} -p tcp --dport {port} -j ACCEPT", OUTSIDE[0]), "");
    }

    /// Sets a key in the network's file. `plugin` is an index in the list.
    fn set_key(&self, plugin: usize, key: &str, value: impl Into<Value>) {
        let mut network: Value = serde_json::from_str(&self.host.read_file(NETWORK).unwrap()).unwrap();
        network["plugins"][plugin][key] = value.into();
        self.host.write_file(NETWORK, network.to_string());
    }

    fn set_for_network(&self, accepts: Option<bool>) {
        self.set_key(2, "acceptPublishedPorts", accepts);
    }

    fn set_for_host(&self, accepts: Option<bool>) {
        self.host.write_file(
            SETTINGS,
            json!({"acceptPublishedPorts": accepts, "allowedTables": ["inet filter"]}).to_string(),
        );
    }

    /// Checks what a client without a rule gets at port 8080, and that `cnm status` says the same.
    #[track_caller]
    fn assert_port_is(&self, expected: &str, when: &str) {
        let found = if self.is_open_to(BANNED) { "open" } else { "closed" };
        assert_eq!(found, expected, "{:?}, {when}:\n{}", self.firewall, self.rules());
        let status = self.host.cnm_json("status");
        assert_eq!(status["probes"]["ports"][0]["state"], expected, "{:?}, {when}: {status}", self.firewall);
        assert_eq!(status["droppingChains"][0][expected][0], "8080/tcp", "{:?}, {when}: {status}", self.firewall);
    }

    /// Appends a rule for the banned address. It rejects, so the tests need not wait.
    fn ban(&self) {
        self.run(
            &format!("-A FORWARD -s {BANNED} -j REJECT"),
            &format!("add rule inet filter forward ip saddr {BANNED} reject"),
        );
    }

    fn start(&self, name: &str, port: u16) -> (EchoServer, Sandbox) {
        let container = connect(&self.host, name, port);
        (container.echo_on(80), container)
    }

    fn is_open_to(&self, client: &str) -> bool {
        self.outside.run(&format!("ip route replace {}/32 dev eth0 src {client}", UPLINK[0]));
        self.outside.query_tcp((UPLINK[0], 8080)).is_some()
    }

    #[track_caller]
    fn assert_only_the_ban_holds(&self, when: &str) {
        let found = [OUTSIDE[0], BANNED].map(|client| self.is_open_to(client));
        assert_eq!(found, [true, false], "{:?}, {when}:\n{}", self.firewall, self.rules());
        self.host.cnm("check web one");
    }

    fn rules(&self) -> String {
        self.host.run("iptables-save") + &self.host.run("nft list ruleset")
    }
}
