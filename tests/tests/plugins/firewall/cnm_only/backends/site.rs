//! A host with containers, in the terms of the tables. Each container is connected by `bridge`, `portmap` and
//! `firewall`, in that order.

mod attachment;
mod traffic;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use cnm_tests::{AddResult, Conf, Host, OUTSIDE, Outcome, Plugins, Sandbox, UPLINK};

pub(super) use self::attachment::{Attachment, Backends, back, front};
use super::Setup;
use super::probes::Server;

/// The addresses that do not belong to containers: IPv4 and IPv6.
const ADDRESSES: [(&str, [&str; 2]); 6] = [
    ("host", UPLINK),
    ("host2", ["198.51.100.7", "2001:db8:51::7"]),
    ("outside", OUTSIDE),
    ("stranger", ["198.51.100.3", "2001:db8:51::3"]),
    ("front", ["10.1.2.1", "fd00:1:2::1"]),
    ("back", ["10.1.3.1", "fd00:1:3::1"]),
];

/// A check that [`Site::expect`] runs in place of its usual checks. It gets the expected traffic.
type Examination = Box<dyn Fn(&Site, &str)>;

pub(super) struct Site {
    pub(super) setup: Setup,
    /// The plugins that run ADD.
    pub(super) connecting_plugins: Plugins,
    pub(super) examination: Option<Examination>,
    /// The connected interfaces with their results, in the order of their ADDs.
    connected: Vec<(Attachment, AddResult)>,
    servers: RefCell<BTreeMap<SocketAddr, Server>>,
    /// The containers, and the machine `outside`.
    sandboxes: BTreeMap<&'static str, Sandbox>,
    pub(super) host: Host,
}

impl Site {
    pub(super) fn new(setup: Setup) -> Self {
        let host = Host::new();
        if setup.is_legacy {
            host.use_legacy_iptables();
        }
        // The host could not forward IPv6 packets while its link-local addresses are tentative.
        host.set_sysctl("net/ipv6/conf/default/accept_dad", "0");
        host.set_sysctl("net/bridge/bridge-nf-call-iptables", "0");
        host.set_sysctl("net/bridge/bridge-nf-call-ip6tables", "0");

        let outside = host.outside();
        // A deprecated address is not chosen as the source of masqueraded packets.
        host.ip_batch(&["addr add 198.51.100.7/24 dev eth0", "addr add 2001:db8:51::7/64 dev eth0 preferred_lft 0"]);
        outside.ip_batch(&[
            "addr add 198.51.100.3/24 dev eth0",
            "addr add 2001:db8:51::3/64 dev eth0 nodad",
            "route add 10.1.0.0/16 via 198.51.100.1",
            "route add fd00:1::/32 via 2001:db8:51::1",
        ]);
        let sandboxes = BTreeMap::from([("outside", outside)]);
        let connecting_plugins = host.plugins().clone();
        Self {
            setup,
            connecting_plugins,
            examination: None,
            connected: Vec::new(),
            servers: RefCell::default(),
            sandboxes,
            host,
        }
    }

    /// Returns the addresses of a name in the tables: IPv4 first, and then IPv6, if it has both.
    fn addresses(&self, name: &str) -> Vec<IpAddr> {
        if let Some((_, result)) = self.connected.iter().find(|(attachment, _)| attachment.name == name) {
            return result.addresses().iter().map(|address| address.addr()).collect();
        }
        fixed_addresses(name)
    }

    /// Returns the IPv4 (0) or IPv6 (1) address of a name in the tables.
    pub(super) fn address(&self, name: &str, family: usize) -> String {
        self.addresses(name)[family].to_string()
    }

    pub(super) fn interface_count(&self) -> usize {
        self.connected.len()
    }

    /// Makes bridged frames pass the firewall, as on hosts with Docker or Kubernetes.
    pub(super) fn filter_bridged_frames(&self) {
        self.host.set_sysctl("net/bridge/bridge-nf-call-iptables", "1");
        self.host.set_sysctl("net/bridge/bridge-nf-call-ip6tables", "1");
    }

    pub(super) fn drop_forwarded_packets(&self) {
        self.host.allow_accept_rules(&[]);
        self.host.run("iptables -P FORWARD DROP");
        self.host.run("ip6tables -P FORWARD DROP");
    }

    /// Makes a machine or container send its packets for 127.0.0.0/8 to an address of the host.
    pub(super) fn route_loopback_addresses_to_host(&self, client: &str, gateway: &str) {
        let client = &self.sandboxes[client];
        client.set_sysctl("net/ipv4/conf/all/route_localnet", "1");
        client.ip_batch(&["link set lo down", "addr flush dev lo"]);
        client.run(&format!("ip route add 127.0.0.0/8 via {}", self.address(gateway, 0)));
    }

