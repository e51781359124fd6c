//! Decides which published ports are open at the container's own address, in the gateway mode `routed` and for
//! `trustedInterfaces`.
//!
//! The chain of the gateway mode allows the ports in the sets `hairpins` and `masqueraded`, which is right for most
//! ports. The maps `direct_ports4` and `direct_ports6` come first, and have a verdict for each exception:
//!
//! | port | verdict |
//! |---|---|
//! | published only at loopback addresses, without a forwarder | `drop` |
//! | with conditions for iptables, which nftables cannot evaluate | `drop` |
//! | with conditions for nftables | `goto direct-TAG`, a chain that drops packets unless they meet the conditions |
//! | published with iptables, or with `"snat": false` | `return`, which allows the connection |
//!
//! `TAG` is the attachment's tag. An attachment with exceptions has its chain even if no element refers to it. The
//! chain shows DEL that it must search the maps.

use std::collections::{BTreeMap, HashSet};

use model::{AttachmentId, Backend, Family, Hairpin, KernelError, KernelNames, OwnerTag, Publication, RuleOwner};
use netlink::{read_ip, read_text};
use nf_tables::definition::INET;
use nf_tables::wire::{DataType, Element, Key, MAX_STEPS, Nft, Reply, Request, Rule, Step, Verdict};

use crate::nftables::elements::{find_existing, look_up_elements, plan_steps};
use crate::nftables::features::gateway_mode;
use crate::nftables::port_maps::maps;
use crate::nftables::ports::conditions;
use crate::nftables::ports::entry::add_port;
use crate::redirection::Redirection;

fn chain_name(tag: &OwnerTag) -> String {
    format!("direct-{tag}")
}

/// The exceptions among an attachment's published ports.
pub(crate) struct DirectPorts<'a> {
    attachment: &'a AttachmentId,
    publications: &'a [&'a Publication],
    chain: String,
    /// The keys under which the kernel has the gateway modes of the attachment's bridge.
    mode_keys: Vec<Element>,
}

impl<'a> DirectPorts<'a> {
    /// `publications` are all of the attachment's, for both backends.
    pub(crate) fn new(attachment: &'a AttachmentId, publications: &'a [&'a Publication]) -> Self {
        let mode_key = |publication: &&Publication| {
            Some(gateway_mode::key(publication.device.as_deref()?, Family::of(publication.target.addr())))
        };
        let mode_keys = publications.iter().filter_map(mode_key).collect();
        Self { attachment, publications, chain: chain_name(&attachment.tag()), mode_keys }
    }

    /// Returns the netlink requests whose replies [`Self::install`] needs.
    pub(crate) fn requests(&self) -> Vec<Request<'_>> {
        std::iter::once(Request::Chain(INET, &self.chain)).chain(self.mode_keys.iter().map(Request::Element)).collect()
    }

    /// Returns the elements that the attachment needs. `replies` are the kernel's replies to [`Self::requests`].
    fn required_elements(&self, replies: &[Reply]) -> Vec<Element> {
        let allows_direct = |reply: &Reply| matches!(reply, Reply::Element(mode) if gateway_mode::allows_direct(mode));
        // Keep existing exceptions even if the gateway mode is missing, because a repair may be about to restore it.
        if !replies[0].exists() && !replies.iter().any(allows_direct) {
            return Vec::new();
        }

        let mut elements = BTreeMap::new();
        for publication in self.publications {
            let Some(device) = &publication.device else { continue };
            let is_public =
                |port: &Redirection| publication.has_forwarder || !port.host.is_some_and(|host| host.is_loopback());
            let public: HashSet<_> =
                Redirection::of(publication).filter(is_public).map(|port| (port.protocol, port.target)).collect();
            for Redirection { protocol, target, .. } in Redirection::of(publication) {
                let verdict =
                    if public.contains(&(protocol, target)) { self.verdict(publication) } else { Some(Verdict::Drop) };
                if verdict.is_some() {
                    let key = add_port(Key::default().ifname(device).address(target.ip()), protocol, target.port());
                    let element = Element::new(&maps(Family::of(target.ip())).direct_ports, key);
                    let comment = self.attachment.comment();
                    elements.insert(element.key.clone(), Element { verdict, comment, ..element });
                }
            }
        }
        elements.into_values().collect()
    }

    /// Returns the verdict for the ports that other machines can reach at the host's address. `None` if these ports
    /// are no exception.
    fn verdict(&self, publication: &Publication) -> Option<Verdict> {
        match (publication.backend, publication.conditions.is_empty()) {
            (Backend::Iptables, false) => Some(Verdict::Drop),
            (Backend::Nftables, false) => Some(Verdict::Goto(self.chain.clone())),
            (Backend::Nftables, true) if publication.masquerade != Hairpin::Off => None,
            (_, true) => Some(Verdict::Return),
        }
    }

    /// Returns the publications whose conditions are in the attachment's chain.
    fn conditional(&self) -> Vec<&Publication> {
        let is_conditional = |publication: &&Publication| matches!(self.verdict(publication), Some(Verdict::Goto(_)));
        self.publications.iter().copied().filter(is_conditional).collect()
    }

