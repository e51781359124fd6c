//! Plans the iptables rules that publish the ports of one container address. The [parent module](super) shows an
//! example.
//!
//! The order of the jumps matters if several chains publish the same host port, because the first matching jump wins.
//! That happens when one container publishes a port on several networks, or when a container waits for a port that
//! another container still publishes. [`Planner::install`] chooses the order.

use std::collections::HashSet;

use ipnet::IpNet;
use itertools::Itertools;
use model::errno::ENOENT;
use model::{AttachmentId, Family, Hairpin, KernelError, KernelNames, Publication, SetMark};

use super::Occasion;
use super::chains::{
    ContainerChain, HOSTPORT_DNAT, HOSTPORT_MASQ, HOSTPORT_SETMARK, NO_DEFAULT_ROUTE, PortRules, RAW, dnat_chain,
    jump_ports,
};
use super::existing::ExistingPorts;
use crate::iptables::change::Change;
use crate::iptables::interfaces::Interfaces;
use crate::iptables::rule::{Condition, Match, PROTOCOLS, Rule, comment, comment_with_ellipsis, quote};
use crate::iptables::tables::{NAT, Place, RequiredRule, Tables};
use crate::redirection::Redirection;

/// How many ports the match `multiport` accepts.
const MAX_MULTIPORT_PORTS: usize = 15;

/// The place of a network among the networks in which a container publishes a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Rank {
    First,
    /// The network comes after the others, like one that is connected now.
    New,
}

pub(super) struct Planner<'a> {
    attachment: &'a AttachmentId,
    publication: &'a Publication,
    chain: String,
    pub(super) family: Family,
}

impl<'a> Planner<'a> {
    pub(super) fn new(attachment: &'a AttachmentId, publication: &'a Publication) -> Self {
        Self { attachment, publication, chain: dnat_chain(attachment), family: Family::of(publication.target.addr()) }
    }

    /// Returns the rules that drop packets with a loopback source or destination unless they arrive on `lo`.
    ///
    /// The kernel's own check is not enough: it runs only after DNAT, and `portmap` switches it off with
    /// `route_localnet`, so that published ports work at 127.0.0.1.
    fn forged_loopback_rules(&self) -> Vec<RequiredRule> {
        if self.family.is_v6() {
            return Vec::new();
        }
        let comment = comment("CNI portfwd loopback addresses do not come by wire");
        let rule = |option| format!("{option} 127.0.0.0/8 ! -i lo {comment} -j DROP");
        ["-d", "-s"].map(|option| RequiredRule::first(RAW, "PREROUTING", &rule(option))).into()
    }

    /// Returns the rules that all containers share.
    fn shared_rules(&self) -> Vec<RequiredRule> {
        let Publication { mark, masquerade, .. } = self.publication;
        let mut rules = self.forged_loopback_rules();
        // Add the rules for hairpin NAT: `CNI-HOSTPORT-SETMARK` marks a packet, and `CNI-HOSTPORT-MASQ` masquerades the
        // marked packets. If `externalSetMarkChain` is configured, another program's rules do both.
        if let SetMark::Bit(bit) = mark
            && *masquerade != Hairpin::Off
        {
            let mark = format!("{0:#x}/{0:#x}", 1u32 << (bit & 31));
            let set = comment("CNI portfwd masquerade mark");
            let jump = comment("CNI portfwd requiring masquerade");
            rules.extend([
                RequiredRule::last(NAT, HOSTPORT_SETMARK, &format!("{set} -j MARK --set-xmark {mark}")),
                RequiredRule::last(NAT, HOSTPORT_MASQ, &format!("-m mark --mark {mark} -j MASQUERADE")),
                RequiredRule::first(NAT, "POSTROUTING", &format!("{jump} -j {HOSTPORT_MASQ}")),
            ]);
        }
        let to_host = format!("-m addrtype --dst-type LOCAL -j {HOSTPORT_DNAT}");
        rules.extend(["PREROUTING", "OUTPUT"].map(|chain| RequiredRule::last(NAT, chain, &to_host)));
        rules
    }

