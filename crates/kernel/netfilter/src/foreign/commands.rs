//! Builds the commands with which a user lets packets through another program's firewall. All advice of cnm's
//! commands has this syntax.

use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;

use ipnet::IpNet;
use itertools::Itertools;
use model::Protocol;
use system::message::quote;

/// The packets that a command admits.
#[derive(Debug, Clone)]
pub struct Admitted {
    /// `None` for all clients.
    pub client: Option<IpNet>,
    /// `None` for all servers.
    pub server: Option<IpNet>,
    /// The server's ports.
    pub ports: RangeInclusive<u16>,
    /// The transport protocol.
    pub protocol: Protocol,
}

/// A shell command that changes a firewall. [`to_remedy`] prints it.
#[derive(Debug, Clone)]
pub struct FirewallCommand {
    text: String,
    /// The usual files from which the firewall's rules are loaded. `None` if the command saves its rule.
    rule_files: Option<&'static str>,
}

impl FirewallCommand {
    /// Returns a command that saves its rule, as ufw and firewalld do.
    pub(super) const fn lasting(text: String) -> Self {
        Self { text, rule_files: None }
    }
}

/// Joins `commands` to one line. If their rules would not last, a second line says where to save them. It is a
/// comment, so that a shell can run the whole remedy.
#[must_use]
pub fn to_remedy(commands: &[FirewallCommand]) -> String {
    let line = commands.iter().map(|command| &command.text).join(" && ");
    match commands.iter().find_map(|command| command.rule_files) {
        Some(files) => {
            format!("{line}\n  # to survive a reload or reboot, add the same rule to the rule file, usually {files}")
        }
        None => line,
    }
}

impl Admitted {
    /// Returns the packets of one client to one port of a server.
    #[must_use]
    pub fn connection(client: IpAddr, server: SocketAddr, protocol: Protocol) -> Self {
        Self {
            client: Some(client.into()),
            server: Some(server.ip().into()),
            ports: server.port()..=server.port(),
            protocol,
        }
    }

    fn ports(&self, separator: char) -> String {
        let first = self.ports.start();
        let last = self.ports.end();
        if first == last { first.to_string() } else { format!("{first}{separator}{last}") }
    }

    fn is_ipv6(&self) -> bool {
        self.client.or(self.server).is_some_and(|subnet| subnet.addr().is_ipv6())
    }

    /// Returns the command for ufw. `action` is like `allow`, `allow out` or `route prepend allow`.
    #[must_use]
    pub fn in_ufw(&self, action: &str) -> String {
        let from = argument("from", self.client);
        let to = self.server.map_or("any".into(), format_subnet);
        format!("ufw {action} {from}to {to} port {} proto {}", self.ports(':'), self.protocol)
    }

    /// Returns the commands that admit the packets to the host in a zone of firewalld, now and after a reload.
    pub(super) fn in_firewalld(&self, zone: &str) -> String {
        let family = if self.is_ipv6() { "ipv6" } else { "ipv4" };
        let source = self.client.map(|client| format!("source address={} ", format_subnet(client))).unwrap_or_default();
        let rule =
            format!("rule family={family} {source}port port={} protocol={} accept", self.ports('-'), self.protocol);
        let options = format!("--zone={zone} --add-rich-rule='{rule}'");
        format!("firewall-cmd {options} && firewall-cmd --permanent {options}")
    }

    /// Returns the commands that insert a rule into a chain of iptables: for the packets, and for their replies.
    pub(super) fn in_iptables(&self, chain: &str) -> [FirewallCommand; 2] {
        let (program, rule_files) = if self.is_ipv6() {
            ("ip6tables", "/etc/iptables/rules.v6 or /etc/sysconfig/ip6tables")
        } else {
            ("iptables", "/etc/iptables/rules.v4 or /etc/sysconfig/iptables")
        };
        let insert = format!("{program} -I {chain}");
        let addresses = |source, destination| argument("-s", source) + &argument("-d", destination);
        let protocol = self.protocol;
        let ports = self.ports(':');
        [
            format!("{insert} {}-p {protocol} --dport {ports} -j ACCEPT", addresses(self.client, self.server)),
            format!("{insert} {}-m conntrack --ctstate ESTABLISHED -j ACCEPT", addresses(self.server, self.client)),
        ]
        .map(|text| FirewallCommand { text, rule_files: Some(rule_files) })
    }

    /// Like [`Self::in_iptables`], for a chain of nftables.
    pub(super) fn in_nftables(&self, table: &str, chain: &str) -> [FirewallCommand; 2] {
        let ip = if self.is_ipv6() { "ip6" } else { "ip" };
        let addresses = |source, destination| {
            argument(&format!("{ip} saddr"), source) + &argument(&format!("{ip} daddr"), destination)
        };
        [
            format!("{}{} dport {}", addresses(self.client, self.server), self.protocol, self.ports('-')),
            format!("{}ct state established", addresses(self.server, self.client)),
        ]
        .map(|condition| accept_in_nftables(table, chain, &[condition]))
    }
}

/// Returns the command that inserts an accept rule for each of the `conditions` into a chain of nftables.
#[must_use]
pub fn accept_in_nftables(table: &str, chain: &str, conditions: &[String]) -> FirewallCommand {
    let script =
        conditions.iter().map(|condition| format!("insert rule {table} {chain} {condition} accept")).join("; ");
    let text = format!("nft {}", quote(&script));
    FirewallCommand { text, rule_files: Some("/etc/nftables.conf or /etc/sysconfig/nftables.conf") }
}

/// Returns the commands that let firewalld accept all packets from a subnet, also after a reboot.
#[must_use]
pub fn trust_in_firewalld(subnet: IpNet) -> String {
    format!("firewall-cmd --permanent --zone=trusted --add-source={subnet} && firewall-cmd --reload")
}

fn argument(keyword: &str, subnet: Option<IpNet>) -> String {
    subnet.map(|subnet| format!("{keyword} {} ", format_subnet(subnet))).unwrap_or_default()
}

/// Formats a subnet, or a single address without its prefix length.
fn format_subnet(subnet: IpNet) -> String {
    if subnet.prefix_len() == subnet.max_prefix_len() { subnet.addr().to_string() } else { subnet.to_string() }
}
