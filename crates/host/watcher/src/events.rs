//! Waits for the kernel's netlink notifications, and records which containers the reported changes may have broken.
//!
//! Each change is an `Event`. An `EventSummary` collects the events between two rounds. It also assigns each event a
//! kind, a string like `nft changed the firewall`.

use std::collections::BTreeSet;
use std::io;
use std::os::fd::AsFd;
use std::time::Duration;

use cni_runtime::cache::SavedResult;
use linux::{HostChange, HostMonitor, Linux};
use model::{Kernel, Link, LinkKind, LinkName, Netns, OwnerTag, attachment_of_alias, leaving_group, network_of_alias};
use netfilter::{FirewallChange, FirewallDamage, FirewallMonitor};
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use super::sandbox_monitor::{SandboxChange, SandboxMonitor};

/// The process names of cnm's binaries that delete firewall rules. The list omits the names that begin with `cnm`,
/// because `is_cnm_program` recognises those by their prefix.
const OWN_PROGRAMS: [&str; 10] =
    ["bridge", "dnsname", "firewall", "ipvlan", "macvlan", "overlay-agent", "portmap", "ptp", "vlan", "vxlan-overlay"];

/// A change on the host that may make a repair necessary.
pub(super) enum Event {
    Host(HostChange),
    Firewall(FirewallChange),
    /// Firewall rules were deleted inside a sandbox.
    Sandbox(SandboxChange),
    /// Something has happened that may have broken any container. The string describes it for the log.
    Unspecific(String),
    /// podman's network files have changed.
    PodmanNetworks,
    /// A runtime has saved or deleted the result of an ADD.
    SavedResults,
}

/// Which containers a round checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) enum CheckScope {
    /// Check only the containers whose links or sandboxes have changed, or whose repair has failed.
    #[default]
    OnlyAffected,
    /// Check the containers that an event concerns, plus one container of each network as a sample. If a sample is
    /// damaged, check all containers of its network.
    Sample,
    All,
}

/// A summary of the events since `cnm repair --watch` last checked containers. It determines which containers are
/// checked next.
#[derive(Debug, Default)]
pub(super) struct EventSummary {
    pub(super) scope: CheckScope,
    /// Links of the host that were deleted, went down, left their bridge or lost an address.
    pub(super) links: Vec<Link>,
    /// The ids of the network namespaces in which cnm's firewall rules were deleted.
    pub(super) sandboxes: BTreeSet<i32>,
    /// Whether a link came up, or got an address or a default route, so that a failed repair may succeed.
    pub(super) has_link_improved: bool,
    /// Whether another program has changed the firewall. If it has restored a saved ruleset, the rules of deleted
    /// containers may be back.
    pub(super) has_firewall_changed: bool,
    pub(super) has_podman_changed: bool,
    /// Whether a runtime has saved or deleted the result of an ADD, so there may be new containers to check.
    pub(super) has_new_results: bool,
    /// Descriptions of the events for the log, like `nft changed the firewall`.
    pub(super) causes: BTreeSet<String>,
}

impl EventSummary {
    /// Whether a container's networking may be broken.
    pub(super) fn has_damage(&self) -> bool {
        self.scope != CheckScope::OnlyAffected || !self.links.is_empty() || !self.sandboxes.is_empty()
    }

    /// Describes the recorded events for the log, like `after nft changed the firewall`. Returns `None` if no cause was
    /// recorded.
    pub(super) fn describe_causes(&self) -> Option<String> {
        (!self.causes.is_empty()).then(|| format!("after {}", itertools::join(&self.causes, " and ")))
    }

