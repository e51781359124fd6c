//! Installs, compares and deletes the rules for published ports, with either backend: nftables or iptables. Also
//! recognises and deletes the rules that the reference plugin `portmap` has written before cnm replaced it.

use std::collections::HashSet;

use model::{AttachmentId, Backend, Intent, KernelError, KernelNames, OwnerTag, Publication};

use crate::conntrack;
use crate::errors::Errors;
use crate::firewall::host::{HostFirewall, explain_missing_feature};
use crate::firewall::ingress::check_ingress_enabled;
use crate::iptables;
use crate::iptables::host_ports::dnat_chain;
use crate::iptables::tables::{NAT, has_chain};
use crate::nftables::{self, reference};
use crate::redirection::Redirection;

/// Returns the requests to publish ports (`Intent::Publish`) that select this backend.
fn publications(intents: &[Intent], backend: Backend) -> Vec<&Publication> {
    let publications = intents.iter().filter_map(|intent| match intent {
        Intent::Publish(publication) if publication.backend == backend => Some(publication),
        _ => None,
    });
    publications.collect()
}

pub(super) fn has_iptables_ports(intents: &[Intent]) -> bool {
    !publications(intents, Backend::Iptables).is_empty()
}

impl HostFirewall {
    /// Publishes ports, and deletes the conntrack entries that still lead to an old destination.
    pub(super) fn install_ports(&mut self, attachment: &AttachmentId, intents: &[Intent]) -> Result<(), KernelError> {
        let by_nftables = publications(intents, Backend::Nftables);
        if !by_nftables.is_empty() {
            let nft = self.required_nft()?;
            for publication in by_nftables.iter().filter(|publication| publication.ingress) {
                check_ingress_enabled(nft, publication)?;
            }

            let valid_redirections = nftables::ports::install(nft, attachment, &by_nftables)
                .map_err(|error| explain_missing_feature(error, nft))?;
            // With portmap's keys `conditionsV4` and `conditionsV6`, only matching packets may reach a port. Such ports
            // need rules of their own.
            nftables::ports::conditions::install(nft, attachment, &by_nftables)?;
            let redirections: Vec<Redirection> = by_nftables.into_iter().flat_map(Redirection::of).collect();
            conntrack::delete_misdirected(&redirections, &valid_redirections, self.is_own_address)?;
        }

        for publication in publications(intents, Backend::Iptables) {
            // Fail if another container already publishes one of the host ports with nftables. Skip this check if the
            // publication allows waiting (`may_wait`): this container then takes over the port when the other container
            // is deleted.
            if !publication.may_wait
                && let Some(nft) = self.nft()?
            {
                nftables::ports::check_ports_free(nft, attachment, publication)?;
            }
            let mut valid_redirections = iptables::host_ports::install(self.nft()?, attachment, publication)?;
            let redirections: Vec<Redirection> = Redirection::of(publication).collect();
            valid_redirections.extend_from_slice(&redirections);
            conntrack::delete_misdirected(&redirections, &valid_redirections, self.is_own_address)?;
        }
        Ok(())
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
                && (reference::has_ports(nft, attachment)? || has_chain(Some(nft), NAT, &dnat_chain(attachment))?)
            {
                differences.clear();
            }
        }

        for publication in publications(intents, Backend::Iptables) {
            let missing = iptables::host_ports::compare(self.nft()?, attachment, publication)?;
            // Do not report missing iptables rules if nftables publishes the ports instead. The default backend depends
            // on the state of the host, so ADD may have used a different backend than this call does.
            if !missing.is_empty() && !self.is_published_by_nftables(attachment, publication)? {
                differences.extend(missing);
            }
        }
        Ok(differences)
    }

    fn is_published_by_nftables(
        &mut self,
        attachment: &AttachmentId,
        publication: &Publication,
    ) -> Result<bool, KernelError> {
        let nft = self.nft()?;
        nft.map_or(Ok(false), |nft| Ok(nftables::ports::compare(nft, attachment, &[publication])?.is_empty()))
    }

    /// Deletes an attachment's published ports from both backends. Also deletes the conntrack entries that lead to
    /// these ports.
    pub(super) fn remove_ports(&mut self, attachment: &AttachmentId) -> Result<(), KernelError> {
        let mut errors = Errors::default();
        let mut nft = errors.ok_or_store(self.nft()).flatten();
        let mut deleted = Vec::new();
        if let Some(nft) = &mut nft {
            deleted = errors.ok_or_store(nftables::ports::delete(nft, &attachment.tag())).unwrap_or_default();
            errors.add(reference::delete_ports(nft, attachment));
        }
        errors.add(iptables::host_ports::remove(nft, attachment, &mut deleted));
        errors.add(conntrack::delete_redirected(&deleted));
        errors.into_result()
    }

    /// For GC: deletes the published ports of all attachments of `network`, except the attachments in `valid`.
    ///
    /// `containers` has the container ids of the valid attachments. The iptables backend needs them, because its rules
    /// name only the container, not the attachment.
    pub(super) fn remove_invalid_ports(
        &mut self,
        network: &str,
        valid: &HashSet<OwnerTag>,
        containers: &HashSet<&str>,
    ) -> Result<(), KernelError> {
        let mut errors = Errors::default();
        let mut nft = errors.ok_or_store(self.nft()).flatten();
        let mut deleted = Vec::new();
        if let Some(nft) = &mut nft {
            deleted = errors.ok_or_store(nftables::ports::remove_invalid(nft, network, valid)).unwrap_or_default();
        }
        errors.add(iptables::host_ports::remove_invalid(nft, network, &|id| containers.contains(id), &mut deleted));
        errors.add(conntrack::delete_redirected(&deleted));
        errors.into_result()
    }
}
