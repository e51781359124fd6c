//! Installs, compares and deletes the rules for published ports, with either backend: nftables or iptables. Also
//! recognises and deletes the rules that the reference plugin `portmap` has written before cnm replaced it.

use std::collections::HashSet;

use itertools::Itertools;
use model::errno::EADDRINUSE;
use model::{AttachmentId, Backend, Family, Intent, KernelError, KernelNames, OwnerTag, Protocol, Publication};
use nf_tables::wire::{Nft, Reply};
use nix::net::if_::if_nametoindex;
use system::user_namespace::is_rootless_podman;

use crate::conntrack;
use crate::errors::Errors;
use crate::firewall::host::{HostFirewall, explain_missing_feature};
use crate::firewall::overlay::check_ingress_enabled;
use crate::iptables;
use crate::iptables::host_ports::{Compared, Occasion};
use crate::iptables::interfaces::Interfaces;
use crate::nftables::features::allow_lists::host_ports;
use crate::nftables::ports::direct::{self, DirectPorts};
use crate::nftables::{self, reference};
use crate::redirection::{HostPort, Redirection};

/// Returns the requests to publish ports (`Intent::Publish`).
fn all_publications(intents: &[Intent]) -> Vec<&Publication> {
    intents.iter().filter_map(Intent::publication).collect()
}

/// Returns the requests to publish ports that select this backend.
fn publications(intents: &[Intent], backend: Backend) -> Vec<&Publication> {
    all_publications(intents).into_iter().filter(|publication| publication.backend == backend).collect()
}

pub(super) fn has_iptables_ports(intents: &[Intent]) -> bool {
    !publications(intents, Backend::Iptables).is_empty()
}

/// Fails if rootless podman publishes a port without an address in a network with `defaultHostIP`. podman itself
/// listens at all of the host's addresses then, outside of the namespace that has cnm's rules.
fn refuse_confined_ports_if_rootless(network: &str, publications: &[&Publication]) -> Result<(), KernelError> {
    let Some(port) = publications.iter().find_map(|publication| publication.confined_ports.first()) else {
        return Ok(());
    };
    if !is_rootless_podman() {
        return Ok(());
    }
    let option = port.to_string().replace('/', &format!(":{}/", port.target_port));
    let message = format!(
        "rootless podman would open it at all addresses, despite the option host_binding_ipv4 of network {network}; \
         name the address: -p {option}"
    );
    Err(KernelError::other(format!("publish port {}", port.port), message))
}

impl HostFirewall {
    /// Publishes ports, and deletes the conntrack entries that still lead to an old destination.
    pub(super) fn install_ports(&mut self, attachment: &AttachmentId, intents: &[Intent]) -> Result<(), KernelError> {
        let all = all_publications(intents);
        if all.is_empty() {
            return Ok(());
        }
        // A repair must still restore a running container's ports.
        if !self.has_differences {
            refuse_confined_ports_if_rootless(&attachment.network, &all)?;
        }
        let mut by_nftables = publications(intents, Backend::Nftables);
        let mut by_iptables = Vec::new();
        for publication in publications(intents, Backend::Iptables) {
            match self.choose_backend(attachment, publication)? {
                Backend::Nftables => by_nftables.push(publication),
                Backend::Iptables => by_iptables.push(publication),
            }
        }

        let direct_ports = DirectPorts::new(attachment, &all);
        if !by_nftables.is_empty() {
            self.publish_with_nftables(attachment, &by_nftables, &direct_ports)?;
        } else if let Some(nft) = self.nft()? {
            let replies = nft.ask(&direct_ports.requests())?.replies;
            direct_ports.install(nft, &replies)?;
        }
        let mut interfaces = Interfaces::new(&attachment.network, self.list_links);
        let occasion = if self.has_differences { Occasion::Repair } else { Occasion::Add };
        for publication in by_iptables {
            let mut valid_redirections =
                iptables::host_ports::install(self.nft()?, attachment, publication, &mut interfaces, occasion)?;
            self.has_shared_port |= !valid_redirections.is_empty();
            let redirections: Vec<Redirection> = Redirection::of(publication).collect();
            valid_redirections.extend_from_slice(&redirections);
            conntrack::delete_misdirected(&redirections, &valid_redirections, self.is_own_address)?;
        }
        Ok(())
    }

    /// Returns the backend for a publication that requests iptables.
    ///
    /// Packets pass iptables before cnm's nftables rules, so iptables would take a port away from a container that has
    /// it with nftables. Such a port is an error, unless the publication may wait. It can wait only in nftables.
    fn choose_backend(&mut self, attachment: &AttachmentId, publication: &Publication) -> Result<Backend, KernelError> {
        let is_repair = self.has_differences;
        let Some(nft) = self.nft()? else { return Ok(Backend::Iptables) };
        let conflict = match nftables::ports::check_ports_free(nft, attachment, publication) {
            Err(error) if error.errno == EADDRINUSE => error,
            result => return result.map(|()| Backend::Iptables),
        };

        // The other container may be the one that waits. That is so if this container has its iptables rules, or if
        // it has lost them.
        let has_lost_rules = is_repair && !nftables::ports::exist(nft, &attachment.tag())?;
        if iptables::host_ports::exist(Some(nft), attachment, &[publication])? {
            return Ok(Backend::Iptables);
        }
        if !publication.may_wait {
            return Err(conflict);
        }
        Ok(if has_lost_rules { Backend::Iptables } else { Backend::Nftables })
    }

