//! The published ports of [`FakeFirewall`](crate::FakeFirewall).

use std::collections::BTreeMap;

use model::{AttachmentId, Backend, Family, KernelError, KernelNames, Publication, PublishedPort};

/// All publications, by backend (`true` is iptables) and owner tag.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct PublishedPorts(BTreeMap<(bool, String), (AttachmentId, Vec<Publication>)>);

fn key(attachment: &AttachmentId, publication: &Publication) -> (bool, String) {
    (publication.backend == Backend::Iptables, attachment.tag().to_string())
}

/// Returns what the kernel stores of a publication.
fn stored(publication: &Publication) -> Publication {
    Publication { may_wait: false, ..publication.clone() }
}

/// Returns the ports of a publication that have the IP version of its target.
fn ports(publication: &Publication) -> impl Iterator<Item = &PublishedPort> {
    let family = Family::of(publication.target.addr());
    publication.ports.iter().filter(move |port| port.is_of(family))
}

/// Whether two ports cannot be published at the same time.
fn overlap(port: &PublishedPort, other: &PublishedPort) -> bool {
    let addresses = (port.address(), other.address());
    (port.protocol, port.port) == (other.protocol, other.port)
        && (addresses.0.is_none() || addresses.1.is_none() || addresses.0 == addresses.1)
}

impl PublishedPorts {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Publishes ports, or returns `EADDRINUSE` if another container has one of them.
    pub(crate) fn publish(&mut self, attachment: &AttachmentId, publication: &Publication) -> Result<(), KernelError> {
        let family = Family::of(publication.target.addr());
        let others = self.0.values().filter(|(other, _)| other.container != attachment.container);
        for (other, publications) in others {
            let can_share = |existing: &&Publication| match (publication.ingress, existing.ingress) {
                (true, true) => existing.device == publication.device,
                (false, false) => publication.may_wait,
                _ => false,
            };
            let publications = publications.iter().filter(|existing| !can_share(existing));
            for taken in publications.filter(|existing| Family::of(existing.target.addr()) == family).flat_map(ports) {
                if let Some(port) = ports(publication).find(|port| overlap(port, taken)) {
                    let what = format!("publish port {port} of the host");
                    let text = format!("port {taken} is published by container {}", other.container);
                    return Err(KernelError::new(what, crate::EADDRINUSE, text));
                }
            }
        }
        let entry = self.0.entry(key(attachment, publication)).or_insert_with(|| (attachment.clone(), Vec::new()));
        // An attachment has one publication for each IP version. A new one replaces it.
        entry.1.retain(|existing| Family::of(existing.target.addr()) != family);
        entry.1.push(stored(publication));
        Ok(())
    }

    pub(crate) fn has(&self, attachment: &AttachmentId, publication: &Publication) -> bool {
        self.0
            .get(&key(attachment, publication))
            .is_some_and(|(_, publications)| publications.contains(&stored(publication)))
    }

    pub(crate) fn delete(&mut self, attachment: &AttachmentId, publication: &Publication) {
        if let Some((_, publications)) = self.0.get_mut(&key(attachment, publication)) {
            publications.retain(|other| *other != stored(publication));
        }
        self.0.retain(|_, (_, publications)| !publications.is_empty());
    }

    pub(crate) fn delete_all(&mut self, attachment: &AttachmentId) {
        let tag = attachment.tag().to_string();
        self.0.retain(|(_, other), _| *other != tag);
    }

    pub(crate) fn remove_invalid(&mut self, network: &str, valid: &[AttachmentId]) {
        self.0.retain(|_, (attachment, _)| attachment.network != network || valid.contains(attachment));
    }

    /// Returns one line for each port, for a snapshot.
    pub(crate) fn lines(&self) -> impl Iterator<Item = String> {
        self.0.values().flat_map(|(attachment, publications)| {
            publications.iter().flat_map(move |publication| {
                ports(publication).map(move |port| {
                    let Publication { target, backend, .. } = publication;
                    format!(
                        "port {port} of {} leads to {} port {} ({backend:?})",
                        attachment.tag(),
                        target,
                        port.target_port
                    )
                })
            })
        })
    }
}
