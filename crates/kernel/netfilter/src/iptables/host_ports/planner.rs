//! Plans the iptables rules that publish the ports of one container address. The [parent module](super) shows an
//! example.
//!
//! The order of the jumps matters if several chains publish the same host port, because the first matching jump wins.
//! That happens when one container publishes a port on several networks, or when a container waits for a port that
//! another container still publishes. [`Planner::install`] chooses the order.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::SocketAddr;

use ipnet::IpNet;
use model::errno::{EADDRINUSE, ENOENT};
use model::{AttachmentId, Family, Hairpin, KernelError, KernelNames, Publication, PublishedPort, SetMark};

use super::chains::{HOSTPORT_DNAT, HOSTPORT_MASQ, HOSTPORT_SETMARK, RAW, dnat_chain, parse_redirection};
use crate::iptables::change::{Change, ListedRule};
use crate::iptables::rule::{Condition, Match, PROTOCOLS, Rule, Target, comment, comment_with_ellipsis, quote};
use crate::iptables::tables::{NAT, Place, RequiredRule, Tables};
use crate::redirection::{HostPort, Redirection};

/// How many ports the match `multiport` accepts.
const MAX_MULTIPORT_PORTS: usize = 15;

/// An iptables comment in a container's DNAT chain. It says that the container has no default route through the
/// chain's network.
///
/// ADD looks for this comment when the container publishes the same port on several networks, because outside clients
/// should be forwarded through a network that has a default route.
pub(super) const NO_DEFAULT_ROUTE: &str = "CNI portfwd no default route";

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

    fn ports(&self) -> impl Iterator<Item = &'a PublishedPort> {
        let family = self.family;
        self.publication.ports.iter().filter(move |port| port.is_of(family))
    }

    /// Returns the rules that all containers share.
    fn shared_rules(&self) -> Vec<RequiredRule> {
        let Publication { mark, masquerade, .. } = self.publication;
        let mut rules = Vec::new();
        if !self.family.is_v6() && *masquerade != Hairpin::Off {
            // Drop packets with a loopback source or destination unless they arrive on `lo`. The kernel would normally
            // drop them itself, but `portmap` sets `route_localnet` so that published ports work at 127.0.0.1.
            let comment = comment("CNI portfwd loopback addresses do not come by wire");
            rules.extend(["-d", "-s"].map(|option| {
                RequiredRule::first(RAW, "PREROUTING", &format!("{option} 127.0.0.0/8 ! -i lo {comment} -j DROP"))
            }));
        }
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

    /// Returns the rules of the container's chain `CNI-DN-<hash>`. For each port, they mark the packets that need
    /// masquerading, and then apply DNAT.
    fn container_rules(&self) -> Vec<RequiredRule> {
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

        let mut rules = Vec::new();
        let mut has_loopback_rule = false;
        for port in self.ports() {
            // `loopback_rule` exempts destinations like 127.0.0.53 from DNAT. It must not affect a port that is
            // explicitly published at such an address with `hostIP`. So the chain has this order: the ports with a
            // `hostIP`, then `loopback_rule`, then the other ports. `self.ports()` yields the ports with a `hostIP`
            // first.
            if port.address().is_none() && !has_loopback_rule {
                rules.push(self.loopback_rule());
                has_loopback_rule = true;
            }
            let destination = port.address().map(|host| format!("-d {} ", IpNet::from(host))).unwrap_or_default();
            let packets = format!("{destination}-p {0} -m {0} --dport {1}", port.protocol, port.port);
            rules.extend(sources.iter().map(|source| format!("{source}{packets} -j {set_mark}")));
            let target = SocketAddr::new(target.addr(), port.target_port);
            rules.push(format!("{packets} -j DNAT --to-destination {target}"));
        }
        // If all ports have a `hostIP`, the loop has not added `loopback_rule`. A network without a default route needs
        // that rule anyway, because the rule carries the comment `NO_DEFAULT_ROUTE`.
        if !self.publication.has_default_route && !has_loopback_rule {
            rules.push(self.loopback_rule());
        }
        rules.iter().map(|rule| RequiredRule::last(NAT, &self.chain, rule)).collect()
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
        let conditions = self.publication.conditions.iter();
        let conditions: Vec<String> =
            conditions.map(|word| if is_plain(word) { word.clone() } else { quote(word) }).collect();

        let mut rules = Vec::new();
        for protocol in PROTOCOLS {
            let ports = self.publication.ports.iter().filter(|port| port.protocol == protocol);
            for chunk in ports.map(|port| port.port.to_string()).collect::<Vec<_>>().chunks(MAX_MULTIPORT_PORTS) {
                let packets = format!("-p {protocol} {comment} -m multiport --dports {}", chunk.join(","));
                let mut jump = RequiredRule::last(NAT, HOSTPORT_DNAT, &format!("{packets} -j {}", self.chain));
                if !conditions.is_empty() {
                    jump.rule.matches.push(Match::Other(conditions.join(" ")));
                }
                rules.push(jump);
            }
        }
        rules
    }

    /// Returns the changes that publish the ports, replacing any earlier rules in the container's chain. Also returns
    /// the DNAT targets that the same host ports have in the container's other networks.
    pub(super) fn install(&self, tables: &mut Tables<'_>) -> Result<(Vec<Change>, Vec<Redirection>), KernelError> {
        if let SetMark::Chain(name) = &self.publication.mark
            && !tables.has_chain(NAT, name)?
        {
            let message = "externalSetMarkChain names a chain that does not exist; start the program that creates it \
                 (kube-proxy for KUBE-MARK-MASQ), or remove the key";
            return Err(KernelError::new(format!("jump to chain {name} of table {NAT}"), ENOENT, message));
        }

        let existing = self.find_existing_ports(tables)?;
        let has_default_route = self.publication.has_default_route;
        let mut changes = Vec::new();
        // If two containers publish a host port, the container whose jump is first in `CNI-HOSTPORT-DNAT` gets the
        // connections. Creating this container's jumps again could change that order, so keep existing jumps, and
        // rewrite only this container's chain.
        if existing.is_used_by_other_container && tables.missing(self.jumps())?.is_empty() {
            let rules = [tables.missing(self.shared_rules())?, self.container_rules()].concat();
            changes.push(Change::Flush(NAT, self.chain.clone()));
            changes.extend(tables.create(rules)?);
            return Ok((changes, existing.redirections));
        }

        if tables.has_chain(NAT, &self.chain)? {
            let old = tables.jumps(NAT, HOSTPORT_DNAT, &self.chain)?;
            changes.extend(old.into_iter().map(|jump| Change::Delete(NAT, jump)));
            changes.push(Change::Flush(NAT, self.chain.clone()));
        }

        let mut rules = tables.missing(self.shared_rules())?;
        rules.extend(self.container_rules());
        // If the container publishes a port on several networks, outside clients should reach it through the network
        // that has its default route, because the responses leave that way. The first matching jump wins, so this
        // network's jumps go to the top of `CNI-HOSTPORT-DNAT` if all of these conditions hold:
        // - This network gives the container a default route.
        // - No other container publishes the port. Such a container would lose its clients.
        // - The container already publishes the port on other networks.
        // - None of those networks gives the container a default route.
        let takes_precedence = has_default_route
            && !existing.is_used_by_other_container
            && !existing.redirections.is_empty()
            && !existing.has_default_route;
        let place = if takes_precedence { Place::First } else { Place::Last };
        rules.extend(self.jumps().into_iter().map(|jump| RequiredRule { place, ..jump }));
        if takes_precedence {
            // Move the `-i <interface>` jumps of the container's other networks back to the top of `CNI-HOSTPORT-DNAT`.
            // Otherwise the new jump, which matches all clients, would also capture the clients in those networks.
            for jump in existing.interface_jumps {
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
        let is_one_of_several = !existing.redirections.is_empty() || !has_default_route;
        // If another container also publishes the port, add no extra jumps: they would capture that container's
        // clients.
        if let Some(device) = &self.publication.device
            && is_one_of_several
            && !existing.is_used_by_other_container
        {
            for mut jump in self.jumps() {
                jump.place = Place::First;
                jump.rule.in_interface = Some(Condition { is_negated: false, value: device.clone() });
                rules.push(jump);
            }
        }

        changes.extend(tables.create(rules)?);
        Ok((changes, existing.redirections))
    }

    /// Finds the existing rules for the host ports that this container wants to publish. They belong to the container's
    /// other networks, or to other containers.
    ///
    /// Fails if another container already publishes one of the ports, except in two cases:
    ///
    /// - `Publication::may_wait` allows this container to wait for the port. It takes over the port when the other
    ///   container is deleted.
    /// - One of the two containers limits its ports with `conditionsV4` or `conditionsV6`.
    fn find_existing_ports(&self, tables: &mut Tables<'_>) -> Result<ExistingPorts, KernelError> {
        let mut wanted: HashMap<HostPort, Vec<&PublishedPort>> = HashMap::new();
        for port in self.ports() {
            let key = HostPort { family: self.family, protocol: port.protocol, port: port.port };
            wanted.entry(key).or_default().push(port);
        }

        let numbers: HashSet<u16> = wanted.keys().map(|key| key.port).collect();
        let is_wanted = |rule_match: &Match| match rule_match {
            Match::DestinationPorts(ports) => ports.iter().any(|port| numbers.contains(port)),
            _ => false,
        };
        let jumps = tables.rules(NAT, HOSTPORT_DNAT, &|rule| rule.matches.iter().any(is_wanted))?;

        let mut chains: BTreeMap<&str, ChainJumps<'_>> = BTreeMap::new();
        for rule in jumps.iter().map(|jump| &jump.rule) {
            if let Some(chain) = rule.jump().filter(|chain| *chain != self.chain) {
                let owner_comment = rule.comment().unwrap_or_default();
                let summary = chains.entry(chain).or_insert(ChainJumps { owner_comment, has_unconditional: false });
                summary.has_unconditional |= is_unconditional(rule);
            }
        }

        // A jump's comment ends with a container id. That id shows whether the chain belongs to this container.
        let container_suffix = format!("id: {:?}", self.attachment.container);
        let mut existing = ExistingPorts::default();
        for (chain, ChainJumps { owner_comment, has_unconditional }) in chains {
            let rules = tables.rules(NAT, chain, &|_| true)?;
            let has_default_route = rules.iter().all(|listed| listed.rule.comment() != Some(NO_DEFAULT_ROUTE));
            let mut is_same_container_and_port = false;
            for redirection in rules.iter().filter_map(|listed| parse_redirection(&listed.rule)) {
                let mut same_port = wanted.get(&redirection.host_port()).into_iter().flatten();
                let Some(port) = same_port.find(|port| share_host_address(&redirection, port)) else { continue };
                if owner_comment.ends_with(&container_suffix) {
                    existing.redirections.push(redirection);
                    is_same_container_and_port = true;
                } else if self.publication.may_wait {
                    existing.is_used_by_other_container = true;
                } else if has_unconditional && self.publication.conditions.is_empty() {
                    let message = format!(
                        "port {}/{} is published by another container ({owner_comment}); choose another hostPort or \
                         hostIP, or remove that container; if it no longer exists, run `cnm prune NETWORK`",
                        port.port, port.protocol
                    );
                    return Err(KernelError::new(format!("publish port {port} of the host"), EADDRINUSE, message));
                }
            }
            if is_same_container_and_port {
                existing.has_default_route |= has_default_route;
                let jumps = tables.jumps(NAT, HOSTPORT_DNAT, chain)?.into_iter();
                existing.interface_jumps.extend(jumps.filter(|jump| jump.rule.in_interface.is_some()));
            }
        }
        Ok(existing)
    }

    pub(super) fn missing(&self, tables: &mut Tables<'_>) -> Result<Vec<RequiredRule>, KernelError> {
        let mut missing = tables.missing([self.shared_rules(), self.container_rules(), self.jumps()].concat())?;
        // Do not require the RETURN rule for loopback addresses: it is missing if the reference plugin has created the
        // chain.
        missing.retain(|required| required.rule.target != Some(Target::Return));
        if !self.publication.conditions.is_empty() {
            // iptables may print the matches from `conditionsV4` and `conditionsV6` differently from the configuration.
            // So compare the rules in `CNI-HOSTPORT-DNAT` only by protocol and ports.
            let packets = |rule: &Rule| {
                (
                    rule.protocol,
                    rule.matches.iter().find(|rule_match| matches!(rule_match, Match::DestinationPorts(_))).cloned(),
                )
            };
            let jumps = tables.jumps(NAT, HOSTPORT_DNAT, &self.chain)?;
            let exists =
                |required: &RequiredRule| jumps.iter().any(|jump| packets(&jump.rule) == packets(&required.rule));
            missing.retain(|required| required.chain != HOSTPORT_DNAT || !exists(required));
        }
        Ok(missing)
    }
}

/// A summary of the rules in `CNI-HOSTPORT-DNAT` that jump to one container's chain.
struct ChainJumps<'a> {
    /// The iptables comment of the first rule that jumps to the chain. It names the chain's network and container.
    owner_comment: &'a str,
    /// Whether at least one rule that jumps to the chain matches packets only by their protocol and destination port.
    has_unconditional: bool,
}

/// The existing rules for the host ports that a container wants to publish.
#[derive(Debug, Default)]
struct ExistingPorts {
    /// The DNAT targets that the same host ports have in the container's other networks.
    redirections: Vec<Redirection>,
    /// Whether the container has a default route through another network on which it publishes the same host ports.
    has_default_route: bool,
    /// Whether another container already publishes one of the requested host ports. That container must keep the port,
    /// so new jumps in `CNI-HOSTPORT-DNAT` must come after its jump.
    is_used_by_other_container: bool,
    /// The jumps with `-i <interface>` that the container's other networks have in `CNI-HOSTPORT-DNAT`. Such a jump
    /// matches only the clients in one network, and leads to the DNAT rules for the container's address in that
    /// network.
    interface_jumps: Vec<ListedRule>,
}

fn is_unconditional(rule: &Rule) -> bool {
    let Rule { source, destination, in_interface, out_interface, matches, .. } = rule;
    (source, destination, in_interface, out_interface) == (&None, &None, &None, &None)
        && matches.iter().all(|rule_match| matches!(rule_match, Match::Comment(_) | Match::DestinationPorts(_)))
}

/// Whether two published ports share a host address. A port without a host address is published at all addresses.
fn share_host_address(redirection: &Redirection, port: &PublishedPort) -> bool {
    redirection.host.is_none() || port.address().is_none() || redirection.host == port.address()
}