    fn publish_with_nftables(
        &mut self,
        attachment: &AttachmentId,
        publications: &[&Publication],
        direct_ports: &DirectPorts<'_>,
    ) -> Result<(), KernelError> {
        // Packets pass iptables first. So a container that may wait for a port in iptables does so without a check. A
        // repair must restore the container's other ports, even if one port is taken.
        let refuses_used_ports = !self.has_differences && publications.iter().any(|publication| !publication.may_wait);
        let nft = self.required_nft()?;
        for publication in publications.iter().filter(|publication| publication.ingress) {
            check_ingress_enabled(nft, publication)?;
        }

        let iptables_requests = iptables::host_ports::requests();
        let requests = [&iptables_requests[..], &direct_ports.requests()].concat();
        let mut prepare = |nft: &mut Nft, replies: &[Reply]| {
            let (iptables_replies, direct_replies) = replies.split_at(iptables_requests.len());
            if refuses_used_ports {
                iptables::host_ports::check_ports_free(nft, iptables_replies, attachment, publications)?;
            }
            direct_ports.install(nft, direct_replies)
        };
        let valid_redirections = nftables::ports::install(nft, attachment, publications, &requests, &mut prepare)
            .map_err(|error| explain_missing_feature(error, nft))?;
        // With portmap's keys `conditionsV4` and `conditionsV6`, only matching packets may reach a port. Such ports
        // need rules of their own.
        nftables::ports::conditions::install(nft, attachment, publications)?;

        let redirections: Vec<Redirection> = publications.iter().copied().flat_map(Redirection::of).collect();
        let is_own = |port: &Redirection| publications.iter().any(|one| one.target.addr() == port.target.ip());
        self.has_shared_port |= !valid_redirections.iter().all(is_own);
        conntrack::delete_misdirected(&redirections, &valid_redirections, self.is_own_address)
    }

    /// Returns the redirections of all published ports on this host, from both backends. Includes ports that wait for
    /// another container to release the same host port.
    pub fn redirections(&mut self) -> Result<Vec<Redirection>, KernelError> {
        let mut redirections = iptables::host_ports::list_redirections(self.nft()?)?;
        if let Some(nft) = self.nft()? {
            redirections.extend(nftables::ports::list_redirections(nft)?);
        }
        Ok(redirections)
    }

    /// Returns the host ports that both backends publish: each with its redirection in iptables, and in nftables.
    pub fn redirections_in_both_backends(&mut self) -> Result<Vec<[Redirection; 2]>, KernelError> {
        let in_iptables = iptables::host_ports::list_redirections(self.nft()?)?;
        let by_port = in_iptables.into_iter().into_group_map_by(Redirection::host_port);
        let mut pairs = Vec::new();
        if !by_port.is_empty()
            && let Some(nft) = self.nft()?
        {
            for second in nftables::ports::list_redirections(nft)? {
                let overlaps =
                    |first: &&Redirection| first.host.zip(second.host).is_none_or(|(one, other)| one == other);
                let firsts = by_port.get(&second.host_port()).into_iter().flatten().filter(overlaps);
                pairs.extend(firsts.map(|first| [first.clone(), second.clone()]));
            }
        }
        Ok(pairs)
    }

    /// Returns where the host `ports` of one container's `attachments` lead the clients outside of its networks. The
    /// first redirection for a port and host address counts.
    pub fn port_targets(
        &mut self,
        attachments: &[AttachmentId],
        ports: &[(Family, Protocol, u16)],
    ) -> Result<Vec<Redirection>, KernelError> {
        // Packets pass iptables first.
        let mut targets = iptables::host_ports::list_in_order(self.nft()?, attachments)?;
        if let Some(nft) = self.nft()? {
            let ports =
                Vec::from_iter(ports.iter().map(|&(family, protocol, port)| HostPort { family, protocol, port }));
            targets.extend(nftables::ports::targets(nft, attachments, &ports)?);
        }
        Ok(targets)
    }