    /// Creates the attachment's exceptions, and deletes its outdated ones. Call it before the ports are
    /// published, so that a port is never open to more clients than it should be.
    pub(crate) fn install(&self, nft: &mut Nft, replies: &[Reply]) -> Result<(), KernelError> {
        let tag = self.attachment.tag();
        let has_chain = replies[0].exists();
        let required = self.required_elements(replies);
        if required.is_empty() {
            return if has_chain { delete(nft, &tag) } else { Ok(()) };
        }

        let mut steps = Vec::new();
        if !has_chain {
            steps.push(Step::EnsureChain(INET, self.chain.clone()));
        }
        let conditional = self.conditional();
        if !conditional.is_empty() {
            // Keep the ports closed until nft(8) has added the conditions.
            steps.push(Step::AddRule(INET, self.chain.clone(), Rule::default().verdict(Verdict::Drop)));
        }
        let earlier = if has_chain { list_elements_of(nft, &tag)? } else { Vec::new() };
        let existing = find_existing(nft, earlier, &required)?;
        steps.extend(plan_steps(existing, required));
        steps.chunks(MAX_STEPS).try_for_each(|chunk| nft.commit(chunk))?;
        if conditional.is_empty() {
            return Ok(());
        }

        let chain = &self.chain;
        let mut script = format!("flush chain inet cnm {chain}\n");
        for publication in conditional {
            let matches = conditions::matches(publication);
            script += &format!("add rule inet cnm {chain} {matches} return comment \"allow portmap's conditions\"\n");
        }
        script += &format!("add rule inet cnm {chain} drop comment \"drop all other clients\"\n");
        conditions::run_nft(&script)
    }

    /// Returns a message for each exception that is missing or different.
    pub(crate) fn compare(&self, nft: &mut Nft) -> Result<Vec<String>, KernelError> {
        let replies = nft.ask(&self.requests())?.replies;
        let required = self.required_elements(&replies);
        if required.is_empty() {
            return Ok(Vec::new());
        }

        let mut differences = Vec::new();
        for (required, existing) in required.iter().zip(look_up_elements(nft, required.iter())?) {
            if existing.as_ref() != Some(required) {
                differences.push(format!("element {required} of {} is missing or different", required.set));
            }
        }
        let conditional = self.conditional();
        if !replies[0].exists() {
            differences.push(format!("chain {} of {INET} is missing", self.chain));
        } else if !conditional.is_empty() && nft.rules(INET, &self.chain)?.len() <= conditional.len() {
            differences.push(format!("chain {} of {INET} has lost rules", self.chain));
        }
        Ok(differences)
    }
}

/// Whether an attachment has exceptions.
pub(crate) fn has_chain(nft: &mut Nft, tag: &OwnerTag) -> Result<bool, KernelError> {
    Ok(nft.ask(&[Request::Chain(INET, &chain_name(tag))])?.replies[0].exists())
}

fn list_elements(nft: &mut Nft) -> Result<Vec<Element>, KernelError> {
    nft.elements(&Family::BOTH.map(|family| &maps(family).direct_ports))
}

fn list_elements_of(nft: &mut Nft, tag: &OwnerTag) -> Result<Vec<Element>, KernelError> {
    let mut elements = list_elements(nft)?;
    elements.retain(|element| OwnerTag::read(&element.comment).as_ref() == Some(tag));
    Ok(elements)
}

/// Deletes an attachment's exceptions. Call it after the ports are deleted.
pub(crate) fn remove(nft: &mut Nft, tag: &OwnerTag) -> Result<(), KernelError> {
    if has_chain(nft, tag)? { delete(nft, tag) } else { Ok(()) }
}

/// Like [`remove`], but also finds elements whose chain is missing.
pub(crate) fn delete(nft: &mut Nft, tag: &OwnerTag) -> Result<(), KernelError> {
    let mut is_complete = false;
    while !is_complete {
        nft.transact(|nft| {
            let generation = nft.generation()?;
            let elements = list_elements_of(nft, tag)?;
            is_complete = elements.len() <= MAX_STEPS;
            let mut steps = Vec::from_iter(elements.into_iter().take(MAX_STEPS).map(Step::DeleteElement));
            // Delete the chain with the last element: DEL looks for the chain, and GC for the elements.
            if is_complete && has_chain(nft, tag)? {
                steps.push(Step::DeleteChain(INET, chain_name(tag)));
            }
            Ok((Some(generation), steps))
        })?;
    }
    Ok(())
}

/// For GC: deletes the exceptions of all attachments of `network`, except the attachments in `valid`.
pub(crate) fn remove_invalid(nft: &mut Nft, network: &str, valid: &HashSet<OwnerTag>) -> Result<(), KernelError> {
    let network = OwnerTag::network_hash(network);
    let tags: HashSet<OwnerTag> =
        list_elements(nft)?.iter().filter_map(|element| OwnerTag::read(&element.comment)).collect();
    tags.iter().filter(|tag| tag.network == network && !valid.contains(tag)).try_for_each(|tag| delete(nft, tag))
}

/// Returns the attachments that have exceptions. The list may contain duplicates.
pub(crate) fn list_rule_owners(nft: &mut Nft) -> Result<Vec<RuleOwner>, KernelError> {
    let rule_owner = |element: &Element| {
        // The key has the bridge, the container's address, and then the protocol and the port.
        let (device, rest) = element.key.split_at_checked(DataType::Ifname.length())?;
        let address = rest.get(..element.set.key.get(1)?.length())?;
        RuleOwner::of_comment(&element.comment, &read_text(device), read_ip(address))
    };
    let mut owners = Vec::from_iter(list_elements(nft)?.iter().filter_map(rule_owner));
    owners.dedup();
    Ok(owners)
}
