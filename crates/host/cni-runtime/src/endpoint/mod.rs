//! Finds a container's endpoint in the kernel.
//!
//! The namespace path in a [`SavedResult`] is only a hint. For example, `/proc/PID/ns/net` belongs to another process
//! after a reboot, and the path that Apptainer saves exists only in Apptainer's mount namespace. So this module
//! searches for the container's link. The link shows whether the container exists, where its namespace is, and whether
//! cnm has connected it.

mod expected_link;
mod namespace;

use std::collections::HashMap;
use std::path::Path;
use std::sync::{Mutex, OnceLock, PoisonError};

use cni_protocol::{AttachmentId, Code, Error};
use linux::{Linux, Sandbox, SandboxError, named_netns};
use model::{Kernel, KernelError, KernelNames, Link, LinkKind, LinkName, Netns, OwnerTag, leaving_group};
use serde_json::Value;
use system::file::is_failed_read;

use crate::cache::{START_TIMEOUT, STARTING_UNTIL, SavedResult, unix_time};
use expected_link::ExpectedLink;
use namespace::NetnsSnapshot;

/// Whether the network namespace of an attachment exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NetnsState {
    /// The namespace exists and has a path, such as `/run/netns/NAME` or `/proc/PID/ns/net`.
    Exists,
    /// The namespace has neither a path nor a process. An open file descriptor may still keep it alive.
    Deleted,
    /// The container may still be starting, so its namespace may not exist yet. Either the saved result has no
    /// namespace path, or the runtime is about to create the namespace. This is also the state if the path leads to no
    /// namespace, and the search for another path has failed.
    Unknown,
}

/// Whether an attachment's link exists in the kernel, and who has created it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LinkState {
    /// The link's name or alias identifies the attachment. This mark shows that cnm manages the link, and that cnm's
    /// plugin will execute the attachment's DEL.
    Marked,
    /// The veth pair belongs to cnm, but the container's end was moved to a namespace that cnm cannot enter.
    Moved,
    /// The attachment is ending: DEL has begun to delete its link, or a later ADD has replaced the link.
    Leaving,
    /// The link does not exist.
    Missing,
    /// Another project's plugin has connected the container, or the link could not be examined.
    Foreign,
    /// The network's main plugin, like `host` or `none`, creates no link.
    NotNeeded,
}

/// The current state of a saved result in the kernel: its network namespace and its link.
#[derive(Debug, Clone)]
pub struct EndpointState {
    /// Whether the container's network namespace exists.
    pub netns_state: NetnsState,
    /// The path to pass to the plugins as `CNI_NETNS`. Empty if the path that ADD got may now lead to another
    /// container's namespace, in which DEL would delete the link named `CNI_IFNAME`.
    pub netns: String,
    /// The namespace's id (nsid) as seen from the host.
    pub netns_id: Option<i32>,
    /// Whether the endpoint's link exists, and who has created it.
    pub link_state: LinkState,
    /// The attachment's link, and the namespace that contains it. For a veth pair, this is the host's end. `None`
    /// unless the link was identified with certainty.
    pub link: Option<(Netns, Link)>,
    /// Whether a container may still use the endpoint's addresses. True in case of doubt, because `cnm prune` releases
    /// the addresses if this is false.
    pub is_in_use: bool,
}

/// Finds the endpoints of saved results in the kernel.
///
/// A locator caches the list of namespaces. Create it after reading the saved results, or it may miss the namespace of
/// a new container.
#[derive(Debug, Default)]
pub struct Locator {
    namespaces: OnceLock<Result<Vec<NetnsSnapshot>, KernelError>>,
    /// The endpoints that were found, by their id and saved namespace path. `None` if each call must look again.
    endpoints: Option<Mutex<HashMap<(AttachmentId, String), EndpointState>>>,
}

impl Locator {
    /// Returns a locator that searches for each endpoint only once. It misses later changes, so use it only for
    /// reports.
    pub fn remembering() -> Self {
        Self { endpoints: Some(Mutex::default()), ..Self::default() }
    }

    /// Whether the network namespace of an attachment exists.
    pub fn netns_state(&self, saved: &SavedResult) -> NetnsState {
        self.locate(saved).netns_state
    }

