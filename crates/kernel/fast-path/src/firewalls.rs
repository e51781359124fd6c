//! Tells the host's own firewall from the rules of cnm and of Kubernetes.

use std::collections::BTreeSet;

use model::KernelError;
use netlink::Attributes;
use nf_tables::definition::{FAST_PATH_TABLE, INET, TRACE_TABLE_PREFIX};
use nf_tables::wire::attributes::NFTA_TARGET_NAME;
use nf_tables::wire::{ChangedPlace, Nft, Table, TableFamily, expressions, verdict};

/// The table of kube-proxy's mode `nftables`.
const KUBE_PROXY_TABLE: &str = "kube-proxy";
/// The prefix of the chains that kube-proxy and kubelet have in iptables.
const KUBERNETES_PREFIX: &str = "KUBE-";
/// The table of the NetworkPolicies.
const POLICY_TABLE: &str = "cnm-policy";

/// A chain with a rule or a policy of the administrator, or of another program.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ForeignChain {
    /// Names the chain for people.
    pub(crate) place: String,
    pub(crate) uses_ipset: bool,
}

/// Whether all rules of a chain are cnm's or Kubernetes'.
pub(crate) fn is_managed(table: &str, chain: &str) -> bool {
    if table == INET.name {
        return chain != "admin";
    }
    let has_managed_name = [KUBERNETES_PREFIX, "CNM-", "CNI-"].iter().any(|prefix| chain.starts_with(prefix));
    table == KUBE_PROXY_TABLE || table.starts_with("cnm-") || (has_managed_name && chain != "CNI-ADMIN")
}

/// Whether a change of nftables can end an established connection. The rules of Kubernetes and of NetworkPolicies
/// judge only a connection's first packet.
pub(crate) fn may_end_connections(ChangedPlace { table, chain }: &ChangedPlace) -> bool {
    let is_harmless_table = [KUBE_PROXY_TABLE, POLICY_TABLE, FAST_PATH_TABLE].contains(&table.as_str());
    !is_harmless_table && !table.starts_with(TRACE_TABLE_PREFIX) && !chain.starts_with(KUBERNETES_PREFIX)
}

/// Returns the chains of nftables that drop by policy, or have a foreign rule other than a plain jump. The chain to
/// which a jump leads counts by itself.
pub(crate) fn list_in_nftables(nft: &mut Nft) -> Result<Vec<ForeignChain>, KernelError> {
    let mut foreign = Vec::new();
    for chain in nft.chains(None)?.iter().filter(|chain| !is_managed(&chain.table, &chain.name)) {
        let Some(family) = TableFamily::of_number(chain.family) else { continue };
        let table = Table::with_name(family, chain.table.clone());
        let kinds = BTreeSet::from_iter(nft.list_rules(table, Some(&chain.name), |rule| Some(RuleKind::of(rule)))?);
        if chain.state.has_policy_drop || kinds.iter().any(|kind| *kind != RuleKind::Jump) {
            let place = format!("chain {} of {table}", chain.name);
            foreign.push(ForeignChain { place, uses_ipset: kinds.contains(&RuleKind::WithIpset) });
        }
    }
    Ok(foreign)
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum RuleKind {
    Jump,
    WithIpset,
    Other,
}

impl RuleKind {
    fn of(rule: Attributes<'_>) -> Self {
        if expressions(rule).any(|(name, data)| name == b"match\0" && data.find(NFTA_TARGET_NAME) == Some(b"set\0")) {
            return Self::WithIpset;
        }
        let last = expressions(rule).last().filter(|(name, _)| name == b"immediate\0");
        let is_jump = last.and_then(|(_, data)| verdict(data)).is_some_and(|verdict| verdict.chain().is_some());
        if is_jump { Self::Jump } else { Self::Other }
    }
}
