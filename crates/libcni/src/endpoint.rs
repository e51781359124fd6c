//! Finds the endpoint of a saved attachment in the kernel.
//!
//! The saved path of a network namespace is only a hint. `/proc/PID/ns/net` leads to another process after a reboot,
//! and the path of Apptainer exists only in its own mount namespace. The endpoint's link decides: whether the container
//! exists, where its namespace is, and whether cnm has connected it.

use std::collections::HashSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::OnceLock;

use linux::{Linux, Sandbox, SandboxError};
use model::{Kernel, Link, LinkKind, LinkName, Mac, Netns, OwnerTag, leaving_group};
use serde_json::Value;
use system::file::file_names;

use crate::cache::{Attachment, START_TIMEOUT, STARTING_UNTIL, unix_time};

/// The drivers that always create a link, whether they are those of cnm or the reference plugins.
const DRIVERS_WITH_LINK: [&str; 9] =
    ["bridge", "dummy", "host-device", "ipvlan", "macvlan", "ptp", "tap", "vlan", "vxlan-overlay"];
/// The drivers that never do.
const DRIVERS_WITHOUT_LINK: [&str; 3] = ["host", "loopback", "none"];

/// Whether the network namespace of an attachment exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NetnsState {
    /// A path leads to it.
    Exists,
    /// No path does, and no process is in it. An open file may still keep it.
    Deleted,
    /// The file does not contain the path, or the runtime is about to create the namespace.
    Unknown,
}

/// What the kernel knows of an attachment's link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LinkState {
    /// It has the mark of cnm, so a driver of cnm will execute its DEL.
    Marked,
    /// Like `Marked`, but its end in the sandbox was moved to a namespace that cannot be entered.
    Moved,
    /// DEL has begun to delete it, or it is that of a later ADD.
    Leaving,
    /// It does not exist.
    Missing,
    /// Another project's plugin has connected the container.
    Foreign,
    /// The network has no links.
    NotNeeded,
}

/// The endpoint of an attachment.
#[derive(Debug, Clone)]
pub struct Endpoint {
    /// Whether its network namespace exists.
    pub netns_state: NetnsState,
    /// The path of the namespace for the plugins. Empty if the saved one leads to another namespace.
    pub netns: String,
    /// The id that the host has for the namespace.
    pub netns_id: Option<i32>,
    /// What is known of its link.
    pub link_state: LinkState,
    /// The link and where it is: the host's end of a veth pair, or the link in the sandbox.
    pub link: Option<(Netns, Link)>,
}

impl Endpoint {
    /// Whether the container may still use its addresses.
    pub fn is_in_use(&self) -> bool {
        match self.netns_state {
            NetnsState::Exists => self.link_state != LinkState::Missing,
            NetnsState::Deleted => false,
            NetnsState::Unknown => true,
        }
    }
}

/// Finds endpoints. It lists the processes at most once, so create it after the attachments were read.
#[derive(Debug, Default)]
pub struct Locator {
    namespaces: OnceLock<Vec<Namespace>>,
}

/// A network namespace that is not the host's.
#[derive(Debug)]
struct Namespace {
    path: String,
    /// The id that the host has for it.
    id: Option<i32>,
    links: Vec<Link>,
}

impl Locator {
    /// Whether the network namespace of an attachment exists.
    pub fn netns_state(&self, attachment: &Attachment) -> NetnsState {
        self.locate(attachment).netns_state
    }

    /// A copy of an attachment for DEL, which must not delete links in the namespace of another container.
    pub fn resolve(&self, attachment: &Attachment) -> Attachment {
        Attachment { netns: self.locate(attachment).netns, ..attachment.clone() }
    }

    /// Finds the endpoint of an attachment.
    pub fn locate(&self, attachment: &Attachment) -> Endpoint {
        let saved = Sandbox::open(&attachment.netns, false);
        let netns_state = match &saved {
            Err(SandboxError::Missing | SandboxError::NotANetns) if is_starting(attachment) => NetnsState::Unknown,
            Err(SandboxError::Missing | SandboxError::NotANetns) => NetnsState::Deleted,
            _ => NetnsState::Exists,
        };
        let netns = attachment.netns.clone();
        let unexamined = Endpoint { netns_state, netns, netns_id: None, link_state: LinkState::Foreign, link: None };

        // Without a result, ADD has not ended. What cannot be examined is neither changed nor removed.
        let is_unreadable = matches!(saved, Err(SandboxError::Unreadable(_)));
        if netns_state == NetnsState::Unknown || attachment.result.is_none() || is_unreadable {
            return unexamined;
        }
        let saved = saved.ok().and_then(|sandbox| Linux::open(Some(sandbox)).ok());
        self.examine(attachment, saved, unexamined.clone()).unwrap_or(unexamined)
    }