    /// Returns this interface's part of the container's chain `CNI-DN-<hash>`. For each port, the rules mark the
    /// packets that need masquerading, and then apply DNAT.
    fn own_chain(&self) -> ContainerChain {
        let Publication { target, masquerade, mark, .. } = self.publication;
        let set_mark = match mark {
            SetMark::Bit(_) => HOSTPORT_SETMARK,
            SetMark::Chain(name) => name,
        };
        // Packets from these sources are masqueraded, so that the responses return through the host.
        let sources = match masquerade {
            Hairpin::Off => vec![],
            Hairpin::SameNetwork if self.family.is_v6() => vec![format!("-s {} ", target.trunc())],
            Hairpin::SameNetwork => vec![format!("-s {} ", target.trunc()), "-s 127.0.0.1/32 ".to_owned()],
            // A rule without `-s` matches every source.
            Hairpin::All => vec![String::new()],
        };

        let mut chain = ContainerChain::default();
        for redirection in Redirection::of(self.publication) {
            let Redirection { protocol, port, host, target } = &redirection;
            let destination = host.map(|host| format!("-d {} ", IpNet::from(host))).unwrap_or_default();
            let packets = format!("{destination}-p {protocol} -m {protocol} --dport {port}");
            let mut rules = Vec::from_iter(sources.iter().map(|source| format!("{source}{packets} -j {set_mark}")));
            rules.push(format!("{packets} -j DNAT --to-destination {target}"));
            chain.ports.push(PortRules { redirection, rules: rules.iter().map(|rule| Rule::parse(rule)).collect() });
        }
        // If all ports have a `hostIP`, no address must be exempted. A network without a default route needs the rule
        // anyway, because the rule carries the comment `NO_DEFAULT_ROUTE`.
        if chain.ports.iter().any(|port| port.redirection.host.is_none()) || !self.publication.has_default_route {
            chain.loopback_rule = Some(Rule::parse(&self.loopback_rule()));
        }
        chain
    }

    fn is_own(&self, port: &PortRules) -> bool {
        port.redirection.target.ip() == self.publication.target.addr()
    }

    /// Returns the container's chain with this interface's ports in place of its earlier ones.
    fn merge_chain(&self, old: ContainerChain) -> ContainerChain {
        let own = self.own_chain();
        let mut ports = Vec::new();
        // Keep the order of the interfaces, because the first one gets the connections to a port that both publish.
        // The chain has the ports with a `hostIP` apart from the others, so each of these groups has its own order.
        for has_host_ip in [true, false] {
            let is_in_group = |port: &&PortRules| port.redirection.host.is_some() == has_host_ip;
            let mut old_ports = old.ports.iter().filter(is_in_group);
            ports.extend(old_ports.by_ref().take_while(|port| !self.is_own(port)).cloned());
            ports.extend(own.ports.iter().filter(is_in_group).cloned());
            ports.extend(old_ports.filter(|port| !self.is_own(port)).cloned());
        }
        let has_other_interface = ports.len() > own.ports.len();
        let loopback_rule = if !has_other_interface {
            own.loopback_rule
        } else if self.publication.has_default_route {
            own.loopback_rule.or(old.loopback_rule)
        } else {
            // The old rule shows whether the other interface gives the network a default route.
            old.loopback_rule.or(own.loopback_rule)
        };
        ContainerChain { ports, loopback_rule }
    }

    /// Returns the RETURN rule that exempts loopback destinations from DNAT: 127.0.0.2 to 127.255.255.255, or `::1`.
    /// A host service like the DNS server at 127.0.0.53 then stays reachable even if a container publishes its port.
    fn loopback_rule(&self) -> String {
        let addresses =
            if self.family.is_v6() { "-d ::1/128" } else { "-m iprange --dst-range 127.0.0.2-127.255.255.255" };
        let reason =
            if self.publication.has_default_route { "CNI portfwd other loopback addresses" } else { NO_DEFAULT_ROUTE };
        format!("{} {addresses} -j RETURN", comment(reason))
    }