    /// Compares an attachment's published ports with the kernel's rules, and returns a message for each difference.
    pub(super) fn compare_ports(
        &mut self,
        attachment: &AttachmentId,
        intents: &[Intent],
    ) -> Result<Vec<String>, KernelError> {
        let mut differences = Vec::new();
        let by_nftables = publications(intents, Backend::Nftables);
        if !by_nftables.is_empty() {
            let nft = self.required_nft()?;
            differences = nftables::ports::compare(nft, attachment, &by_nftables)?;
            differences.extend(nftables::ports::conditions::compare(nft, attachment, &by_nftables)?);
            // Report no differences if the attachment has rules in the format of the reference plugin `portmap`. That
            // plugin may have published the ports before cnm was installed.
            if !differences.is_empty()
                && (reference::has_ports(nft, attachment)?
                    || iptables::host_ports::exist(Some(nft), attachment, &by_nftables)?)
            {
                differences.clear();
            }
        }

        differences.extend(self.compare_iptables_ports(attachment, intents, Compared::Reference)?);

        let all = all_publications(intents);
        // The containers of the reference plugin have no chain for direct ports.
        if !all.is_empty()
            && let Some(nft) = self.nft()?
            && direct::has_chain(nft, &attachment.tag())?
        {
            differences.extend(DirectPorts::new(attachment, &all).compare(nft)?);
        }
        Ok(differences)
    }

    /// Like [`Self::compare_ports`], for the rules that the reference plugin does not create.
    pub(super) fn compare_port_additions(
        &mut self,
        attachment: &AttachmentId,
        intents: &[Intent],
    ) -> Result<Vec<String>, KernelError> {
        let mut differences = Vec::new();
        let all = all_publications(intents);
        if !all.is_empty()
            && let Some(nft) = self.nft()?
        {
            differences.extend(DirectPorts::new(attachment, &all).compare(nft)?);
        }
        differences.extend(self.compare_iptables_ports(attachment, intents, Compared::Additions)?);
        Ok(differences)
    }

    fn compare_iptables_ports(
        &mut self,
        attachment: &AttachmentId,
        intents: &[Intent],
        compared: Compared,
    ) -> Result<Vec<String>, KernelError> {
        let mut differences = Vec::new();
        for publication in publications(intents, Backend::Iptables) {
            let missing = iptables::host_ports::compare(self.nft()?, attachment, publication, compared)?;
            // Do not report missing iptables rules if nftables publishes the ports instead. The default backend depends
            // on the state of the host, so ADD may have used a different backend than this call does.
            let is_in_nftables = |nft| Ok(nftables::ports::compare(nft, attachment, &[publication])?.is_empty());
            if !missing.is_empty() && !self.nft()?.map_or(Ok::<_, KernelError>(false), is_in_nftables)? {
                differences.extend(missing);
            }
        }
        Ok(differences)
    }

    /// Deletes an attachment's published ports from both backends. Also deletes the conntrack entries that lead to
    /// these ports.
    pub(super) fn remove_ports(&mut self, attachment: &AttachmentId) -> Result<(), KernelError> {
        let mut interfaces = Interfaces::new(&attachment.network, self.list_links);
        let mut errors = Errors::default();
        let mut nft = errors.ok_or_store(self.nft()).flatten();
        let mut deleted = Vec::new();
        if let Some(nft) = &mut nft {
            deleted = errors.ok_or_store(nftables::ports::delete(nft, &attachment.tag())).unwrap_or_default();
            errors.add(host_ports::delete(nft, |tag| *tag == attachment.tag()));
            errors.add(direct::remove(nft, &attachment.tag()));
            errors.add(reference::delete_ports(nft, attachment));
        }
        errors.add(iptables::host_ports::remove(nft, attachment, &mut interfaces, &mut deleted));
        let walk = || conntrack::delete_redirected(&deleted);
        // Another project's plugin would not wait for the walk before it gives the address to the next container.
        let has_own_link = || if_nametoindex(attachment.host_link().as_str()).is_ok();
        errors.add(if !deleted.is_empty() && has_own_link() {
            conntrack::background::run(&deleted, walk)
        } else {
            walk()
        });
        errors.into_result()
    }

    /// For GC: deletes the published ports of all attachments of `network`, except the attachments in `valid`.
    /// `tags` has the tags of these attachments.
    pub(super) fn remove_invalid_ports(
        &mut self,
        network: &str,
        valid: &[AttachmentId],
        tags: &HashSet<OwnerTag>,
    ) -> Result<(), KernelError> {
        let mut interfaces = Interfaces::new(network, self.list_links);
        let mut errors = Errors::default();
        let mut nft = errors.ok_or_store(self.nft()).flatten();
        let mut deleted = Vec::new();
        if let Some(nft) = &mut nft {
            deleted = errors.ok_or_store(nftables::ports::remove_invalid(nft, network, tags)).unwrap_or_default();
            let hash = OwnerTag::network_hash(network);
            errors.add(host_ports::delete(nft, |tag| tag.network == hash && !tags.contains(tag)));
            errors.add(direct::remove_invalid(nft, network, tags));
        }
        errors.add(iptables::host_ports::remove_invalid(nft, network, valid, &mut interfaces, &mut deleted));
        errors.add(conntrack::delete_redirected(&deleted));
        errors.into_result()
    }
}
