//! Tells apart the iptables rules of a container's interfaces in one network.
//!
//! The reference plugins name their chains and comments in the table `nat` after the network and the container, and cnm
//! uses the same names. So the interfaces share these chains, and only its address shows to which interface a rule
//! belongs. The addresses of an interface are in the alias of its link on the host.

use ipnet::IpNet;
use model::{AttachmentId, KernelError, Link, OwnerTag, attachment_of_alias, network_group};

/// Returns the host's links.
pub type ListLinks = fn() -> Result<Vec<Link>, KernelError>;

/// Selects some of a container's addresses in a network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Selection {
    Only(Vec<IpNet>),
    AllExcept(Vec<IpNet>),
    /// The other addresses in the subnets of these addresses.
    OthersInSubnets(Vec<IpNet>),
}

impl Selection {
    pub(crate) const ALL: Self = Self::AllExcept(Vec::new());

    /// Whether the address in a rule is selected.
    pub(crate) fn contains(&self, in_rule: IpNet) -> bool {
        // Old versions of the reference plugins write the container's subnet instead of its address.
        let is_in_rule = |address: &IpNet| in_rule == address.addr().into() || in_rule == address.trunc();
        match self {
            Self::Only(addresses) => addresses.iter().any(is_in_rule),
            Self::AllExcept(addresses) => !addresses.iter().any(is_in_rule),
            Self::OthersInSubnets(addresses) => {
                !addresses.iter().any(is_in_rule) && addresses.iter().any(|address| address.contains(&in_rule))
            }
        }
    }
}

/// The interfaces of a network's containers. The links are listed at the first use, because that needs a dump.
///
/// An interface is missing if it has no link on the host, or if another project's plugin has created the link.
#[derive(Debug)]
pub(crate) struct Interfaces<'a> {
    network: &'a str,
    list_links: ListLinks,
    listed: Option<Vec<(AttachmentId, Vec<IpNet>)>>,
}

impl<'a> Interfaces<'a> {
    pub(crate) const fn new(network: &'a str, list_links: ListLinks) -> Self {
        Self { network, list_links, listed: None }
    }

    fn list(&mut self) -> Result<&[(AttachmentId, Vec<IpNet>)], KernelError> {
        if self.listed.is_none() {
            let links = (self.list_links)()?;
            let parse = |link: &Link| Some((attachment_of_alias(&link.alias)?, OwnerTag::addresses(&link.alias)));
            let endpoints = links.iter().filter(|link| link.group == network_group(self.network));
            // Link groups are hashes, so another network may have the same group.
            let interfaces = endpoints.filter_map(parse).filter(|(id, _)| id.network == self.network);
            self.listed = Some(interfaces.collect());
        }
        Ok(self.listed.as_deref().unwrap_or_default())
    }

    /// For ADD and DEL: selects all addresses that no other interface of `attachment`'s container has.
    pub(crate) fn select_own(&mut self, attachment: &AttachmentId) -> Result<Selection, KernelError> {
        let is_other_interface =
            |id: &AttachmentId| id.container == attachment.container && id.ifname != attachment.ifname;
        let interfaces = self.list()?;
        let others = Vec::from_iter(interfaces.iter().filter(|(id, _)| is_other_interface(id)));
        // An alias has no room for the addresses if the names are very long. Any rule may then be the other's.
        if others.iter().any(|(_, addresses)| addresses.is_empty()) {
            let own = interfaces.iter().filter(|(id, _)| id == attachment);
            return Ok(Selection::Only(own.flat_map(|(_, addresses)| addresses.clone()).collect()));
        }
        Ok(Selection::AllExcept(others.into_iter().flat_map(|(_, addresses)| addresses.clone()).collect()))
    }

    /// For GC: selects the addresses of `container` that belong to no `valid` attachment. `None` if the addresses of a
    /// valid attachment are unknown.
    pub(crate) fn select_stale(
        &mut self,
        container: &str,
        valid: &[AttachmentId],
    ) -> Result<Option<Selection>, KernelError> {
        let mut kept = Vec::new();
        for attachment in valid.iter().filter(|attachment| attachment.container == container) {
            match self.list()?.iter().find(|(id, _)| id == attachment) {
                Some((_, addresses)) if !addresses.is_empty() => kept.extend(addresses),
                _ => return Ok(None),
            }
        }
        // A chained plugin may have given a valid interface an address in another subnet, which its alias lacks.
        Ok(Some(if kept.is_empty() { Selection::ALL } else { Selection::OthersInSubnets(kept) }))
    }
}