    /// Returns the rules in `CNI-HOSTPORT-DNAT` that jump to the container's chain. Each rule matches up to 15 host
    /// ports of one protocol.
    ///
    /// As with the reference plugin, the rules list all of the container's host ports, regardless of address family.
    /// For example, the IPv6 rules also list a port whose `hostIP` is an IPv4 address.
    fn jumps(&self) -> Vec<RequiredRule> {
        let comment = comment_with_ellipsis(&format!("dnat {}", self.attachment.iptables_comment()));
        // The conditions are the iptables arguments from `conditionsV4` or `conditionsV6`.
        let is_plain = |word: &str| word.chars().all(|c| c.is_ascii_alphanumeric() || "!-_./:,@=+%".contains(c));
        let words = self.publication.conditions.iter();
        let conditions = words.map(|word| if is_plain(word) { word.clone() } else { quote(word) }).join(" ");

        let mut rules = Vec::new();
        for protocol in PROTOCOLS {
            let ports = self.publication.ports.iter().filter(|port| port.protocol == protocol);
            for chunk in ports.map(|port| port.port.to_string()).collect::<Vec<_>>().chunks(MAX_MULTIPORT_PORTS) {
                let packets = format!("-p {protocol} {comment} -m multiport --dports {}", chunk.join(","));
                let mut jump = RequiredRule::last(NAT, HOSTPORT_DNAT, &format!("{packets} -j {}", self.chain));
                if !conditions.is_empty() {
                    jump.rule.matches.push(Match::Other(conditions.clone()));
                }
                rules.push(jump);
            }
        }
        rules
    }

    /// Returns copies of the [jumps](Self::jumps) that match only the clients in this network (`-i <interface>`).
    fn interface_jumps(&self) -> Vec<RequiredRule> {
        let Some(device) = &self.publication.device else { return Vec::new() };
        // A rule cannot have `-i` twice.
        if self.has_interface_condition() {
            return Vec::new();
        }
        let mut jumps = self.jumps();
        for jump in &mut jumps {
            jump.place = Place::First;
            jump.rule.in_interface = Some(Condition { is_negated: false, value: device.clone() });
        }
        jumps
    }

    fn has_interface_condition(&self) -> bool {
        self.publication.conditions.iter().any(|word| word == "-i" || word.starts_with("--in-"))
    }

    /// Returns the `jumps` that do not exist.
    fn missing_jumps(
        &self,
        tables: &mut Tables<'_>,
        mut jumps: Vec<RequiredRule>,
    ) -> Result<Vec<RequiredRule>, KernelError> {
        if self.publication.conditions.is_empty() {
            return tables.missing(jumps);
        }
        // iptables may print the matches from `conditionsV4` and `conditionsV6` differently from the configuration, so
        // do not compare them.
        let is_same = |required: &Rule, existing: &Rule| {
            has_same_ports(required, existing)
                && (self.has_interface_condition() || required.in_interface == existing.in_interface)
        };
        let existing = tables.jumps(NAT, HOSTPORT_DNAT, &self.chain)?;
        jumps.retain(|required| !existing.iter().any(|jump| is_same(&required.rule, &jump.rule)));
        Ok(jumps)
    }

    /// Returns the [interface jumps](Self::interface_jumps) that are needed beside the existing jumps, but missing.
    fn missing_interface_jumps(
        &self,
        tables: &mut Tables<'_>,
        existing: &ExistingPorts,
    ) -> Result<Vec<RequiredRule>, KernelError> {
        let is_first_network = self.publication.has_default_route && !existing.has_earlier_network;
        if is_first_network || existing.is_used_by_other_container {
            return Ok(Vec::new());
        }
        self.missing_jumps(tables, self.interface_jumps())
    }

