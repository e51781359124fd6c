//! Waits for the kernel's notifications, and collects what they may have broken.

use std::collections::BTreeSet;
use std::io;
use std::os::fd::AsFd;
use std::time::Duration;

use libcni::cache::Attachment;
use linux::{HostChange, HostMonitor, Linux};
use model::{Kernel, Link, LinkKind, LinkName, Netns, Owner, network_group};
use netfilter::{FirewallChange, FirewallDamage, FirewallMonitor};
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

/// The programs of cnm that delete rules, except those whose names begin with `cnm`.
const OWN_PROGRAMS: [&str; 10] =
    ["bridge", "dnsname", "firewall", "ipvlan", "macvlan", "overlay-agent", "portmap", "ptp", "vlan", "vxlan-overlay"];

/// Which containers are checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) enum Extent {
    /// None, except those of changed links, and those whose repair has failed.
    #[default]
    None,
    /// One of each network. If it differs, all of that network.
    Sample,
    /// All.
    All,
}

/// What may be broken since the last repair.
#[derive(Debug, Default)]
pub(super) struct Suspicion {
    pub(super) extent: Extent,
    /// Links of the host that were deleted, went down, left their bridge or lost an address.
    pub(super) links: Vec<Link>,
    /// The indexes of further such links, which [`Suspicion::look_up_links`] adds.
    degraded: BTreeSet<u32>,
    /// Whether a link came up or got an address, so that a failed repair may succeed.
    pub(super) has_improved: bool,
    /// Whether podman has created or removed a network.
    pub(super) has_podman_changed: bool,
    /// What has happened, for the log.
    pub(super) causes: BTreeSet<String>,
}

impl Suspicion {
    /// Whether nothing is to be checked.
    pub(super) fn is_empty(&self) -> bool {
        self.extent == Extent::None && self.links.is_empty() && !self.has_podman_changed
    }

    /// What has happened, like `after nft changed the firewall`. `None` if that is unknown.
    pub(super) fn describe_causes(&self) -> Option<String> {
        let causes: Vec<&str> = self.causes.iter().map(String::as_str).collect();
        (!causes.is_empty()).then(|| format!("after {}", causes.join(" and ")))
    }

    /// Adds a reason to check containers of all networks.
    pub(super) fn raise(&mut self, extent: Extent, cause: impl Into<String>) {
        self.extent = self.extent.max(extent);
        self.causes.insert(cause.into());
    }

    /// Returns whether the change matters.
    fn add_firewall_change(&mut self, FirewallChange { damage, sender }: FirewallChange) -> bool {
        let program = sender.unwrap_or_else(|| "an unknown program".into());
        if program.starts_with("cnm") || OWN_PROGRAMS.contains(&program.as_str()) {
            return false;
        }
        match damage {
            FirewallDamage::Possible => self.raise(Extent::Sample, format!("{program} changed the firewall")),
            FirewallDamage::RulesDeleted => self.raise(Extent::All, format!("{program} deleted firewall rules")),
            FirewallDamage::TableDeleted => self.raise(
                Extent::All,
                format!("{program} deleted the table cnm (rules of the administrator are not restored)"),
            ),
        }
        true
    }

    /// Returns whether the change matters.
    fn add_host_change(&mut self, change: HostChange) -> bool {
        match change {
            // The container has ended, or it needs a new ADD.
            HostChange::LinkDeleted(link) if link.kind == LinkKind::Veth && link.group != 0 => return false,
            HostChange::LinkDeleted(link) => self.links.push(*link),
            HostChange::LinkDegraded(index) => self.degraded.extend([index]),
            HostChange::LinkImproved => self.has_improved = true,
            HostChange::RuleDeleted => self.raise(Extent::Sample, "a routing rule was deleted"),
            HostChange::ForwardingDisabled => self.raise(Extent::Sample, "forwarding was switched off"),
            HostChange::Unknown => self.raise(Extent::Sample, "many links changed"),
        }
        true
    }

    /// Adds the degraded links that still exist. Call it after a quiet time: a link also goes down when it is deleted.
    pub(super) fn look_up_links(&mut self) {
        let Ok(mut host) = Linux::open(None) else { return };
        for index in std::mem::take(&mut self.degraded) {
            self.links.extend(host.link(Netns::Host, &LinkName::Index(index)).ok().flatten());
        }
    }
}

/// Whether an attachment needs a link: it is its own, its network has created it, or the configuration names it.
pub(super) fn needs_link(attachment: &Attachment, link: &Link) -> bool {
    if let Some(owner) = Owner::of_alias(&link.alias) {
        // DEL changes the group first.
        return link.group == network_group(&owner.network)
            && owner == Owner::new(&attachment.network, &attachment.container_id, &attachment.ifname);
    }
    let interfaces = attachment.result.as_ref().and_then(|result| result.get("interfaces")?.as_array());
    is_link_of_network(&attachment.network, &attachment.config, link)
        || interfaces.into_iter().flatten().any(|other| other["name"] == *link.name && other.get("sandbox").is_none())
}

/// Whether a network has created a link, or names it in its `configuration`.
pub(super) fn is_link_of_network(network: &str, configuration: &[u8], link: &Link) -> bool {
    Owner::network_of_alias(&link.alias) == Some(network)
        || String::from_utf8_lossy(configuration).contains(&format!("\"{}\"", link.name))
}

/// The sockets for the kernel's notifications.
pub(super) struct Monitors {
    host: HostMonitor,
    /// `None` if the kernel has no nf_tables.
    firewall: Option<FirewallMonitor>,
}

impl Monitors {
    pub(super) fn open() -> io::Result<Self> {
        Ok(Self { host: HostMonitor::open()?, firewall: FirewallMonitor::open().ok() })
    }

    /// Waits for notifications, and adds them to the suspicion. Returns whether one of them matters.
    pub(super) fn wait(&mut self, timeout: Duration, suspicion: &mut Suspicion) -> io::Result<bool> {
        let sockets = [self.host.as_fd()].into_iter().chain(self.firewall.as_ref().map(AsFd::as_fd));
        let mut sockets: Vec<PollFd<'_>> = sockets.map(|socket| PollFd::new(socket, PollFlags::POLLIN)).collect();
        // poll(2) takes milliseconds, and must not return too early.
        let timeout = PollTimeout::try_from(timeout + Duration::from_millis(1)).unwrap_or(PollTimeout::MAX);
        match poll(&mut sockets, timeout) {
            Ok(_) | Err(Errno::EINTR) => {}
            Err(errno) => return Err(errno.into()),
        }

        let mut matters = false;
        for change in self.host.read()? {
            matters |= suspicion.add_host_change(change);
        }
        for change in self.firewall.as_mut().map_or(Ok(Vec::new()), FirewallMonitor::read)? {
            matters |= suspicion.add_firewall_change(change);
        }
        Ok(matters)
    }
}
