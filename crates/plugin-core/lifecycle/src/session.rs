//! Access to the kernel during one call of a plugin, such as one ADD.
//!
//! A [`Session`] saves netlink round trips in two ways. It caches the links that it has looked up or created. And it
//! queues changes, such as new addresses and routes, until [`Session::flush`] sends them in one batch for each network
//! namespace.

use cni_protocol::Error;
use model::errno::{EAFNOSUPPORT, EEXIST, ENOENT, EOPNOTSUPP, EROFS};
use model::{
    Change, Intent, Kernel, KernelError, Link, LinkKind, LinkName, LinkSpec, Mac, Netns, Sysctl, is_network_alias,
};

use crate::advice::explain;

/// The link cache and the queued changes of one call of a plugin.
#[derive(Debug, Default)]
pub(crate) struct CallState {
    links: Vec<CachedLink>,
    pending: Vec<(Netns, Change)>,
}

/// A link that the current plugin call has looked up or created.
#[derive(Debug)]
struct CachedLink {
    netns: Netns,
    link: Link,
    created: bool,
}

/// Access to the kernel through the link cache and the change queue of a [`CallState`].
pub(crate) struct Session<'kernel> {
    pub(crate) kernel: &'kernel mut dyn Kernel,
    state: &'kernel mut CallState,
}

impl<'kernel> Session<'kernel> {
    pub(crate) fn new(kernel: &'kernel mut dyn Kernel, state: &'kernel mut CallState) -> Self {
        Self { kernel, state }
    }

    /// Caches a link that the current plugin call has created.
    pub(crate) fn add_created(&mut self, netns: Netns, link: Link) {
        self.state.links.push(CachedLink { netns, link, created: true });
    }

    /// Caches a link that existed before the current plugin call.
    pub(crate) fn add_known(&mut self, netns: Netns, link: Link) {
        self.state.links.push(CachedLink { netns, link, created: false });
    }

    /// Whether the current plugin call has created a link with this name.
    pub(crate) fn has_created(&self, name: &str) -> bool {
        self.state.links.iter().any(|cached| cached.created && cached.link.name == name)
    }

    /// Fills in `mtu` for the cached links whose MTU is unknown (0). These are the ends of a veth pair that was just
    /// created without an explicit MTU.
    pub(crate) fn set_unknown_mtu(&mut self, mtu: u32) {
        for cached in self.state.links.iter_mut().filter(|cached| cached.link.mtu == 0) {
            cached.link.mtu = mtu;
        }
    }

    /// Looks up a link by name, first in the cache and then in the kernel.
    pub(crate) fn link(&mut self, netns: Netns, name: &str) -> Result<Option<Link>, KernelError> {
        if let Some(link) = self.cached_link(netns, name) {
            return Ok(Some(link.clone()));
        }

        let link = self.kernel.link_named(netns, name)?;
        if let Some(link) = &link {
            self.add_known(netns, link.clone());
        }
        Ok(link)
    }

    fn cached_link(&self, netns: Netns, name: &str) -> Option<&Link> {
        let cached = self.state.links.iter().find(|cached| cached.netns == netns && cached.link.name == name)?;
        Some(&cached.link)
    }

    /// Looks up a link for the result of ADD, which reports the link's MAC address.
    ///
    /// The link normally comes from the cache. But a bridge that cnm has not created is read from the kernel again,
    /// because adding a port may have changed that bridge's MAC address. cnm's own bridges have a fixed MAC address.
    pub(crate) fn final_link(&mut self, netns: Netns, name: &str) -> Result<Option<Link>, KernelError> {
        match self.link(netns, name)? {
            Some(Link { kind: LinkKind::Bridge { .. }, index, alias, .. })
                if !is_network_alias(&alias) && !self.has_created(name) =>
            {
                self.kernel.link(netns, &LinkName::Index(index))
            }
            link => Ok(link),
        }
    }

