//! Waits for the kernel's notifications, and collects what they may have broken.

use std::collections::BTreeSet;
use std::io;
use std::os::fd::AsFd;
use std::time::Duration;

use libcni::cache::Attachment;
use linux::{HostChange, HostMonitor, Linux};
use model::{Kernel, Link, LinkKind, LinkName, Netns, Owner, OwnerTag, leaving_group};
use netfilter::{FirewallChange, FirewallDamage, FirewallMonitor, SandboxChange, SandboxMonitor};
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

/// The programs of cnm that delete rules, except those whose names begin with `cnm`.
const OWN_PROGRAMS: [&str; 10] =
    ["bridge", "dnsname", "firewall", "ipvlan", "macvlan", "overlay-agent", "portmap", "ptp", "vlan", "vxlan-overlay"];

/// Something that has happened.
pub(super) enum Event {
    Host(HostChange),
    Firewall(FirewallChange),
    /// `None` if the kernel has dropped notifications.
    Sandbox(Option<SandboxChange>),
    /// A daemon has ended, with the cause for the log.
    Daemon(String),
    PodmanNetworks,
    SavedResults,
    /// The host's firewall settings have changed, or `acceptPublishedPorts` in the file of a network.
    FirewallSettings,
}

/// Which containers are checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) enum Extent {
    /// Only the containers whose links or sandboxes have changed, or whose repair has failed.
    #[default]
    None,
    /// One container of each network. If that container is damaged, all containers of its network.
    Sample,
    All,
}

/// What may be broken since the last repair.
#[derive(Debug, Default)]
pub(super) struct Suspicion {
    pub(super) extent: Extent,
    /// Links of the host that were deleted, went down, left their bridge or lost an address.
    pub(super) links: Vec<Link>,
    /// The ids of the network namespaces in which rules of cnm were deleted.
    pub(super) sandboxes: BTreeSet<i32>,
    /// Whether a link came up, or got an address or a default route, so that a failed repair may succeed.
    pub(super) has_improved: bool,
    /// Whether another program has changed the firewall, so that it may have loaded stale rules.
    pub(super) has_firewall_changed: bool,
    pub(super) has_podman_changed: bool,
    pub(super) has_new_results: bool,
    /// What has happened, for the log.
    pub(super) causes: BTreeSet<String>,
}

impl Suspicion {
    /// Whether a container may be cut off.
    pub(super) fn has_damage(&self) -> bool {
        self.extent != Extent::None || !self.links.is_empty() || !self.sandboxes.is_empty()
    }

    /// What has happened, like `after nft changed the firewall`. `None` if that is unknown.
    pub(super) fn describe_causes(&self) -> Option<String> {
        let causes: Vec<&str> = self.causes.iter().map(String::as_str).collect();
        (!causes.is_empty()).then(|| format!("after {}", causes.join(" and ")))
    }

    /// Adds an event. Returns its kind, which is the same when it happens again, or `None` if it does not matter.
    pub(super) fn add(&mut self, event: Event) -> Option<String> {
        let is_other = |program: &String| !program.starts_with("cnm") && !OWN_PROGRAMS.contains(&program.as_str());
        let note = |flag: &mut bool, kind: &str| {
            *flag = true;
            Some(kind.to_owned())
        };
        let (extent, cause) = match event {
            // The container has ended, or it needs a new ADD.
            Event::Host(HostChange::LinkDeleted(link)) if link.kind == LinkKind::Veth && link.group != 0 => {
                return None;
            }
            Event::Host(HostChange::LinkDeleted(link)) => return self.add_link(*link),
            // A link also goes down when it is deleted.
            Event::Host(HostChange::LinkDegraded(index)) => {
                return self.add_link(Linux::open(None).ok()?.link(Netns::Host, &LinkName::Index(index)).ok()??);
            }
            Event::Host(HostChange::LinkImproved) => return note(&mut self.has_improved, "improved links"),
            Event::PodmanNetworks => return note(&mut self.has_podman_changed, "podman's networks"),
            Event::SavedResults => return note(&mut self.has_new_results, "saved results"),
            Event::Host(HostChange::RuleDeleted) => (Extent::Sample, "a routing rule was deleted".into()),
            Event::Host(HostChange::ForwardingDisabled) => (Extent::Sample, "forwarding was switched off".into()),
            Event::Host(HostChange::Unknown) => (Extent::All, "many links changed".into()),
            Event::FirewallSettings => (Extent::All, "the firewall settings changed".into()),
            Event::Daemon(cause) => (Extent::All, cause),
            Event::Sandbox(None) => (Extent::All, "containers changed many firewall rules".into()),
            Event::Sandbox(Some(SandboxChange { netns_id, sender })) => {
                self.sandboxes.insert(is_other(&sender).then_some(netns_id)?);
                (Extent::None, "a container deleted firewall rules".into())
            }
            Event::Firewall(FirewallChange { damage, sender }) => {
                let program = Some(sender.unwrap_or_else(|| "an unknown program".into())).filter(is_other)?;
                self.has_firewall_changed = true;
                match damage {
                    FirewallDamage::Possible => (Extent::Sample, format!("{program} changed the firewall")),
                    FirewallDamage::RulesDeleted => (Extent::All, format!("{program} deleted firewall rules")),
                    FirewallDamage::TableDeleted => (
                        Extent::All,
                        format!("{program} deleted the table cnm (rules of the administrator are not restored)"),
                    ),
                }
            }
        };
        self.extent = self.extent.max(extent);
        self.causes.insert(cause.clone());
        Some(cause)
    }