    /// Returns a copy of `saved` that is safe to pass to DEL. If the saved namespace path is outdated, the copy
    /// has a corrected or empty path. With the outdated path, DEL could enter another container's namespace and delete
    /// the links there.
    pub fn resolve(&self, saved: &SavedResult) -> SavedResult {
        let netns = match self.try_locate(saved) {
            Ok(endpoint) => endpoint.netns,
            Err(_) if is_path_of_process(&saved.netns) => String::new(),
            Err(_) => saved.netns.clone(),
        };
        SavedResult { netns, ..saved.clone() }
    }

    /// Returns a working path to an attachment's network namespace, or `saved.netns` if none is found.
    pub fn path(&self, saved: &SavedResult) -> String {
        let path = self.locate(saved).netns;
        if path.is_empty() { saved.netns.clone() } else { path }
    }

    /// Like [`Locator::try_locate`], but if the search fails, returns an endpoint that is in use and has a
    /// [foreign](LinkState::Foreign) link, so that the caller leaves the container alone.
    pub fn locate(&self, saved: &SavedResult) -> EndpointState {
        self.try_locate(saved).unwrap_or_else(|_| {
            let has_netns = named_netns::is_namespace(Path::new(&saved.netns));
            EndpointState::unexamined(saved, if has_netns { NetnsState::Exists } else { NetnsState::Unknown })
        })
    }

    /// Finds the network namespace and the link of a saved result.
    ///
    /// # Errors
    /// If a namespace or its links cannot be read. It is then unknown whether the container exists, and whose it is.
    pub fn try_locate(&self, saved: &SavedResult) -> Result<EndpointState, Error> {
        let Some(endpoints) = &self.endpoints else { return self.locate_now(saved) };
        let lock = || endpoints.lock().unwrap_or_else(PoisonError::into_inner);
        let key = (saved.id.clone(), saved.netns.clone());
        if let Some(endpoint) = lock().get(&key) {
            return Ok(endpoint.clone());
        }
        let endpoint = self.locate_now(saved)?;
        lock().insert(key, endpoint.clone());
        Ok(endpoint)
    }

    fn locate_now(&self, saved: &SavedResult) -> Result<EndpointState, Error> {
        let at_saved_path = Sandbox::open(&saved.netns);
        let netns_state = match &at_saved_path {
            Err(SandboxError::Unreadable(error)) if is_failed_read(error) => {
                return Err(Error::io("open", &saved.netns, error));
            }
            Err(SandboxError::Missing | SandboxError::NotANetns) if is_starting(saved) => NetnsState::Unknown,
            Err(SandboxError::Missing | SandboxError::NotANetns) => NetnsState::Deleted,
            _ => NetnsState::Exists,
        };
        let unexamined = EndpointState::unexamined(saved, netns_state);

        let is_unreadable = matches!(at_saved_path, Err(SandboxError::Unreadable(_)));
        if netns_state == NetnsState::Unknown || saved.result.is_none() || is_unreadable {
            return Ok(unexamined);
        }
        self.examine(saved, at_saved_path.ok(), unexamined).map_err(search_error)
    }

    /// Searches for an attachment's link, first on the host and then in the containers' namespaces. Returns `endpoint`,
    /// updated with the findings.
    ///
    /// `at_saved_path` is the namespace to which the saved path `saved.netns` currently leads, if any.
    fn examine(
        &self,
        saved: &SavedResult,
        at_saved_path: Option<Sandbox>,
        endpoint: EndpointState,
    ) -> Result<EndpointState, KernelError> {
        let kernel = &mut Linux::open(at_saved_path)?;
        if let Some(veth) = find_veth(kernel, saved)? {
            return self.examine_veth(kernel, saved, veth, endpoint);
        }
        let expected_link = ExpectedLink::from_saved_result(saved);
        if expected_link.needs_no_link {
            return Ok(EndpointState { link_state: LinkState::NotNeeded, ..endpoint });
        }

        let at_saved_path =
            kernel.has_sandbox().then(|| NetnsSnapshot::read_sandbox(&saved.netns, kernel)).transpose()?;
        // Unlike a veth pair, a link such as a macvlan has no end on the host. So search the containers' namespaces for
        // a link whose name or alias identifies the attachment.
        if !expected_link.had_veth {
            let in_saved_netns = at_saved_path.as_ref().and_then(|namespace| expected_link.find_marked(namespace));
            if let Some(marked) = in_saved_netns {
                return Ok(marked);
            }
            if let Some(marked) = self.search(|namespace| expected_link.find_marked(namespace))? {
                return Ok(marked);
            }
        }
        // No link with cnm's name or alias was found, but another project's plugin may have created the link.
        if let Some(namespace) = &at_saved_path
            && let Some(unmarked) = expected_link.find_unmarked(kernel, namespace)?
        {
            return Ok(unmarked);
        }
        // Skip the search by MAC address for a veth pair: if the pair still existed, `find_veth` would have found its
        // end on the host.
        if !expected_link.had_veth
            && let Some(relocated) = self.search(|namespace| expected_link.find_relocated(namespace))?
        {
            return Ok(relocated);
        }
        Ok(expected_link.record_missing_link(at_saved_path.as_ref(), endpoint))
    }

