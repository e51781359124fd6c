//! Finds the endpoint of a saved attachment in the kernel.
//!
//! The saved path of a network namespace is only a hint. `/proc/PID/ns/net` leads to another process after a reboot,
//! and the path of Apptainer exists only in its own mount namespace. The endpoint's link decides: whether the container
//! exists, where its namespace is, and whether cnm has connected it.

mod namespace;
mod traces;

use std::collections::HashSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::OnceLock;

use linux::{Linux, Sandbox, SandboxError};
use model::{Kernel, KernelError, Link, LinkKind, LinkName, Netns, OwnerTag, SearchResult, leaving_group};
use serde_json::Value;
use system::file::file_names;

use crate::cache::{Attachment, START_TIMEOUT, STARTING_UNTIL, unix_time};
use namespace::Namespace;
use traces::Traces;

/// Whether the network namespace of an attachment exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NetnsState {
    /// A path leads to the namespace.
    Exists,
    /// The namespace has neither a path nor a process. An open file descriptor may still keep it alive.
    Deleted,
    /// The file does not contain the path, or the runtime is about to create the namespace.
    Unknown,
}

/// What the kernel knows of an attachment's link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LinkState {
    /// The link has cnm's mark, so cnm's driver will execute the attachment's DEL.
    Marked,
    /// Like `Marked`, but its end in the sandbox was moved to a namespace that cannot be entered.
    Moved,
    /// DEL has begun to delete the link, or a later ADD has created it.
    Leaving,
    /// The link does not exist.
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
    /// The link and where it is, if that is certain: the host's end of a veth pair, or the link in the sandbox.
    pub link: Option<(Netns, Link)>,
    /// Whether a container may still use the endpoint's addresses. True in case of doubt.
    pub is_in_use: bool,
}

/// Finds endpoints. It lists processes and namespaces at most once, so create it after the attachments were read.
#[derive(Debug, Default)]
pub struct Locator {
    namespaces: OnceLock<Vec<Namespace>>,
    /// The ids of the namespaces that the kernel is not deleting. `None` if they are unknown.
    live_ids: OnceLock<Option<HashSet<i32>>>,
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

    /// A path that leads to the network namespace of an attachment, or else the saved one. All containers of Apptainer
    /// have the same saved path, each in its own mount namespace.
    pub fn path(&self, attachment: &Attachment) -> String {
        Some(self.locate(attachment).netns).filter(|path| !path.is_empty()).unwrap_or_else(|| attachment.netns.clone())
    }

    /// Finds the endpoint of an attachment.
    pub fn locate(&self, attachment: &Attachment) -> Endpoint {
        let saved = Sandbox::open(&attachment.netns);
        let netns_state = match &saved {
            Err(SandboxError::Missing | SandboxError::NotANetns) if is_starting(attachment) => NetnsState::Unknown,
            Err(SandboxError::Missing | SandboxError::NotANetns) => NetnsState::Deleted,
            _ => NetnsState::Exists,
        };
        let unexamined = Endpoint {
            netns_state,
            netns: attachment.netns.clone(),
            netns_id: None,
            link_state: LinkState::Foreign,
            link: None,
            is_in_use: netns_state != NetnsState::Deleted,
        };

        // Without a result, ADD has not ended. What cannot be examined is neither changed nor removed.
        let is_unreadable = matches!(saved, Err(SandboxError::Unreadable(_)));
        if netns_state == NetnsState::Unknown || attachment.result.is_none() || is_unreadable {
            return unexamined;
        }
        self.examine(attachment, saved.ok(), unexamined.clone()).unwrap_or(unexamined)
    }