    /// Records what an event may have broken.
    ///
    /// Returns the kind of the event, or `None` if the event is ignored.
    pub(super) fn add(&mut self, event: Event) -> Option<String> {
        let (scope, cause) = match event {
            // Ignore the deletion of a container's veth, because a repair cannot recreate it; only a new ADD can. Such
            // a veth is recognised by its link group, which cnm sets to a value other than 0.
            Event::Host(HostChange::LinkDeleted(link)) if link.kind == LinkKind::Veth && link.group != 0 => {
                return None;
            }
            Event::Host(HostChange::LinkDeleted(link)) => return Some(self.add_link(*link)),
            // A link also goes down while it is being deleted, so ignore the event if the link no longer exists.
            Event::Host(HostChange::LinkDegraded(index)) => {
                match Linux::open(None).and_then(|mut host| host.link(Netns::Host, &LinkName::Index(index))) {
                    Ok(Some(link)) => return Some(self.add_link(link)),
                    Ok(None) => return None,
                    // The link cannot be read, so it is unknown which containers use it. Check all containers.
                    Err(error) => (CheckScope::All, format!("a link changed (cnm cannot read its state: {error})")),
                }
            }
            Event::Host(HostChange::LinkImproved) => {
                self.has_link_improved = true;
                return Some("improved links".into());
            }
            Event::PodmanNetworks => {
                self.has_podman_changed = true;
                return Some("podman's networks".into());
            }
            Event::SavedResults => {
                self.has_new_results = true;
                return Some("saved results".into());
            }
            Event::Host(HostChange::RuleDeleted) => (CheckScope::Sample, "a routing rule was deleted".into()),
            Event::Host(HostChange::ForwardingDisabled) => (CheckScope::Sample, "forwarding was switched off".into()),
            // `Unknown` means that the kernel has dropped notifications.
            Event::Host(HostChange::Unknown) => (CheckScope::All, "many links changed".into()),
            Event::Unspecific(cause) => (CheckScope::All, cause),
            Event::Sandbox(SandboxChange { netns_id, sender }) => {
                if is_cnm_program(&sender) {
                    return None;
                }
                self.sandboxes.insert(netns_id);
                (CheckScope::OnlyAffected, "a container deleted firewall rules".into())
            }
            Event::Firewall(FirewallChange { damage, sender }) => {
                let program = sender.unwrap_or_else(|| "an unknown program".into());
                if is_cnm_program(&program) {
                    return None;
                }
                self.has_firewall_changed = true;
                match damage {
                    FirewallDamage::Possible => (CheckScope::Sample, format!("{program} changed the firewall")),
                    FirewallDamage::RulesDeleted => (CheckScope::All, format!("{program} deleted firewall rules")),
                    // The administrator may have added rules to cnm's table. A repair recreates only cnm's rules.
                    FirewallDamage::TableDeleted => (
                        CheckScope::All,
                        format!(
                            "{program} deleted the table cnm (any rules that you had added to it are not restored)"
                        ),
                    ),
                }
            }
        };
        self.scope = self.scope.max(scope);
        self.causes.insert(cause.clone());
        Some(cause)
    }

    /// Records a link that was deleted, went down, left its bridge or lost an address. Does not record a link that a
    /// DEL is removing.
    ///
    /// Returns the kind of the event.
    fn add_link(&mut self, link: Link) -> String {
        // Return the link's name if the link is cnm's, and otherwise the link's type, like `veth`. Programs like Docker
        // give each link a new name, so the name would hide from the watcher that the same harmless event keeps
        // repeating.
        let event_kind = if link.alias.starts_with("cnm ") { &link.name } else { link.kind.name() }.to_owned();
        // DEL moves a link to the link group `leaving_group` before it deletes the link.
        let is_being_removed =
            attachment_of_alias(&link.alias).is_some_and(|attachment| link.group == leaving_group(&attachment.network));
        self.links.retain(|known| known.index != link.index);
        if !is_being_removed {
            self.links.push(link);
        }
        event_kind
    }
}

/// Whether a process name belongs to one of cnm's binaries. The watcher ignores their firewall changes.
fn is_cnm_program(name: &str) -> bool {
    name.starts_with("cnm") || OWN_PROGRAMS.contains(&name)
}

