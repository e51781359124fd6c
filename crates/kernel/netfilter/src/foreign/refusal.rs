//! Classifies the firewall rule that has refused a traced packet, and chooses the commands that admit such packets.

use model::{Family, KernelError};
use nf_tables::wire::{Effect, HookPoint, Nft, Table, TableFamily};

use crate::foreign::commands::{Admitted, FirewallCommand};
use crate::foreign::forward_accept::DOCKER_CHAIN;
use crate::foreign::other_tables::{can_hold_native_rules, read_chain};
use crate::foreign::settings::{FirewallSettings, table_name};
use crate::nftables::features::allow_lists::parse_allow_list_chain;

/// Prefixes of table and chain names, each with the program that creates such tables or chains.
const PROGRAM_PREFIXES: [(&str, &str); 8] = [
    ("cnm", "cnm"),
    ("firewalld", "firewalld"),
    ("ufw", "ufw"),
    ("docker", "Docker"),
    ("kube-", "Kubernetes"),
    ("netavark", "netavark"),
    ("f2b-", "fail2ban"),
    ("libvirt", "libvirt"),
];
/// The chains that cnm and Docker create for the administrator's own rules.
const ADMINISTRATOR_CHAINS: [&str; 2] = ["admin", DOCKER_CHAIN];

/// Whether a refusal is somebody's decision about the packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RefusalKind {
    /// The default of a base chain or of a firewalld zone, which cnm's accept rules can override.
    Default,
    /// A rule without a condition, in a chain that has exceptions of its own, and that every packet enters.
    CatchAll,
    /// A rule for certain packets.
    Explicit,
}

/// A rule that a packet has matched, by its chain and handle. The handle is `None` for the chain's policy.
pub type RuleId = (String, Option<u64>);

/// The refusal of a packet by a rule or by a chain's policy.
#[derive(Debug, Clone)]
pub struct Refusal {
    /// The table of the rule.
    pub table: Table,
    /// The hook of the base chain.
    pub hook: HookPoint,
    /// The jumps that have led from the base chain to the rule, followed by the rule itself.
    pub rules: Vec<RuleId>,
    /// All chains to which the packet has jumped in that table.
    pub visited_chains: Vec<String>,
    /// The result of [`Refusal::classify`].
    pub kind: RefusalKind,
}

impl Refusal {
    /// Finds out whether the last of the `rules` is a default. Call it in the network namespace of the table.
    pub fn classify(table: Table, rules: &[RuleId], family: Family) -> Result<RefusalKind, KernelError> {
        let ([(base_chain, Some(first_handle)), ..], [.., (last_chain, _)]) = (rules, rules) else {
            return Ok(RefusalKind::Default);
        };
        // These chains reject what no zone or policy has accepted. The administrator's own rules are in other chains.
        if table.name == "firewalld" && (last_chain.ends_with("_POLICIES") || last_chain == base_chain) {
            return Ok(RefusalKind::Default);
        }

        let (mut nft, _) = Nft::open(&[])?;
        let (listed, default) = read_chain(&mut nft, table, base_chain, family)?;
        if default.refuses && listed[default.start..].iter().any(|rule| rule.handle == *first_handle) {
            return Ok(RefusalKind::Default);
        }
        for (chain, handle) in rules {
            let effect = nft.rules(table, chain)?.into_iter().find(|rule| Some(rule.handle) == *handle);
            if !effect.is_some_and(|rule| rule.effect.refuses_all(family) || matches!(rule.effect, Effect::Jump(_))) {
                return Ok(RefusalKind::Explicit);
            }
        }
        Ok(RefusalKind::CatchAll)
    }

    /// Returns the table, like `inet filter`, if the refusal is the default of a forward chain to which cnm adds no
    /// accept rules, because the setting `allowedTables` does not list that table.
    pub fn find_unlisted_table(&self) -> Result<Option<String>, KernelError> {
        let is_ip = matches!(self.table.family, TableFamily::Inet | TableFamily::Ipv4 | TableFamily::Ipv6);
        let is_forward_default = is_ip && self.hook == HookPoint::Forward && self.kind == RefusalKind::Default;
        if !is_forward_default || self.program() == Some("cnm") || !can_hold_native_rules(self.table, self.base_chain())
        {
            return Ok(None);
        }
        let table = table_name(self.table);
        Ok((FirewallSettings::read()?.allows_rules_in(&table) != Some(true)).then_some(table))
    }

    fn chain(&self) -> &str {
        self.rules.last().map_or("", |(chain, _)| chain)
    }

    fn base_chain(&self) -> &str {
        self.rules.first().map_or("", |(chain, _)| chain)
    }