    /// Gives each plugin of each container the other backend, for all further calls.
    pub(super) fn swap_backends(&mut self) {
        self.setup = Setup { web: self.setup.web.opposite(), others: self.setup.others.opposite(), ..self.setup };
    }

    fn confs(&self, attachment: &Attachment) -> [Conf; 3] {
        attachment.confs(if attachment.container() == "web" { self.setup.web } else { self.setup.others })
    }

    fn call(&self, plugins: &Plugins, command: &str, conf: &Conf, attachment: &Attachment) -> Outcome {
        let call = self.host.call(command, conf, &self.sandboxes[attachment.container()]);
        call.ifname(attachment.ifname()).with_plugins(plugins).run()
    }

    /// Runs ADD of the plugins until one fails.
    fn add(&mut self, attachment: &Attachment) -> Result<AddResult, Outcome> {
        self.sandboxes.entry(attachment.container()).or_insert_with(|| self.host.sandbox(attachment.container()));
        let mut result: Option<AddResult> = None;
        for mut conf in self.confs(attachment) {
            if let Some(previous) = &result {
                conf = conf.prev_result(previous);
            }
            let outcome = self.call(&self.connecting_plugins, "ADD", &conf, attachment);
            if !outcome.status.success() {
                return Err(outcome);
            }
            result = Some(outcome.result());
        }
        Ok(result.expect("there are plugins"))
    }

    fn del(&self, plugins: &Plugins, attachment: &Attachment, result: Option<&AddResult>) {
        for mut conf in self.confs(attachment).into_iter().rev() {
            if let Some(result) = result {
                conf = conf.prev_result(result);
            }
            self.call(plugins, "DEL", &conf, attachment).succeeds_silently();
        }
    }

    #[track_caller]
    pub(super) fn connect(&mut self, attachment: Attachment) {
        let result = self.add(&attachment).unwrap_or_else(|outcome| panic!("{:?}: {outcome:?}", self.setup));
        self.connected.push((attachment, result));
    }

    /// Checks that ADD fails with a message that contains `words`, and that the rules are as before after the DEL that
    /// a runtime then calls.
    #[track_caller]
    pub(super) fn refuse(&mut self, attachment: Attachment, words: &str) {
        let before = self.rules_of_containers();
        let Err(outcome) = self.add(&attachment) else { panic!("{:?}: ADD succeeds", self.setup) };
        outcome.fails().assert_contains(&[words]);
        self.del(self.host.plugins(), &attachment, None);
        assert_eq!(self.rules_of_containers(), before, "{:?}", self.setup);
    }

    /// Runs ADD of `portmap` for a connected interface, with a new configuration.
    pub(super) fn publish_again(&mut self, attachment: Attachment) {
        let (_, result) = self.take(attachment.name);
        let [_, portmap, _] = self.confs(&attachment);
        self.call(self.host.plugins(), "ADD", &portmap.prev_result(&result), &attachment).succeeds();
        self.connected.push((attachment, result));
    }

    fn take(&mut self, name: &str) -> (Attachment, AddResult) {
        let index = self.connected.iter().position(|(attachment, _)| attachment.name == name);
        self.connected.remove(index.expect("a connected interface"))
    }

    /// Runs DEL with prevResult, and again without it.
    #[track_caller]
    pub(super) fn disconnect(&mut self, name: &str) {
        let (attachment, result) = self.take(name);
        self.del(self.host.plugins(), &attachment, Some(&result));
        self.assert_no_rules_for(&result);
        self.del(self.host.plugins(), &attachment, None);
    }

    /// Removes these interfaces by GC.
    #[track_caller]
    pub(super) fn collect(&mut self, names: &[&str]) {
        let stale = Vec::from_iter(names.iter().map(|name| self.take(name)));
        for (attachment, result) in &stale {
            let valid = self.connected.iter().filter(|(valid, _)| valid.network == attachment.network);
            let valid = Vec::from_iter(valid.map(|(valid, _)| (valid.container(), valid.ifname())));
            for conf in self.confs(attachment) {
                self.host.gc(&conf.valid_attachments(&valid)).succeeds_silently();
            }
            self.assert_no_rules_for(result);
        }
    }

    /// Runs DEL without prevResult for all interfaces, and checks that no rule of a container or network is left.
    pub(super) fn disconnect_all(&mut self, plugins: &Plugins) {
        for (attachment, _) in std::mem::take(&mut self.connected) {
            self.del(plugins, &attachment, None);
        }
        assert_eq!(self.rules_of_containers(), [""; 0], "{:?}", self.setup);
    }