    /// Returns the changes that publish the ports, replacing this interface's earlier rules. Also returns the DNAT
    /// targets of the container's other interfaces.
    pub(super) fn install(
        &self,
        tables: &mut Tables<'_>,
        interfaces: &mut Interfaces<'_>,
        occasion: Occasion,
    ) -> Result<(Vec<Change>, Vec<Redirection>), KernelError> {
        if let SetMark::Chain(name) = &self.publication.mark
            && !tables.has_chain(NAT, name)?
        {
            let message = "externalSetMarkChain names a chain that does not exist; start the program that creates it \
                 (kube-proxy for KUBE-MARK-MASQ), or remove the key";
            return Err(KernelError::new(format!("jump to chain {name} of table {NAT}"), ENOENT, message));
        }

        let existing = ExistingPorts::find(tables, self.attachment, self.publication)?;
        let mut changes = Vec::new();
        let mut old_chain = ContainerChain::default();
        let mut old_jumps = Vec::new();
        if tables.has_chain(NAT, &self.chain)? {
            old_chain = ContainerChain::read(tables, &self.chain)?;
            old_jumps = tables.jumps(NAT, HOSTPORT_DNAT, &self.chain)?;
            changes.push(Change::Flush(NAT, self.chain.clone()));
        }
        // A port that leads to another address is stale, unless another interface of the container has that address.
        if !old_chain.ports.iter().all(|port| self.is_own(port)) {
            let stale = interfaces.select_own(self.attachment)?;
            old_chain.ports.retain(|port| self.is_own(port) || !stale.contains(port.redirection.target.ip().into()));
        }
        let chain = self.merge_chain(old_chain);
        let other_ports = Vec::from_iter(chain.ports.iter().filter(|port| !self.is_own(port)));
        let mut rules = tables.missing(self.shared_rules())?;
        rules.extend(chain.required_rules(&self.chain));

        // If several containers or networks publish a host port, the first jump in `CNI-HOSTPORT-DNAT` gets the
        // connections. Creating the jumps again could change that order, so keep them if they are complete.
        let jumps = self.jumps();
        // An ADD may have other conditions than the old jumps, whereas a repair has the same.
        let missing_jumps = if occasion == Occasion::Repair {
            self.missing_jumps(tables, jumps.clone())?
        } else {
            tables.missing(jumps.clone())?
        };
        // A network that gives way or has lost its default route goes last, unless another container would then get
        // the port.
        let gives_way = (self.publication.gives_way || !self.publication.has_default_route)
            && existing.has_later_gateway
            && !existing.is_used_by_other_container;
        let keeps_jumps = !old_jumps.is_empty() && missing_jumps.is_empty() && !gives_way;
        // Only the container's first network has no interface jumps. That shows which network was the first, even if
        // another program has deleted its jumps.
        let was_first_network = (occasion == Occasion::Repair || !old_jumps.is_empty())
            && !existing.has_first_network
            && old_jumps.iter().all(|old| old.rule.in_interface.is_none());
        let rank = if was_first_network && !gives_way { Rank::First } else { Rank::New };
        for old in old_jumps {
            let is_own = jumps.iter().any(|jump| has_same_ports(&jump.rule, &old.rule));
            let matches_other_interface = other_ports.iter().any(|port| port.is_matched_by(&old.rule));
            let is_kept = if is_own {
                keeps_jumps
            } else if chain.ports.iter().any(|port| port.is_matched_by(&old.rule)) {
                keeps_jumps || matches_other_interface
            } else {
                // The jump may be for a port that another interface publishes only in the other address family.
                !other_ports.is_empty()
            };
            if !is_kept {
                changes.push(Change::Delete(NAT, old));
            }
        }
        if keeps_jumps {
            rules.extend(self.missing_interface_jumps(tables, &existing)?);
        } else {
            rules.extend(self.place_jumps(&existing, rank, &mut changes));
        }

        changes.extend(tables.create(rules)?);
        let redirections = other_ports.iter().map(|port| port.redirection.clone()).chain(existing.redirections);
        Ok((changes, redirections.collect()))
    }