    /// `saved` is the namespace at the saved path. Returns `None` if the kernel does not answer.
    fn examine(&self, attachment: &Attachment, mut saved: Option<Linux>, mut endpoint: Endpoint) -> Option<Endpoint> {
        let saved_id = saved.as_mut().map_or(Ok(None), Kernel::sandbox_id).ok()?;
        let veth = match &mut saved {
            Some(kernel) => find_veth(kernel, attachment)?,
            None => find_veth(&mut Linux::open(None).ok()?, attachment)?,
        };
        if let Some(veth) = veth {
            endpoint.link_state = state_of_veth(&veth, attachment);
            endpoint.netns_id = veth.parent_netns;
            if saved_id.is_none() || saved_id != veth.parent_netns {
                match self.find_by_id(veth.parent_netns) {
                    Some(path) => (endpoint.netns_state, endpoint.netns) = (NetnsState::Exists, path.to_owned()),
                    None if saved.is_none() => endpoint.forget_netns(),
                    None if endpoint.link_state == LinkState::Marked => endpoint.link_state = LinkState::Moved,
                    None => {}
                }
            }
            return Some(Endpoint { link: Some((Netns::Host, veth)), ..endpoint });
        }

        let traces = Traces::of(attachment);
        if traces.needs_no_link {
            return Some(Endpoint { link_state: LinkState::NotNeeded, ..endpoint });
        }

        let links = saved.as_mut().map_or(Ok(Vec::new()), |kernel| kernel.links(Netns::Sandbox, 0)).ok()?;
        let at_saved_path = Namespace { path: attachment.netns.clone(), id: saved_id, links };
        if !traces.had_veth {
            if let Some(found) = traces.find_in(&at_saved_path).or_else(|| self.find_by_link(&traces)) {
                return Some(found);
            }
            if saved.as_mut().is_some_and(|kernel| traces.has_address_in(kernel, &at_saved_path.links)) {
                return Some(endpoint);
            }
        }

        // The endpoint of another driver may be no link at all, like a device for DPDK.
        let is_process = is_path_of_process(&attachment.netns);
        if traces.needs_link || (is_process && (traces.mac.is_some() || attachment.ips().next().is_some())) {
            endpoint.link_state = LinkState::Missing;
            let has_other_interface = at_saved_path.links.iter().any(|link| link.name == attachment.ifname);
            if saved.is_none() || (is_process && has_other_interface) {
                endpoint.forget_netns();
            } else if has_other_interface {
                endpoint.netns.clear();
            }
        }
        Some(endpoint)
    }

    /// The path of the process whose namespace has this id.
    fn find_by_id(&self, id: Option<i32>) -> Option<&str> {
        let listed = self.namespaces().iter().find(|namespace| id.is_some() && namespace.id == id)?;
        // The process may have ended since.
        (Namespace::read(&listed.path)?.id == id).then_some(&listed.path)
    }

    /// The endpoint whose link is in the namespace of some process.
    fn find_by_link(&self, traces: &Traces<'_>) -> Option<Endpoint> {
        let listed = self.namespaces().iter().find(|namespace| traces.find_in(namespace).is_some())?;
        // DEL may have deleted the link since.
        traces.find_in(&Namespace::read(&listed.path)?)
    }

    /// The namespaces of all processes, each with the path of the one that has the lowest id.
    fn namespaces(&self) -> &[Namespace] {
        self.namespaces.get_or_init(|| {
            let names = file_names(Path::new("/proc")).unwrap_or_default();
            let mut processes: Vec<u32> = names.iter().filter_map(|name| name.parse().ok()).collect();
            processes.sort_unstable();

            let mut inodes = HashSet::new();
            let paths = processes.into_iter().map(|process| format!("/proc/{process}/ns/net"));
            let distinct = paths.filter(|path| fs::metadata(path).is_ok_and(|file| inodes.insert(file.ino())));
            distinct.filter_map(|path| Namespace::read(&path)).collect()
        })
    }
}

impl Endpoint {
    fn forget_netns(&mut self) {
        self.netns_state = NetnsState::Deleted;
        if linux::named_netns::is_namespace(Path::new(&self.netns)) {
            self.netns.clear();
        }
    }
}

impl Namespace {
    fn read(path: &str) -> Option<Self> {
        let mut kernel = Linux::open(Some(Sandbox::open(path, false).ok()?)).ok()?;
        let (id, links) = (kernel.sandbox_id().ok()?, kernel.links(Netns::Sandbox, 0).ok()?);
        Some(Self { path: path.to_owned(), id, links })
    }
}

/// What the saved attachment says about its link.
struct Traces<'a> {
    attachment: &'a Attachment,
    /// The MAC address in the sandbox.
    mac: Option<Mac>,
    /// The network has one of [`DRIVERS_WITH_LINK`].
    needs_link: bool,
    /// The network has only [`DRIVERS_WITHOUT_LINK`].
    needs_no_link: bool,
    /// The result lists a veth on the host.
    had_veth: bool,
}

