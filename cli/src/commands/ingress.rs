//! Ports that all hosts of an overlay publish: which containers have them, and hosts without a container.

use std::collections::BTreeMap;

use agent_protocol::status::Status;
use cni::json::Node;
use cni::{Code, Error};
use linux::{Linux, named_netns};
use model::{LockMode, Protocol, network_group};

use crate::cache::Attachment;
use crate::commands::request::DEFAULT_IFNAME;
use crate::configuration::Network;
use crate::plugin_chain::{attach, detach, join_errors};
use crate::podman::copies::has_copy;
use crate::runtime::{Runtime, lock_network};

/// A port that all hosts of an overlay publish.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PublishedPort {
    pub(super) network: String,
    /// `8080/tcp`
    pub(super) port: String,
    /// The containers that have the port, each with its host.
    pub(super) containers: Vec<String>,
}

/// The ports in the answer of `overlay-agent`.
pub(super) fn ports_of_hosts(status: &Status) -> Vec<PublishedPort> {
    let mut ports: BTreeMap<(&str, u16, u8), Vec<String>> = BTreeMap::new();
    for network in &status.networks {
        for one in &network.endpoints {
            for port in &one.endpoint.ports {
                let containers = ports.entry((&network.definition.name, port.port, port.protocol)).or_default();
                let text = format!("{} ({})", one.endpoint.short_name(), one.host);
                // A container with IPv4 and IPv6 has the port twice.
                if !containers.contains(&text) {
                    containers.push(text);
                }
            }
        }
    }
    let port = |((network, port, protocol), containers): ((&str, u16, u8), Vec<String>)| {
        let protocol = Protocol::of_number(protocol).map_or_else(|| protocol.to_string(), |known| known.to_string());
        PublishedPort { network: network.to_owned(), port: format!("{port}/{protocol}"), containers }
    };
    ports.into_iter().map(port).collect()
}

/// Whether all hosts publish the ports of a network.
pub(crate) fn has_ingress(network: &Network) -> bool {
    network.plugins.first().is_some_and(|plugin| {
        plugin.kind == "vxlan-overlay" && Node::root(&plugin.conf).flag("ingress").unwrap_or_default()
    })
}

/// Calls [`join`] for the selected networks that have `ingress`, also after a failure.
///
/// # Errors
/// All errors of [`join`].
pub(crate) fn join_all(runtime: &Runtime, is_selected: impl Fn(&Network) -> bool) -> Result<(), Error> {
    let mut networks = runtime.networks()?;
    // Without a copy, the links of a network would stay when podman removes it.
    let is_removable = |network: &Network| !network.metadata().created_by_podman || has_copy(&network.name);
    networks.retain(|network| has_ingress(network) && is_removable(network) && is_selected(network));
    let join =
        |network: &Network| join(runtime, network).map_err(|error| error.context(format!("network {}", network.name)));
    let errors: Vec<Error> = networks.iter().filter_map(|network| join(network).err()).collect();
    if errors.is_empty() { Ok(()) } else { Err(join_errors(&errors)) }
}

/// Creates what is missing of the links and rules of a network with `ingress`, so that this host publishes the ports without a
/// container. Does nothing if it has one, or if the network was removed since it was read.
///
/// An empty sandbox is connected for a moment. The links and rules stay.
///
/// # Errors
/// If it cannot be connected. Then nothing is left of it.
pub(crate) fn join(runtime: &Runtime, network: &Network) -> Result<(), Error> {
    let _lock = lock_network(&network.name, LockMode::Exclusive)?;
    if !network.file.exists() {
        return Ok(());
    }
    let name = format!("cnm-ingress-{:08x}", network_group(&network.name));
    let failed = |error: std::io::Error| Error::new(Code::InvalidNetns, format!("cannot create a sandbox: {error}"));
    let path = named_netns::path(&name);
    let attachment = Attachment {
        network: network.name.clone(),
        container_id: name.clone(),
        ifname: DEFAULT_IFNAME.to_owned(),
        netns: path.to_string_lossy().into_owned(),
        config: network.bytes.clone(),
        ..Attachment::default()
    };
    if path.exists() {
        // An earlier command was killed.
        detach(runtime, &attachment)?;
        named_netns::remove(&name).map_err(failed)?;
    }
    if lifecycle::connected_endpoints(&mut Linux::open(None)?)?.iter().any(|owner| owner.network == network.name) {
        return Ok(());
    }
    named_netns::create(&name).map_err(failed)?;
    let joined = attach(runtime, network, &attachment, false)
        .and_then(|result| detach(runtime, &Attachment { result: Some(result), ..attachment }));
    joined.and(named_netns::remove(&name).map_err(failed))
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;
    use serde_json::json;

    use super::*;

    #[test]
    fn the_containers_of_each_port_are_listed_once() {
        let endpoint = |host: &str, name: &str, targets: &[&str]| {
            let ports: Vec<_> =
                targets.iter().map(|target| json!({"protocol": 6, "port": 8080, "target": target})).collect();
            json!({"host": host, "mac": "02:42:0a:5e:07:03", "addresses": [], "names": ["id", name], "ports": ports})
        };
        let endpoints = [
            endpoint("one", "web1", &["10.94.1.2:80", "[fd00::2]:80"]),
            endpoint("two", "web2", &["10.94.2.2:80"]),
            endpoint("two", "db", &[]),
        ];
        let network =
            json!({"name": "shop", "vni": 94, "port": 4789, "mtu": 1450, "subnets": [], "endpoints": endpoints});
        let status = Status::deserialize(json!({"networks": [network]})).unwrap();
        let containers = vec!["web1 (one)".into(), "web2 (two)".into()];
        let expected = PublishedPort { network: "shop".into(), port: "8080/tcp".into(), containers };
        assert_eq!(ports_of_hosts(&status), [expected]);
    }
}