    /// Returns the jumps to add to `CNI-HOSTPORT-DNAT`, each with its place. If a jump of another network must move,
    /// appends its deletion to `changes`.
    fn place_jumps(&self, existing: &ExistingPorts, rank: Rank, changes: &mut Vec<Change>) -> Vec<RequiredRule> {
        let has_default_route = self.publication.has_default_route;
        // If the container publishes a port on several networks, outside clients should reach it through the network
        // that has its default route, because the responses leave that way. The first matching jump wins, so this
        // network's jumps go to the top of `CNI-HOSTPORT-DNAT` if all of these conditions hold:
        // - This network gives the container a default route.
        // - No other container publishes the port. Such a container would lose its clients.
        // - The container already publishes the port on other networks.
        // - None of those networks gives the container a default route, or this network was connected before them.
        let takes_precedence = has_default_route
            && !existing.is_used_by_other_container
            && !existing.redirections.is_empty()
            && (!existing.has_default_route || rank == Rank::First);
        // A port with conditions must precede another container's port without conditions, which matches all clients.
        let is_first = takes_precedence || existing.is_shadowed;
        let place = if is_first { Place::First } else { Place::Last };
        let mut rules = Vec::from_iter(self.jumps().into_iter().map(|jump| RequiredRule { place, ..jump }));
        if takes_precedence {
            // Move the `-i <interface>` jumps of the container's other networks back to the top of `CNI-HOSTPORT-DNAT`.
            // Otherwise the new jump, which matches all clients, would also capture the clients in those networks.
            for jump in existing.interface_jumps.iter().cloned() {
                changes.push(Change::Delete(NAT, jump.clone()));
                rules.push(RequiredRule { table: NAT, chain: jump.chain, place, rule: jump.rule });
            }
        }

        // If the container publishes a port on the networks A and B, a client in A must be forwarded to the container's
        // address in A, and a client in B to its address in B. So each network after the first gets extra jumps at the
        // top of `CNI-HOSTPORT-DNAT`. They match only packets from that network's host interface (`-i <interface>`).
        //
        // A network without a default route gets the extra jumps even while it is the container's only network, because
        // a network that is connected later may put its own jumps first.
        let needs_interface_jumps = (!existing.redirections.is_empty() && rank == Rank::New) || !has_default_route;
        // If another container also publishes the port, add no extra jumps: they would capture that container's
        // clients.
        if needs_interface_jumps && !existing.is_used_by_other_container {
            rules.extend(self.interface_jumps());
        }
        rules
    }

    /// Returns the missing rules, without those that the reference plugin does not create.
    pub(super) fn missing(&self, tables: &mut Tables<'_>) -> Result<Vec<RequiredRule>, KernelError> {
        let mut missing = tables.missing(self.shared_rules())?;
        // Without masquerading, the reference plugin does not drop packets with a forged loopback address.
        if self.publication.masquerade == Hairpin::Off {
            missing.retain(|required| required.table != RAW);
        }

        // Search only this interface's ports, because another interface can have equal rules.
        let chain = ContainerChain::read(tables, &self.chain)?;
        let own_ports = chain.ports.iter().filter(|port| self.is_own(port));
        let existing: HashSet<Rule> = own_ports.flat_map(|port| &port.rules).map(Rule::without_comments).collect();
        let required = ContainerChain { loopback_rule: None, ..self.own_chain() }.required_rules(&self.chain);
        missing.extend(required.into_iter().filter(|required| !existing.contains(&required.rule)));

        missing.extend(self.missing_jumps(tables, self.jumps())?);
        Ok(missing)
    }

    /// Returns the missing rules that [`Self::missing`] omits.
    pub(super) fn missing_additions(&self, tables: &mut Tables<'_>) -> Result<Vec<RequiredRule>, KernelError> {
        let mut required = self.forged_loopback_rules();
        required.extend(self.own_chain().loopback_rule.map(|rule| RequiredRule::append(NAT, &self.chain, rule)));
        let mut missing = tables.missing(required)?;

        // Another container that has one of the ports is no error here.
        let waiting = Publication { may_wait: true, ..self.publication.clone() };
        let existing = ExistingPorts::find(tables, self.attachment, &waiting)?;
        missing.extend(self.missing_interface_jumps(tables, &existing)?);
        Ok(missing)
    }
}

/// Whether two rules in `CNI-HOSTPORT-DNAT` match the same protocol and ports.
fn has_same_ports(one: &Rule, other: &Rule) -> bool {
    one.protocol == other.protocol && jump_ports(one) == jump_ports(other)
}
