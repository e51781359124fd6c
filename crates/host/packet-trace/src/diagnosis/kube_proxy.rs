//! Recognises the rules by which kube-proxy refuses connections to a Kubernetes Service without endpoints. Their
//! comments name the Service.

use std::net::IpAddr;

use cni_protocol::Error;
use model::KernelError;
use netfilter::refusal::is_iptables_table;
use netlink::{Attributes, read_text};
use nf_tables::wire::attributes::{NFTA_TARGET_INFO, NFTA_TARGET_NAME};
use nf_tables::wire::{DataType, Key, Nft, Set, Table, TableFamily, Value, expressions, rule_comment, rule_handle};

use crate::packet::{TCP, UDP};
use crate::path::Hop;
use crate::probe::Protocol;
use crate::report::{Cause, Fault};
use crate::tracer::{Action, MatchedRule};

/// The table of kube-proxy's mode `nftables`.
const TABLE: &str = "kube-proxy";
const SERVICES: &str = "no-endpoint-services";
const NODE_PORTS: &str = "no-endpoint-nodeports";

/// The maps of Services without endpoints in the mode `nftables`: by address and port, and by node port.
static MAPS: [Set; 4] = [
    map(TableFamily::Ipv4, SERVICES, &[DataType::Ipv4, DataType::Protocol, DataType::Port]),
    map(TableFamily::Ipv6, SERVICES, &[DataType::Ipv6, DataType::Protocol, DataType::Port]),
    map(TableFamily::Ipv4, NODE_PORTS, &[DataType::Protocol, DataType::Port]),
    map(TableFamily::Ipv6, NODE_PORTS, &[DataType::Protocol, DataType::Port]),
];

const fn map(family: TableFamily, name: &'static str, key: &'static [DataType]) -> Set {
    Set { table: Table { family, name: TABLE }, name, key, value: Value::Verdict, intervals: false, anonymous_id: 0 }
}

/// A Service to which kube-proxy forwards no connection.
#[derive(Debug, PartialEq, Eq)]
struct EmptyService {
    namespace: String,
    name: String,
    /// Whether the Service may use only this node's endpoints, and has endpoints elsewhere.
    is_local: bool,
}

impl EmptyService {
    /// Parses `NAMESPACE/NAME` or `NAMESPACE/NAME:PORT`.
    fn parse(service_port: &str) -> Option<Self> {
        let (namespace, name) = service_port.split(':').next()?.split_once('/')?;
        Some(Self { namespace: namespace.into(), name: name.into(), is_local: false })
    }

    /// Parses the comment of a rule in the mode `iptables`, like `shop/api:http has no local endpoints`.
    fn of_comment(comment: &str) -> Option<Self> {
        match comment.split_once(' ')? {
            (service_port, "has no endpoints") => Self::parse(service_port),
            (service_port, "has no local endpoints") => Some(Self { is_local: true, ..Self::parse(service_port)? }),
            _ => None,
        }
    }
}

/// Restates the `cause` of a packet that `rule` has dropped, if the packet was for a Service without endpoints.
pub(super) fn restate(cause: Cause, hop: &Hop<'_>, rule: &MatchedRule, protocol: Protocol) -> Result<Cause, Error> {
    let service = if rule.table_name() == TABLE {
        hop.namespace.run(|| find_in_maps(hop, rule, protocol))??
    } else if is_iptables_table(rule.table) && rule.chain.starts_with("KUBE-") {
        hop.namespace.run(|| read_comment(rule))??.as_deref().and_then(EmptyService::of_comment)
    } else {
        None
    };
    let Some(EmptyService { namespace, name, is_local }) = service else { return Ok(cause) };

    let describe = format!("`kubectl --namespace {namespace} describe service {name}`");
    let (problem, advice) = if is_local {
        let advice = format!("use a node with one of its pods, or change the traffic policy that {describe} shows");
        ("no endpoints on this node, and its traffic policy is Local", advice)
    } else {
        ("no endpoints", format!("start a pod that gets ready, and that matches the selector that {describe} shows"))
    };
    let cause = cause.restate(format!("the Service {namespace}/{name} has {problem}"));
    Ok(cause.with_advice(advice).with_fault(Fault::NoEndpoints))
}

/// Looks the packet's destination up in the map that has refused it.
fn find_in_maps(hop: &Hop<'_>, rule: &MatchedRule, protocol: Protocol) -> Result<Option<EmptyService>, KernelError> {
    let destination = hop.checkpoint.headers.destination;
    let protocol = if protocol == Protocol::Tcp { TCP } else { UDP };
    // The map's rule drops the packet itself, or goes to a chain that rejects it.
    let is_rejected =
        hop.rules.iter().any(|other| other.action == Action::Jump(rule.chain.clone())) && rule.chain == "reject-chain";
    if !is_rejected && !rule.chain.ends_with("endpoints-check") {
        return Ok(None);
    }

    let (mut nft, _) = Nft::open(&[])?;
    for map in MAPS.iter().filter(|map| map.table == rule.table) {
        let address: Option<IpAddr> = (map.name == SERVICES).then(|| destination.ip());
        let key = address.map_or_else(Key::default, |address| Key::default().address(address));
        let key = key.bytes(&[protocol]).bytes(&destination.port().to_be_bytes()).into_bytes();
        if let Some(element) = nft.elements(&[map])?.iter().find(|element| element.key == key) {
            let service = EmptyService::parse(&element.comment);
            return Ok(service.map(|service| EmptyService { is_local: !is_rejected, ..service }));
        }
    }
    Ok(None)
}

fn read_comment(rule: &MatchedRule) -> Result<Option<String>, KernelError> {
    let (mut nft, _) = Nft::open(&[])?;
    let read = |listed: Attributes<'_>| (rule_handle(listed) == rule.handle).then(|| iptables_comment(listed));
    Ok(nft.list_rules(rule.table, Some(&rule.chain), read)?.pop())
}

/// Returns a rule's comment. Depending on its version, iptables stores it in a match, or as nft does.
fn iptables_comment(rule: Attributes<'_>) -> String {
    let mut matches = expressions(rule).filter(|(name, _)| *name == b"match\0").map(|(_, data)| data);
    let comment = matches.find(|data| data.find(NFTA_TARGET_NAME) == Some(b"comment\0"));
    comment.and_then(|data| data.find(NFTA_TARGET_INFO)).map_or_else(|| rule_comment(rule), read_text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_comment_about_endpoints_names_a_service() {
        let api = |is_local| Some(EmptyService { namespace: "shop".into(), name: "api".into(), is_local });
        assert_eq!(EmptyService::of_comment("shop/api has no endpoints"), api(false));
        assert_eq!(EmptyService::of_comment("shop/api:http has no local endpoints"), api(true));
        assert_eq!(EmptyService::of_comment("shop/api:http traffic not accepted by KUBE-FW-X"), None);
    }
}