    fn add_link(&mut self, link: Link) -> Option<String> {
        // The links of other programs have ever new names.
        let kind = if link.alias.starts_with("cnm ") { &link.name } else { link.kind.name() }.to_owned();
        let is_leaving = Owner::of_alias(&link.alias).is_some_and(|owner| link.group == leaving_group(&owner.network));
        self.links.retain(|known| known.index != link.index);
        if !is_leaving {
            self.links.push(link);
        }
        Some(kind)
    }
}

/// Whether an attachment needs a link: it is its own, its network has created it, or the configuration names it.
pub(super) fn needs_link(attachment: &Attachment, link: &Link) -> bool {
    attachment.interfaces().any(|(name, _, sandbox)| name == link.name && sandbox.is_empty())
        || (OwnerTag::read(&link.alias).is_none() && is_link_of_network(&attachment.network, &attachment.config, link))
}

/// Whether a network has created a link, or names it in its `configuration`.
pub(super) fn is_link_of_network(network: &str, configuration: &[u8], link: &Link) -> bool {
    Owner::network_of_alias(&link.alias) == Some(network)
        || String::from_utf8_lossy(configuration).contains(&format!("\"{}\"", link.name))
}

/// The sockets for the kernel's notifications. The nf_tables monitors are `None` if they cannot be opened.
pub(super) struct Monitors(HostMonitor, Option<FirewallMonitor>, Option<SandboxMonitor>);

impl Monitors {
    pub(super) fn open() -> io::Result<Self> {
        Ok(Self(HostMonitor::open()?, FirewallMonitor::open().ok(), SandboxMonitor::open().ok()))
    }

    /// Waits for notifications.
    pub(super) fn wait(&mut self, timeout: Duration) -> io::Result<Vec<Event>> {
        let Self(host, firewall, sandboxes) = self;
        let all = [Some((*host).as_fd()), firewall.as_ref().map(AsFd::as_fd), sandboxes.as_ref().map(AsFd::as_fd)];
        let mut sockets =
            Vec::from_iter(all.into_iter().flatten().map(|socket| PollFd::new(socket, PollFlags::POLLIN)));
        // poll(2) takes milliseconds, and must not return too early.
        let timeout = PollTimeout::try_from(timeout + Duration::from_millis(1)).unwrap_or(PollTimeout::MAX);
        match poll(&mut sockets, timeout) {
            Ok(_) | Err(Errno::EINTR) => {}
            Err(errno) => return Err(errno.into()),
        }

        let mut events = Vec::from_iter(host.read()?.into_iter().map(Event::Host));
        events
            .extend(firewall.as_mut().map_or(Ok(Vec::new()), FirewallMonitor::read)?.into_iter().map(Event::Firewall));
        events.extend(sandboxes.as_mut().map_or(Ok(Vec::new()), SandboxMonitor::read)?.into_iter().map(Event::Sandbox));
        Ok(events)
    }
}