/// Whether a container's attachment depends on the host link `link`: the result of its ADD lists the link, or its whole
/// network shares the link.
pub(super) fn needs_link(saved: &SavedResult, link: &Link) -> bool {
    // An `OwnerTag` in the alias shows that a link belongs to one container, so such a link is not shared.
    saved.interfaces().any(|interface| interface.name == link.name && !interface.is_in_sandbox)
        || (OwnerTag::read(&link.alias).is_none() && is_link_of_network(&saved.id.network, &saved.config, link))
}

/// Whether `link` belongs to a network. It does if its alias shows that cnm has created it for that network, or if its
/// name appears as a string in the network's JSON `configuration`.
pub(super) fn is_link_of_network(network: &str, configuration: &[u8], link: &Link) -> bool {
    network_of_alias(&link.alias) == Some(network)
        || String::from_utf8_lossy(configuration).contains(&format!("\"{}\"", link.name))
}

/// The sockets for the kernel's notifications. The nf_tables monitors are `None` until
/// [`Monitors::subscribe_to_firewalls`] has opened them.
pub(super) struct Monitors {
    host: HostMonitor,
    firewall: Option<FirewallMonitor>,
    sandboxes: Option<SandboxMonitor>,
}

impl Monitors {
    /// Subscribes to the notifications of the host's links, addresses and routes.
    pub(super) fn open() -> io::Result<Self> {
        Ok(Self { host: HostMonitor::open()?, firewall: None, sandboxes: None })
    }

    /// Opens the missing monitors for the firewalls of the host and of the sandboxes. A kernel without netfilter has no
    /// firewall to watch, which is not an error.
    pub(super) fn subscribe_to_firewalls(&mut self) -> io::Result<()> {
        match self.open_missing() {
            Err(error) if error.raw_os_error() == Some(Errno::EPROTONOSUPPORT as i32) => Ok(()),
            result => result,
        }
    }

    fn open_missing(&mut self) -> io::Result<()> {
        if self.firewall.is_none() {
            self.firewall = Some(FirewallMonitor::open()?);
        }
        if self.sandboxes.is_none() {
            self.sandboxes = match SandboxMonitor::open() {
                // cnm's pod lacks `CAP_NET_BROADCAST`. The periodic checks then find the damage in sandboxes.
                Err(error) if error.raw_os_error() == Some(Errno::EPERM as i32) => None,
                monitor => Some(monitor?),
            };
        }
        Ok(())
    }

    /// Whether changes of the host's firewall are reported.
    pub(super) fn watches_firewall(&self) -> bool {
        self.firewall.is_some()
    }

    /// Waits until a notification arrives or the timeout expires, and returns the pending events.
    pub(super) fn wait(&mut self, timeout: Duration) -> io::Result<Vec<Event>> {
        let Self { host, firewall, sandboxes } = self;
        let descriptors =
            [Some((*host).as_fd()), firewall.as_ref().map(AsFd::as_fd), sandboxes.as_ref().map(AsFd::as_fd)];
        let mut sockets =
            Vec::from_iter(descriptors.into_iter().flatten().map(|socket| PollFd::new(socket, PollFlags::POLLIN)));
        // Round the timeout up to whole milliseconds, so that poll(2) does not return before the next check is due.
        let timeout = PollTimeout::try_from(timeout + Duration::from_millis(1)).unwrap_or(PollTimeout::MAX);
        match poll(&mut sockets, timeout) {
            Ok(_) | Err(Errno::EINTR) => {}
            Err(errno) => return Err(errno.into()),
        }

        let mut events = Vec::from_iter(host.read()?.into_iter().map(Event::Host));
        if let Some(monitor) = firewall {
            events.extend(monitor.read()?.into_iter().map(Event::Firewall));
        }
        if let Some(monitor) = sandboxes {
            let lost = || Event::Unspecific("many firewall rules changed inside containers".into());
            events.extend(monitor.read()?.into_iter().map(|change| change.map_or_else(lost, Event::Sandbox)));
        }
        Ok(events)
    }
}
