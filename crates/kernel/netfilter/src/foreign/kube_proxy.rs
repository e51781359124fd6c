//! Recognises the rules by which kube-proxy refuses connections to a Kubernetes Service without endpoints. Their
//! comments name the Service.

use model::KernelError;
use netlink::{Attributes, read_text};
use nf_tables::wire::attributes::{NFTA_TARGET_INFO, NFTA_TARGET_NAME};
use nf_tables::wire::{DataType, Key, Nft, Set, Table, TableFamily, Value, expressions, rule_comment, rule_handle};

use crate::foreign::commands::Admitted;
use crate::foreign::refusal::{Refusal, is_iptables_table};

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
pub struct EmptyService {
    /// The Service's Kubernetes namespace.
    pub namespace: String,
    /// The Service's name.
    pub name: String,
    /// Whether the Service may use only this node's endpoints, and has endpoints elsewhere.
    pub is_local: bool,
}

impl EmptyService {
    /// Returns the Service for whose lack of endpoints the `connection` was refused, if that is the reason.
    pub fn of_refusal(refusal: &Refusal, connection: &Admitted) -> Result<Option<Self>, KernelError> {
        let Some((chain, handle)) = refusal.rules.last() else { return Ok(None) };
        if refusal.table.name == TABLE {
            return find_in_maps(refusal.table, chain, connection);
        }
        if !is_iptables_table(refusal.table) || !chain.starts_with("KUBE-") {
            return Ok(None);
        }
        let (mut nft, _) = Nft::open(&[])?;
        let read = |listed: Attributes<'_>| (rule_handle(listed) == *handle).then(|| iptables_comment(listed));
        Ok(nft.list_rules(refusal.table, Some(chain), read)?.pop().as_deref().and_then(Self::of_comment))
    }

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

/// Looks the connection's destination up in the map that has refused it in `chain`.
fn find_in_maps(table: Table, chain: &str, connection: &Admitted) -> Result<Option<EmptyService>, KernelError> {
    // The map's rule drops the packet itself, or goes to a chain that rejects it.
    let is_rejected = chain == "reject-chain";
    if !is_rejected && !chain.ends_with("endpoints-check") {
        return Ok(None);
    }

    let (mut nft, _) = Nft::open(&[])?;
    for map in MAPS.iter().filter(|map| map.table == table) {
        let key = match connection.server {
            Some(server) if map.name == SERVICES => Key::default().address(server.addr()),
            _ => Key::default(),
        };
        let key =
            key.bytes(&[connection.protocol.number()]).bytes(&connection.ports.start().to_be_bytes()).into_bytes();
        if let Some(element) = nft.elements(&[map])?.iter().find(|element| element.key == key) {
            let service = EmptyService::parse(&element.comment);
            return Ok(service.map(|service| EmptyService { is_local: !is_rejected, ..service }));
        }
    }
    Ok(None)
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