    pub(crate) fn index(&mut self, netns: Netns, name: &str) -> Result<u32, Error> {
        if let Some(link) = self.cached_link(netns, name) {
            return Ok(link.index);
        }
        let link = self.link(netns, name)?;
        link.map(|link| link.index).ok_or_else(|| {
            Error::internal(format!("cannot look up {name} {netns}: there is no such link"))
                .with_details("the interface was probably deleted or renamed during this call; try again")
        })
    }

    /// Clears the link cache and discards queued changes. Call it when links may have changed or been deleted.
    pub(crate) fn clear_cache(&mut self) {
        *self.state = CallState::default();
    }

    /// Queues a change of a sandbox link's MAC address, and updates the cache.
    pub(crate) fn set_mac(&mut self, name: &str, mac: Mac) -> Result<(), Error> {
        let index = self.index(Netns::Sandbox, name)?;
        self.queue(Netns::Sandbox, Change::Mac(LinkName::Index(index), mac));
        for CachedLink { netns, link, .. } in &mut self.state.links {
            if (*netns, link.index) == (Netns::Sandbox, index) {
                link.mac = Some(mac);
            }
        }
        Ok(())
    }

    /// Queues a change that attaches `link` to the bridge in `spec.master`, unless it is already attached.
    pub(crate) fn restore_master(&mut self, link: &Link, spec: &LinkSpec) -> Result<(), Error> {
        let Some(bridge) = &spec.master else { return Ok(()) };
        let bridge = self.index(Netns::Host, bridge)?;
        if link.master != bridge {
            self.queue(Netns::Host, Change::Master(LinkName::Index(link.index), bridge));
        }
        Ok(())
    }

    pub(crate) fn queue(&mut self, netns: Netns, change: Change) {
        self.state.pending.push((netns, change));
    }

    /// Sends the queued changes, one batch for each namespace, and returns the first error.
    pub(crate) fn flush(&mut self) -> Result<(), Error> {
        let pending = std::mem::take(&mut self.state.pending);
        for netns in [Netns::Host, Netns::Sandbox] {
            let changes: Vec<Change> =
                pending.iter().filter(|(target, _)| *target == netns).map(|(_, change)| change.clone()).collect();
            if changes.is_empty() {
                continue;
            }

            for (answer, change) in self.kernel.apply(netns, &changes).into_iter().zip(&changes) {
                if let Err(error) = answer
                    && !is_harmless(change, &error)
                {
                    return Err(explain(self.link_of(netns, change), netns, change, error));
                }
            }
        }
        Ok(())
    }

    /// Returns the cached link that `change` applies to, so that an error message can name the link. Returns `None`
    /// unless the change is an `AddAddress` or an `Up`.
    pub(crate) fn link_of(&self, netns: Netns, change: &Change) -> Option<&Link> {
        let (Change::AddAddress(LinkName::Index(index), _) | Change::Up(LinkName::Index(index), _)) = change else {
            return None;
        };
        let cached = self.state.links.iter().find(|cached| cached.netns == netns && cached.link.index == *index)?;
        Some(&cached.link)
    }

    /// Applies one change immediately, bypassing the queue.
    pub(crate) fn apply(&mut self, netns: Netns, change: Change) -> Result<(), KernelError> {
        self.kernel.apply(netns, &[change]).into_iter().next().unwrap_or(Ok(()))
    }

    /// Writes the sysctls that are set only once, right after a host link is created.
    ///
    /// If `/proc/sys` is read-only, the firewall must drop router advertisements instead of `accept_ra` 0. The result
    /// then has that intent, which the caller can ignore for a bridge: every bridge port has such a rule. Nothing
    /// substitutes for the sysctl of a macvlan.
    pub(crate) fn write_initial_sysctls(&mut self, spec: &LinkSpec) -> Result<Vec<Intent>, Error> {
        let mut substitutes = Vec::new();
        for (key, value) in &spec.initial_sysctls {
            match self.try_write_sysctl(&Sysctl::optional(Netns::Host, key, value)) {
                Err(error) if error.errno == EROFS && has_substitute(spec, key) => {
                    substitutes.push(Intent::DropRouterAdvertisementsToHost);
                }
                written => written.map_err(explain_sysctl)?,
            }
        }
        Ok(substitutes)
    }