impl<'a> Traces<'a> {
    fn of(attachment: &'a Attachment) -> Self {
        let config: Value = serde_json::from_slice(&attachment.config).unwrap_or_default();
        let plugins = config["plugins"].as_array().map_or(std::slice::from_ref(&config), Vec::as_slice);
        let kinds: Vec<&str> = plugins.iter().filter_map(|plugin| plugin["type"].as_str()).collect();
        let needs_link = kinds.iter().any(|kind| DRIVERS_WITH_LINK.contains(kind));
        let inner = attachment.interfaces().find(|(name, _, path)| *name == attachment.ifname && !path.is_empty());
        let mac = inner.and_then(|(_, mac, _)| mac).filter(|mac| mac.is_assignable());
        Self {
            attachment,
            mac,
            needs_link: needs_link && (mac.is_some() || attachment.ips().next().is_some()),
            needs_no_link: !needs_link && kinds.first().is_some_and(|kind| DRIVERS_WITHOUT_LINK.contains(kind)),
            had_veth: needs_link && recorded_veths(attachment).next().is_some(),
        }
    }

    /// The endpoint, if its link is in a namespace: by its mark, or else by its MAC address.
    fn find_in(&self, namespace: &Namespace) -> Option<Endpoint> {
        let tag = Some(self.attachment.owner().tag());
        // ADD gives the namespace an id. Without one, it belongs to a host in a container, like a node of kind.
        let marked = namespace.links.iter().find(|link| OwnerTag::read(&link.alias) == tag && namespace.id.is_some());
        let has_mac = |link: &&Link| self.mac.is_some() && link.mac == self.mac && self.may_be(link);
        let link = marked.or_else(|| namespace.links.iter().find(has_mac))?;
        Some(Endpoint {
            netns_state: NetnsState::Exists,
            netns: namespace.path.clone(),
            netns_id: namespace.id,
            link_state: if marked.is_some() { LinkState::Marked } else { LinkState::Foreign },
            link: Some((Netns::Sandbox, link.clone())),
        })
    }

    /// Whether one of the `links` of a sandbox has an address of the result. A container can change its MAC address.
    fn has_address_in(&self, kernel: &mut Linux, links: &[Link]) -> bool {
        let Ok(addresses) = kernel.all_addresses(Netns::Sandbox) else { return true };
        addresses.iter().any(|(index, address)| {
            self.attachment.ips().any(|ip| ip == address.addr())
                && links.iter().any(|link| link.index == *index && self.may_be(link))
        })
    }

    /// Whether a link without the attachment's mark may be its link. Multus and flannel call cnm with another name.
    fn may_be(&self, link: &Link) -> bool {
        !self.needs_link || OwnerTag::read(&link.alias).is_none()
    }
}

/// The host's end of an attachment's veth pair. The outer `None` means that the kernel does not answer.
fn find_veth(kernel: &mut Linux, attachment: &Attachment) -> Option<Option<Link>> {
    // Results before CNI 0.3.0 list no interface.
    let own = attachment.owner().host_link();
    for name in [own.as_str()].into_iter().chain(recorded_veths(attachment).filter(|name| *name != own)) {
        let link = kernel.link(Netns::Host, &LinkName::Name(name.to_owned())).ok()?;
        if let Some(link) =
            link.filter(|link| link.kind == LinkKind::Veth && (name == own || link.parent_netns.is_some()))
        {
            return Some(Some(link));
        }
    }
    Some(None)
}

/// The names of the veths on the host in the result of cnm or of the reference plugins.
pub fn recorded_veths(attachment: &Attachment) -> impl Iterator<Item = &str> {
    let on_host = attachment.interfaces().filter(|(name, _, path)| path.is_empty() && name.starts_with("veth"));
    on_host.map(|(name, _, _)| name)
}

fn state_of_veth(veth: &Link, attachment: &Attachment) -> LinkState {
    let owner = attachment.owner();
    if veth.name != owner.host_link() && OwnerTag::read(&veth.alias) != Some(owner.tag()) {
        return LinkState::Foreign;
    }

    // Each ADD chooses another MAC address, but so may an administrator.
    let has_other_mac = attachment.interfaces().any(|(name, mac, _)| name == veth.name && mac != veth.mac);
    let has_addresses = OwnerTag::addresses(&veth.alias).iter().map(|address| address.addr()).eq(attachment.ips());
    let is_later = has_other_mac && !has_addresses;
    if is_later || veth.group == leaving_group(&owner.network) { LinkState::Leaving } else { LinkState::Marked }
}

/// Whether a path names a network namespace by a process, whose id another one can get.
pub fn is_path_of_process(path: &str) -> bool {
    path.starts_with("/proc/")
}

/// Whether the runtime has not saved the path, or Docker is about to create the namespace.
fn is_starting(attachment: &Attachment) -> bool {
    // A later time is from before a boot with a clock that is behind.
    let soon = unix_time() + 1..=unix_time() + START_TIMEOUT.as_secs();
    let until = attachment.capabilities.get(STARTING_UNTIL).and_then(Value::as_u64);
    attachment.netns.is_empty() || until.is_some_and(|until| soon.contains(&until))
}