    /// Examines a container that is connected by a veth pair, and returns `endpoint` updated with the findings.
    ///
    /// `veth` is the host's end of the pair.
    fn examine_veth(
        &self,
        kernel: &mut Linux,
        saved: &SavedResult,
        veth: Link,
        mut endpoint: EndpointState,
    ) -> Result<EndpointState, KernelError> {
        // For a veth, `parent_netns` is the nsid of the namespace that contains the peer.
        let nsid = veth.parent_netns;
        endpoint.link_state = state_of_veth(&veth, saved);
        endpoint.netns_id = nsid;
        endpoint.is_in_use = true;

        let is_peer_at_saved_path = kernel.has_sandbox() && nsid.is_some() && kernel.sandbox_id()? == nsid;
        if !is_peer_at_saved_path {
            if let Some(path) = self.find_path_by_nsid(nsid)? {
                endpoint.netns_state = NetnsState::Exists;
                endpoint.netns = path.to_owned();
            } else if !kernel.has_sandbox() || is_path_of_process(&saved.netns) {
                // Treat the container's namespace as deleted: no process runs in it, and the saved path does not lead
                // to it. That path is either gone, or is `/proc/PID/ns/net` of an unrelated process that has reused the
                // PID.
                endpoint.forget_netns();
                // Even without a process or a known path, a namespace stays alive while an open file descriptor or a
                // bind mount refers to it. As long as it is alive, the container's addresses count as in use.
                endpoint.is_in_use = nsid.is_none_or(|nsid| kernel.is_netns_alive(nsid).unwrap_or(true));
            } else if endpoint.link_state == LinkState::Marked {
                // The named namespace at `saved.netns` still exists, but the veth's peer has left it.
                endpoint.link_state = LinkState::Moved;
            }
        }
        Ok(EndpointState { link: Some((Netns::Host, veth)), ..endpoint })
    }

    /// Finds a process in the network namespace with the nsid `id`, and returns the path `/proc/PID/ns/net`.
    fn find_path_by_nsid(&self, id: Option<i32>) -> Result<Option<&str>, KernelError> {
        let listed = self.namespaces()?.iter().find(|namespace| id.is_some() && namespace.id == id);
        let Some(listed) = listed else { return Ok(None) };
        // Read the namespace again: the process may have exited since the list was cached.
        let current = NetnsSnapshot::read(&listed.path)?;
        Ok(current.filter(|current| current.id == id).map(|_| listed.path.as_str()))
    }

    /// Calls `find` for the namespaces of all processes, and returns the first endpoint that it finds.
    fn search(
        &self,
        find: impl Fn(&NetnsSnapshot) -> Option<EndpointState>,
    ) -> Result<Option<EndpointState>, KernelError> {
        let Some(listed) = self.namespaces()?.iter().find(|namespace| find(namespace).is_some()) else {
            return Ok(None);
        };
        // Read the namespace again: DEL may have deleted the link since the list was cached.
        Ok(NetnsSnapshot::read(&listed.path)?.as_ref().and_then(find))
    }

    fn namespaces(&self) -> Result<&[NetnsSnapshot], KernelError> {
        self.namespaces.get_or_init(NetnsSnapshot::read_all).as_deref().map_err(KernelError::clone)
    }
}

impl EndpointState {
    fn unexamined(saved: &SavedResult, netns_state: NetnsState) -> Self {
        Self {
            netns_state,
            netns: saved.netns.clone(),
            netns_id: None,
            link_state: LinkState::Foreign,
            link: None,
            is_in_use: netns_state != NetnsState::Deleted,
        }
    }

    /// Whether the container is connected by a veth pair that cnm has marked.
    pub(crate) fn has_cnm_veth(&self) -> bool {
        self.link_state == LinkState::Marked && matches!(self.link, Some((Netns::Host, _)))
    }

    /// Whether the container is known to have given its interface another name than `ifname`. KubeVirt does that before
    /// it passes the interface's addresses on to a virtual machine.
    pub fn is_renamed(&self, ifname: &str) -> bool {
        matches!(self.interface_name(), Ok(Some(name)) if name != ifname)
    }