    /// Returns the program that manages the rule. `None` for an administrator's rule, or an unknown program.
    #[must_use]
    pub fn program(&self) -> Option<&'static str> {
        if ADMINISTRATOR_CHAINS.contains(&self.chain()) {
            return None;
        }
        // A name like `FORWARD` does not show who has set the chain's policy, but an active ufw sets it.
        if self.is_policy() && self.has_passed_ufw_user_rules() {
            return Some("ufw");
        }
        let names = [self.table.name, self.chain()].map(str::to_ascii_lowercase);
        let is_in_names = |prefix| names.iter().any(|name| name.starts_with(prefix));
        PROGRAM_PREFIXES.into_iter().find(|(prefix, _)| is_in_names(*prefix)).map(|(_, program)| program)
    }

    /// Whether the packet has passed all rules of the base chain, and met its policy.
    #[must_use]
    pub fn is_policy(&self) -> bool {
        matches!(self.rules[..], [(_, None)])
    }

    /// Whether the packet has passed one of Docker's chains.
    #[must_use]
    pub fn has_passed_docker(&self) -> bool {
        self.visited_chains.iter().any(|chain| chain.starts_with("DOCKER"))
    }

    /// Whether the rule was added with `ufw deny` or `ufw reject`.
    #[must_use]
    pub fn is_ufw_user_rule(&self) -> bool {
        is_ufw_user_chain(self.chain())
    }

    fn has_passed_ufw_user_rules(&self) -> bool {
        self.visited_chains.iter().any(|chain| is_ufw_user_chain(chain))
    }

    /// If an allow-list has refused the packet, returns the hash of its network's name, and its key.
    #[must_use]
    pub fn allow_list(&self) -> Option<(&str, &'static str)> {
        let ("cnm", [.., (caller, _), _]) = (self.table.name, &self.rules[..]) else { return None };
        parse_allow_list_chain(caller)
    }

    /// Whether the rule is in a chain of firewalld that runs before the zone's accept rules.
    #[must_use]
    pub fn precedes_firewalld_zone(&self) -> bool {
        self.chain().ends_with("_deny") || self.chain().ends_with("_pre")
    }

    /// Returns the commands that let `packets` and their replies pass. `rule_text` is the rule as iptables prints it.
    /// `None` if an added rule would not help, or would be lost with the next change by the rule's program.
    #[must_use]
    pub fn admit(&self, packets: &Admitted, rule_text: &str) -> Option<Vec<FirewallCommand>> {
        let command = match self.program() {
            None => return Some(self.insert_rules(packets)),
            Some("ufw") => self.admit_in_ufw(packets, rule_text)?,
            Some("firewalld") if self.hook == HookPoint::Input && !self.precedes_firewalld_zone() => {
                let mut zones = self.visited_chains.iter().filter_map(|chain| chain.strip_prefix("filter_IN_"));
                packets.in_firewalld(zones.find(|zone| !zone.starts_with("policy_"))?)
            }
            Some(_) => return None,
        };
        Some(vec![FirewallCommand::lasting(command)])
    }

    fn admit_in_ufw(&self, packets: &Admitted, rule_text: &str) -> Option<String> {
        // A rule in /etc/ufw/before.rules precedes all that `ufw allow` can add.
        if !self.has_passed_ufw_user_rules() {
            return None;
        }
        // ufw does not prepend a rule for the same packets as an existing one, but `allow` replaces that rule.
        let is_same_rule = packets.client.zip(packets.server).is_some_and(|(client, server)| {
            [format!("-s {client} "), format!("-d {server} "), "--dport".into()]
                .iter()
                .all(|part| rule_text.contains(part))
        });
        let allow = if self.is_ufw_user_rule() && !is_same_rule { "prepend allow" } else { "allow" };
        Some(packets.in_ufw(&match self.hook {
            HookPoint::Forward => format!("route {allow}"),
            HookPoint::Input => allow.to_owned(),
            _ => format!("{allow} out"),
        }))
    }

    fn insert_rules(&self, packets: &Admitted) -> Vec<FirewallCommand> {
        let chain = self.base_chain();
        // nft's users also call a table `ip filter`, but write its chains in lower case.
        let is_iptables = is_iptables_table(self.table) && chain == chain.to_ascii_uppercase();
        let [request, reply] = match self.table.name {
            name if !is_iptables => packets.in_nftables(&format!("{} {name}", self.table.family), chain),
            // Docker moves its own rules to the top of FORWARD when it starts, and leaves this chain alone.
            "filter" if self.has_passed_docker() => packets.in_iptables(DOCKER_CHAIN),
            "filter" => packets.in_iptables(chain),
            name => packets.in_iptables(&format!("{chain} -t {name}")),
        };
        if self.hook == HookPoint::Forward { vec![request, reply] } else { vec![request] }
    }
}

/// Whether a table has the family and the name of one of iptables' tables.
#[must_use]
pub fn is_iptables_table(table: Table) -> bool {
    ["filter", "mangle", "nat", "raw", "security"].contains(&table.name)
        && matches!(table.family, TableFamily::Ipv4 | TableFamily::Ipv6)
}

fn is_ufw_user_chain(chain: &str) -> bool {
    chain.starts_with("ufw-user-") || chain.starts_with("ufw6-user-")
}
