//! Builds the commands with which a user lets packets through another program's firewall. All advice of cnm's
//! commands has this syntax.

use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;

use model::Protocol;
use system::message::quote;

/// The packets that a command admits.
#[derive(Debug, Clone)]
pub struct Admitted {
    /// `None` for all clients.
    pub client: Option<IpAddr>,
    /// `None` for all servers.
    pub server: Option<IpAddr>,
    /// The server's ports.
    pub ports: RangeInclusive<u16>,
    /// The transport protocol.
    pub protocol: Protocol,
}

impl Admitted {
    /// Returns the packets of one client to one port of a server.
    #[must_use]
    pub const fn connection(client: IpAddr, server: SocketAddr, protocol: Protocol) -> Self {
        Self { client: Some(client), server: Some(server.ip()), ports: server.port()..=server.port(), protocol }
    }

    fn ports(&self, separator: char) -> String {
        let first = self.ports.start();
        let last = self.ports.end();
        if first == last { first.to_string() } else { format!("{first}{separator}{last}") }
    }

    fn is_ipv6(&self) -> bool {
        self.client.or(self.server).is_some_and(|address| address.is_ipv6())
    }

    /// Returns the command for ufw. `action` is like `allow`, `allow out` or `route prepend allow`.
    #[must_use]
    pub fn in_ufw(&self, action: &str) -> String {
        let from = argument("from", self.client);
        let to = self.server.map_or("any".into(), |server| server.to_string());
        format!("ufw {action} {from}to {to} port {} proto {}", self.ports(':'), self.protocol)
    }

    /// Returns the commands that admit the packets to the host in a zone of firewalld, now and after a reload.
    #[must_use]
    pub fn in_firewalld(&self, zone: &str) -> String {
        let family = if self.is_ipv6() { "ipv6" } else { "ipv4" };
        let source = self.client.map(|client| format!("source address={client} ")).unwrap_or_default();
        let rule =
            format!("rule family={family} {source}port port={} protocol={} accept", self.ports('-'), self.protocol);
        let options = format!("--zone={zone} --add-rich-rule='{rule}'");
        format!("firewall-cmd {options} && firewall-cmd --permanent {options}")
    }

    /// Returns the commands that insert a rule into a chain of iptables: for the packets, and for their replies.
    #[must_use]
    pub fn in_iptables(&self, chain: &str) -> [String; 2] {
        let insert = format!("{} -I {chain}", if self.is_ipv6() { "ip6tables" } else { "iptables" });
        let addresses = |source, destination| argument("-s", source) + &argument("-d", destination);
        let protocol = self.protocol;
        let ports = self.ports(':');
        [
            format!("{insert} {}-p {protocol} --dport {ports} -j ACCEPT", addresses(self.client, self.server)),
            format!("{insert} {}-m conntrack --ctstate ESTABLISHED -j ACCEPT", addresses(self.server, self.client)),
        ]
    }

    /// Like [`Self::in_iptables`], for a chain of nftables.
    #[must_use]
    pub fn in_nftables(&self, table: &str, chain: &str) -> [String; 2] {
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
pub fn accept_in_nftables(table: &str, chain: &str, conditions: &[String]) -> String {
    let rules =
        Vec::from_iter(conditions.iter().map(|condition| format!("insert rule {table} {chain} {condition} accept")));
    format!("nft {}", quote(&rules.join("; ")))
}

/// Returns `KEYWORD ADDRESS ` for an address that is given.
fn argument(keyword: &str, address: Option<IpAddr>) -> String {
    address.map(|address| format!("{keyword} {address} ")).unwrap_or_default()
}