    /// Returns the lines of the ruleset that name a container or a network, sorted.
    fn rules_of_containers(&self) -> Vec<String> {
        const NAMES: [&str; 9] = ["10.1.", "fd00:1", "br-", "net: ", "id: ", "808", "CNI-DN-", "published-", "direct-"];
        let listing = if self.setup.is_legacy {
            self.host.run("nft -s list ruleset") + &self.host.run("iptables-save") + &self.host.run("ip6tables-save")
        } else {
            self.host.run("nft -s list ruleset")
        };
        // A chain's counters, as in `:OUTPUT ACCEPT [8:808]`, change, and may look like a port.
        let lines = listing.lines().map(|line| line.strip_prefix(':').and(line.split(" [").next()).unwrap_or(line));
        let lines = lines.filter(|line| !line.starts_with('#') && NAMES.iter().any(|name| line.contains(name)));
        // The order of a set's elements varies, so remove what shows the first and the last element.
        let lines = lines.map(|line| line.trim().trim_start_matches("elements = { ").trim_end_matches([',', ' ', '}']));
        let mut lines = Vec::from_iter(lines.map(str::to_owned));
        lines.sort();
        lines
    }

    #[track_caller]
    fn assert_no_rules_for(&self, result: &AddResult) {
        let addresses = Vec::from_iter(result.addresses().iter().map(|address| address.addr().to_string()));
        let mut rules = self.rules_of_containers();
        rules.retain(|rule| addresses.iter().any(|address| rule.contains(address)));
        assert_eq!(rules, [""; 0], "{:?}", self.setup);
    }

    /// Returns each connected interface with the configurations of its plugins, which have prevResult.
    fn plugin_calls(&self) -> impl Iterator<Item = (&Attachment, Conf)> {
        self.connected
            .iter()
            .flat_map(|(attachment, result)| self.confs(attachment).map(|conf| (attachment, conf.prev_result(result))))
    }

    /// Checks that the CHECK of a runtime succeeds for all interfaces.
    pub(super) fn check(&self) {
        for (attachment, conf) in self.plugin_calls() {
            self.call(self.host.plugins(), "CHECK", &conf, attachment).succeeds_silently();
        }
    }

    /// Runs CHECK like `cnm repair`, and REPAIR where CHECK fails. Returns the errors of CHECK.
    pub(super) fn repair(&self) -> Result<Vec<String>, String> {
        let mut differences = Vec::new();
        for (attachment, conf) in self.plugin_calls() {
            let conf = conf.with("cnm.dev/all-problems", true);
            let check = self.call(self.host.plugins(), "CHECK", &conf, attachment);
            if check.status.success() {
                continue;
            }
            differences.push(check.stdout);
            for command in ["REPAIR", "CHECK"] {
                let outcome = self.call(self.host.plugins(), command, &conf, attachment);
                if !outcome.status.success() {
                    return Err(format!("{} in a repair: {}", outcome.title, outcome.stdout));
                }
            }
        }
        Ok(differences)
    }

    /// Checks the `traffic`, that CHECK succeeds, and that repeated ADDs change neither the rules nor the traffic.
    #[track_caller]
    pub(super) fn expect(&self, traffic: &str) {
        if let Some(examination) = &self.examination {
            return examination(self, traffic);
        }
        self.expect_traffic(traffic);
        assert_eq!(self.repair(), Ok(Vec::new()), "{:?}", self.setup);

        let before = self.rules_of_containers();
        for (attachment, conf) in self.plugin_calls() {
            let outcome = self.call(self.host.plugins(), "ADD", &conf, attachment);
            // The container already has the interface that `bridge` would create.
            assert_eq!(outcome.status.success(), conf.kind() != "bridge", "{:?}: {outcome:?}", self.setup);
        }
        assert_eq!(self.rules_of_containers(), before, "{:?}: after repeated ADDs", self.setup);
        assert_eq!(self.unexpected_traffic(traffic), [""; 0], "{:?}: after repeated ADDs", self.setup);
    }

    /// Checks only the `traffic`.
    #[track_caller]
    pub(super) fn expect_traffic(&self, traffic: &str) {
        let failures = self.unexpected_traffic(traffic);
        assert!(failures.is_empty(), "{:?}:\n{}", self.setup, failures.join("\n"));
    }
}

/// Returns the addresses of a name in [`ADDRESSES`], or the address that `name` is.
fn fixed_addresses(name: &str) -> Vec<IpAddr> {
    let addresses = ADDRESSES.iter().find(|(known, _)| *known == name).map_or(vec![name], |(_, both)| both.to_vec());
    addresses.iter().map(|address| address.parse().unwrap_or_else(|_| panic!("{name} is unknown"))).collect()
}