    /// `saved` is the namespace at the saved path.
    fn examine(
        &self,
        attachment: &Attachment,
        saved: Option<Sandbox>,
        endpoint: Endpoint,
    ) -> Result<Endpoint, KernelError> {
        let kernel = &mut Linux::open(saved)?;
        if let Some(veth) = find_veth(kernel, attachment)? {
            return self.examine_veth(kernel, attachment, veth, endpoint);
        }
        let traces = Traces::of(attachment);
        if traces.needs_no_link {
            return Ok(Endpoint { link_state: LinkState::NotNeeded, ..endpoint });
        }

        let saved = kernel.has_sandbox().then(|| Namespace::of(&attachment.netns, kernel)).transpose()?;
        let find_marked = |namespace: &Namespace| traces.find_marked(namespace);
        let marked = || saved.as_ref().and_then(find_marked).or_else(|| self.search(find_marked));
        if let Some(found) = (!traces.had_veth).then(marked).flatten() {
            return Ok(found);
        }
        if let Some(found) = saved.as_ref().map_or(Ok(None), |saved| traces.find_unmarked(kernel, saved))? {
            return Ok(found);
        }
        let hidden = (!traces.had_veth).then(|| self.search(|namespace| traces.find_hidden(namespace))).flatten();
        Ok(hidden.unwrap_or_else(|| traces.without_link(saved.as_ref(), endpoint)))
    }

    fn examine_veth(
        &self,
        kernel: &mut Linux,
        attachment: &Attachment,
        veth: Link,
        mut endpoint: Endpoint,
    ) -> Result<Endpoint, KernelError> {
        let id = veth.parent_netns;
        endpoint.link_state = state_of_veth(&veth, attachment);
        endpoint.netns_id = id;
        endpoint.is_in_use = true;
        if !(kernel.has_sandbox() && id.is_some() && kernel.sandbox_id()? == id) {
            if let Some(path) = self.find_by_id(id) {
                endpoint.netns_state = NetnsState::Exists;
                endpoint.netns = path.to_owned();
            } else if !kernel.has_sandbox() || is_path_of_process(&attachment.netns) {
                endpoint.forget_netns();
                endpoint.is_in_use = id.is_none_or(|id| self.is_live(kernel, id));
            } else if endpoint.link_state == LinkState::Marked {
                endpoint.link_state = LinkState::Moved;
            }
        }
        Ok(Endpoint { link: Some((Netns::Host, veth)), ..endpoint })
    }

    /// Whether something keeps the namespace with this id. The kernel lists no links of one that it is deleting.
    fn is_live(&self, kernel: &mut Linux, id: i32) -> bool {
        let list = || {
            let mut ids = HashSet::new();
            let searched = kernel.find_in_other_netns(None, &mut |other| {
                ids.insert(other.netns_id);
                false
            });
            (searched.ok()? != SearchResult::Unknown).then_some(ids)
        };
        self.live_ids.get_or_init(list).as_ref().is_none_or(|ids| ids.contains(&id))
    }

    /// The path of the process whose namespace has this id.
    fn find_by_id(&self, id: Option<i32>) -> Option<&str> {
        let listed = self.namespaces().iter().find(|namespace| id.is_some() && namespace.id == id)?;
        // The process may have ended since.
        (Namespace::read(&listed.path)?.id == id).then_some(&listed.path)
    }

    /// The endpoint that `find` recognises in the namespace of some process.
    fn search(&self, find: impl Fn(&Namespace) -> Option<Endpoint>) -> Option<Endpoint> {
        let listed = self.namespaces().iter().find(|namespace| find(namespace).is_some())?;
        // DEL may have deleted the link since.
        find(&Namespace::read(&listed.path)?)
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
        self.is_in_use = false;
        if linux::named_netns::is_namespace(Path::new(&self.netns)) {
            self.netns.clear();
        }
    }
}

/// The host's end of an attachment's veth pair.
fn find_veth(kernel: &mut Linux, attachment: &Attachment) -> Result<Option<Link>, KernelError> {
    // Results before CNI 0.3.0 list no interface.
    let own = attachment.owner().host_link();
    for name in [own.as_str()].into_iter().chain(recorded_veths(attachment).filter(|name| *name != own)) {
        let link = kernel.link(Netns::Host, &LinkName::Name(name.to_owned()))?;
        if link.as_ref().is_some_and(|link| link.kind == LinkKind::Veth && (name == own || link.parent_netns.is_some()))
        {
            return Ok(link);
        }
    }
    Ok(None)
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