    /// Returns the intents that [`Self::write_initial_sysctls`] has substituted for the sysctls of an existing link.
    pub(crate) fn find_sysctl_substitutes(&mut self, spec: &LinkSpec) -> Result<Vec<Intent>, Error> {
        let mut substitutes = Vec::new();
        for (key, value) in spec.initial_sysctls.iter().filter(|(key, _)| has_substitute(spec, key)) {
            let differs = self.kernel.sysctl(Netns::Host, key)?.is_some_and(|current| current != *value);
            if differs && !self.is_dispensable(&Sysctl::optional(Netns::Host, key, value))? {
                substitutes.push(Intent::DropRouterAdvertisementsToHost);
            }
        }
        Ok(substitutes)
    }

    /// Writes a sysctl. An optional sysctl is skipped if the kernel does not have it.
    ///
    /// If `/proc/sys` is read-only, this function still succeeds if the sysctl already has the value, or if the network
    /// works safely without the change (see `is_dispensable`).
    pub(crate) fn write_sysctl(&mut self, sysctl: &Sysctl) -> Result<(), Error> {
        self.try_write_sysctl(sysctl).map_err(explain_sysctl)
    }

    /// Does the work of [`Self::write_sysctl`], and returns the kernel's error.
    fn try_write_sysctl(&mut self, sysctl: &Sysctl) -> Result<(), KernelError> {
        match self.kernel.set_sysctl(sysctl.netns, &sysctl.key, &sysctl.value) {
            Err(error) if error.errno == ENOENT && sysctl.optional => Ok(()),
            Err(error) if error.errno == EROFS => {
                let has_value = self.kernel.sysctl(sysctl.netns, &sysctl.key)?.as_ref() == Some(&sysctl.value);
                if has_value || self.is_dispensable(sysctl)? { Ok(()) } else { Err(error) }
            }
            other => other,
        }
    }

    /// Whether ADD may skip a sysctl that it cannot write. The sysctl must be marked as `optional`, and one of these
    /// must apply:
    ///
    /// - The sysctl is in the container's network namespace.
    /// - The sysctl is `accept_dad`. cnm sets it on host links only to speed up the first IPv6 connection.
    /// - IPv6 is disabled on the sysctl's link. cnm sets IPv6 sysctls like `accept_ra` to protect the host against
    ///   containers, and a link without IPv6 needs no such protection.
    fn is_dispensable(&mut self, sysctl: &Sysctl) -> Result<bool, KernelError> {
        if !sysctl.optional {
            return Ok(false);
        }
        let Some((directory, name)) = sysctl.key.rsplit_once('/') else { return Ok(false) };
        if sysctl.netns == Netns::Sandbox || name == "accept_dad" {
            return Ok(true);
        }
        // `directory` holds the sysctls of one link, like `net/ipv6/conf/cni0`.
        let is_off = self.kernel.sysctl(sysctl.netns, &format!("{directory}/disable_ipv6"))?;
        Ok(is_off.as_deref() == Some("1"))
    }
}

/// Whether a queued `change` may fail with this `error`.
fn is_harmless(change: &Change, error: &KernelError) -> bool {
    match error.errno {
        // An identical route or rule already exists.
        EEXIST => matches!(change, Change::AddRoute(_) | Change::AddRule(_) | Change::AddPolicyRule(_)),
        // Skip a routing rule if the kernel lacks policy routing or IPv6.
        EOPNOTSUPP | EAFNOSUPPORT => matches!(change, Change::AddRule(_)),
        _ => false,
    }
}

/// Whether a firewall rule can do the work of the sysctl `key` of a link.
fn has_substitute(spec: &LinkSpec, key: &str) -> bool {
    key.ends_with("/accept_ra") && !matches!(spec.kind, LinkKind::Macvlan { .. })
}

/// Adds the remedy to the error of a read-only sysctl.
fn explain_sysctl(error: KernelError) -> Error {
    if error.errno != EROFS {
        return error.into();
    }
    Error::from(error).with_details(
        "mount /proc/sys read-write, or set the sysctl beforehand; if the interface does not exist yet, \
         use `default` as the interface's name in the sysctl",
    )
}