    /// Returns the name that the interface has inside the container, or `None` if the interface is not found there.
    pub(crate) fn interface_name(&self) -> Result<Option<String>, Error> {
        match &self.link {
            Some((Netns::Sandbox, link)) => Ok(Some(link.name.clone())),
            Some((Netns::Host, veth)) => {
                let index = LinkName::Index(veth.parent);
                let peer = Linux::read_netns(&self.netns, |kernel| kernel.link(Netns::Sandbox, &index));
                Ok(peer.map_err(search_error)?.flatten().filter(|peer| peer.parent == veth.index).map(|peer| peer.name))
            }
            None => Ok(None),
        }
    }

    /// Records that the container's namespace is deleted. If the path `self.netns` still leads to a namespace, that
    /// namespace cannot be the container's, so this function clears the path.
    fn forget_netns(&mut self) {
        self.netns_state = NetnsState::Deleted;
        self.is_in_use = false;
        if !matches!(Sandbox::open(&self.netns), Err(SandboxError::Missing | SandboxError::NotANetns)) {
            self.netns.clear();
        }
    }
}

fn search_error(error: KernelError) -> Error {
    Error::new(Code::Io, format!("cannot find the container's interface: {error}"))
}

/// Finds the host's end of an attachment's veth pair.
fn find_veth(kernel: &mut Linux, saved: &SavedResult) -> Result<Option<Link>, KernelError> {
    // The veth names in the saved result are not enough, because results before CNI 0.3.0 list no interfaces.
    let cnm_name = saved.id.host_link();
    for name in [cnm_name.as_str()].into_iter().chain(saved_veths(saved).filter(|name| *name != cnm_name)) {
        let Some(link) = kernel.link(Netns::Host, &LinkName::Name(name.to_owned()))? else { continue };
        let has_peer_in_other_netns = link.parent_netns.is_some();
        if link.kind == LinkKind::Veth && (name == cnm_name || has_peer_in_other_netns) {
            return Ok(Some(link));
        }
    }
    Ok(None)
}

/// Returns the host interfaces in an attachment's result whose names start with `veth`. Both cnm and the reference
/// plugins name the host's end of a veth pair like that.
pub fn saved_veths(saved: &SavedResult) -> impl Iterator<Item = &str> {
    let on_host = saved.interfaces().filter(|interface| !interface.is_in_sandbox);
    on_host.map(|interface| interface.name).filter(|name| name.starts_with("veth"))
}

/// Returns the state of `veth`, the host's end of an attachment's veth pair.
fn state_of_veth(veth: &Link, saved: &SavedResult) -> LinkState {
    if veth.name != saved.id.host_link() && OwnerTag::read(&veth.alias) != Some(saved.id.tag()) {
        return LinkState::Foreign;
    }

    // Find out whether another ADD has recreated the veth since the result was saved. Two things must differ from the
    // saved result:
    // - The veth's MAC address. This alone is not enough, because an administrator can change a MAC address.
    // - The container's IP addresses, which ADD writes into the veth's alias.
    let has_other_mac = saved.interfaces().any(|link| link.name == veth.name && link.mac() != veth.mac);
    let has_same_addresses = OwnerTag::addresses(&veth.alias).iter().map(|address| address.addr()).eq(saved.ips());
    let is_from_later_add = has_other_mac && !has_same_addresses;
    // DEL moves a link to the link group `leaving_group` before it deletes the link.
    if is_from_later_add || veth.group == leaving_group(&saved.id.network) {
        LinkState::Leaving
    } else {
        LinkState::Marked
    }
}

/// Whether a namespace path is like `/proc/PID/ns/net`. Such a path is unreliable, because PIDs are reused.
pub fn is_path_of_process(path: &str) -> bool {
    path.starts_with("/proc/")
}

/// Whether a container may still be starting, so that its network namespace may not exist yet.
fn is_starting(saved: &SavedResult) -> bool {
    // The Docker driver sets the deadline for a container's start at most `START_TIMEOUT` ahead. Ignore a more distant
    // deadline: it means that the clock has jumped back, as it can after a reboot.
    let plausible_deadlines = unix_time() + 1..=unix_time() + START_TIMEOUT.as_secs();
    let deadline = saved.capabilities.get(STARTING_UNTIL).and_then(Value::as_u64);
    saved.netns.is_empty() || deadline.is_some_and(|deadline| plausible_deadlines.contains(&deadline))
}
