//! Container DNS: the files from which `cnm-resolver` learns the names of containers, and the client of its control
//! socket.
//!
//! The plugin `dnsname` writes this host's containers to one file per network, under the lock `/run/cnm-dns.lock`.
//! `overlay-agent` writes the containers of other hosts to separate files.
//!
//! The resolver opens sockets inside each container's network namespace (its sandbox). So each attachment also gets a
//! sandbox file, which holds the path of that namespace. The file's name is the attachment's tag: hashes of the network
//! name, the container id and the interface name.
//!
//! Two earlier DNS servers may still run: the dnsmasq of podman's own `dnsname` plugin, and the aardvark-dns of cnm
//! 0.1.0-beta. ADD takes over their names, and stops them.

#![forbid(unsafe_code)]

mod directory;
mod dnsmasq;
mod network_file;
mod remote;
mod request;
mod resolv_conf;
mod resolver;
mod sandbox_file;
mod upgrade;

use std::net::{IpAddr, Ipv4Addr};

use model::{DnsEntry, DnsServer, KernelError, Owner, OwnerTag};
use netfilter::GatewayRedirection;

pub use directory::Directory;
use directory::{StoredNetwork, file_name};
pub use network_file::{Container, NetworkFile, RemoteEntry};
pub use request::{OK, PING, PROGRAM, UNKNOWN_REQUEST};
pub use resolv_conf::ResolvConf;
pub use resolver::{close_deleted_sandboxes, start_resolver};
pub use sandbox_file::SandboxFile;

/// A plugin's handle for container DNS: it writes the files with container names, and notifies `cnm-resolver`.
#[derive(Debug)]
pub struct HostDns {
    /// The path of the sandbox's network namespace, if the call has one.
    sandbox: Option<String>,
    /// The cookie (`SO_NETNS_COOKIE`) of the sandbox's network namespace, if the kernel supports cookies.
    netns_cookie: Option<u64>,
    /// Whether a namespace path that ADD has saved takes precedence over `sandbox`. True for a CHECK or REPAIR that
    /// examines only the host, and skips the container's network namespace.
    prefers_saved_path: bool,
}

impl HostDns {
    /// Creates the handle for one plugin call. `sandbox` is the path of the container's network namespace. With
    /// `prefers_saved_path`, a path saved by an earlier ADD takes precedence over `sandbox`.
    #[must_use]
    pub fn new(sandbox: Option<&str>, prefers_saved_path: bool) -> Self {
        Self { sandbox: sandbox.map(str::to_owned), netns_cookie: None, prefers_saved_path }
    }
}

impl DnsServer for HostDns {
    fn set_netns_cookie(&mut self, cookie: Option<u64>) {
        self.netns_cookie = cookie;
    }

    fn usable(&mut self) -> Result<(), KernelError> {
        resolver::find_program().map(drop)
    }

    fn add(&mut self, entry: &DnsEntry) -> Result<(), KernelError> {
        let name = &entry.owner.network;
        let directory = Directory::lock()?;
        let mut file = directory.read(name)?.map(|network| network.file).unwrap_or_default();
        // Take over the names from podman's dnsmasq, which is stopped below.
        dnsmasq::read_hosts_lines(name).iter().for_each(|line| file.import_hosts_line(line));
        file.set(entry);
        directory.write_domain(name, entry.domain.as_deref())?;
        directory.write(name, &StoredNetwork { file, internal: entry.internal })?;
        dnsmasq::stop(name)?;

        let tag = entry.owner.tag().to_string();
        if let Some(path) = &self.sandbox {
            let sandbox = SandboxFile::new(path, self.netns_cookie, file_name(name));
            let sandbox = sandbox.map_err(|error| KernelError::io(format!("open {path}"), &error))?;
            let sandbox = match directory.read_sandbox(&tag)? {
                Some(saved) if self.prefers_saved_path => saved,
                // Keep the path that ADD has saved if it leads to the same namespace. A repair may pass
                // `/proc/PID/ns/net`, which becomes invalid if that process exits before the container.
                Some(saved) if saved.cookie.is_some() && saved.has_same_netns(&sandbox) => saved,
                _ => sandbox,
            };
            // `gateway_only` means that the runtime has its own DNS server at 127.0.0.11, as Docker does.
            directory.write_sandbox(&tag, &SandboxFile { has_own_resolver: entry.gateway_only, ..sandbox })?;
        }
        resolver::update(&directory, &tag)
    }

    fn compare(&mut self, entry: &DnsEntry) -> Result<Option<String>, KernelError> {
        let DnsEntry { owner, names, .. } = entry;
        // A container that podman's dnsmasq still serves needs no entry in cnm's files.
        if dnsmasq::serves(&owner.network, &entry.addresses) {
            return Ok(None);
        }
        let directory = Directory::unlocked();
        let network = directory.read(&owner.network)?;
        if !network.is_some_and(|network| network.file.contains(entry)) {
            let [path, _] = directory.network_paths(&file_name(&owner.network));
            return Ok(Some(format!(
                "the names {} of the container are missing in {}",
                names.join(", "),
                path.display()
            )));
        }

        let tag = owner.tag().to_string();
        let has_sockets = directory.read_sandbox(&tag)?.is_some();
        let check = if has_sockets { format!("check {tag}") } else { "check".into() };
        let response = request::ask(&directory, &check)?;
        // A container that an earlier release connected may have no resolver sockets in its network namespace. It
        // queries its gateway address instead. That is no fault as long as that release's DNS server listens there.
        if !has_sockets && upgrade::serves_gateways(&directory, response.as_deref())? {
            return Ok(None);
        }
        Ok(match response.as_deref() {
            Some(OK) => None,
            Some(_) => response,
            None => Some(format!("{PROGRAM} is not running; `cnm repair` starts it")),
        })
    }

    fn remove(&mut self, owner: &Owner, addresses: &[IpAddr]) -> Result<(), KernelError> {
        let tag = owner.tag().to_string();
        dnsmasq::remove(&owner.network, addresses)?;
        let find_sandboxes =
            |directory: &Directory| Ok(if directory.has_sandbox(&tag) { vec![tag] } else { Vec::new() });
        remove_entries(&owner.network, |file| file.remove(owner, addresses), find_sandboxes)
    }

    fn remove_invalid(&mut self, network: &str, valid: &[Owner]) -> Result<(), KernelError> {
        let tags: Vec<String> = valid.iter().map(|owner| owner.tag().to_string()).collect();
        let hash = OwnerTag::network_hash(network);
        let is_invalid = |tag: &String| tag.starts_with(&hash) && !tags.contains(tag);
        let find_sandboxes =
            |directory: &Directory| Ok(directory.list_sandboxes()?.into_iter().filter(is_invalid).collect());
        remove_entries(network, |file| file.retain(valid), find_sandboxes)
    }
}

/// Points an attachment's DNS names at the address of its new DHCP lease. If the network's upstream servers are
/// `old_servers`, replaces them with `new_servers`.
pub fn follow_lease(
    owner: &Owner,
    address: Ipv4Addr,
    old_servers: &[IpAddr],
    new_servers: &[IpAddr],
) -> Result<(), KernelError> {
    if Directory::unlocked().read(&owner.network)?.is_none() {
        return Ok(());
    }
    let directory = Directory::lock()?;
    let Some(old) = directory.read(&owner.network)? else { return Ok(()) };

    let mut new = old.clone();
    new.file.set_ipv4(owner, address);
    if old.file.upstream_servers == old_servers {
        new.file.upstream_servers = new_servers.to_vec();
    }
    if new == old { Ok(()) } else { directory.write(&owner.network, &new) }
}

/// Moves the resolver's sockets for a Docker container to the network namespace at `path`. Does nothing if the sockets
/// are already in that namespace, or if the attachment has no DNS names.
///
/// # Errors
/// If the namespace does not exist, or the resolver fails.
pub fn move_sandbox(owner: &Owner, path: &str) -> Result<(), KernelError> {
    let directory = Directory::lock()?;
    let tag = owner.tag().to_string();
    if directory.read_sandbox(&tag)?.is_some_and(|sandbox| sandbox.path == path)
        || !directory.read(&owner.network)?.is_some_and(|network| network.file.has_attachment(owner))
    {
        return Ok(());
    }

    // `None`: the namespace's cookie is not known here.
    let sandbox = SandboxFile::new(path, None, file_name(&owner.network));
    let sandbox = sandbox.map_err(|error| KernelError::io(format!("open {path}"), &error))?;
    directory.write_sandbox(&tag, &SandboxFile { has_own_resolver: true, ..sandbox })?;
    resolver::update(&directory, &tag)
}

/// Returns the gateway addresses of all networks with container DNS. The resolver also listens on these addresses.
pub fn gateways() -> Result<Vec<IpAddr>, KernelError> {
    let directory = Directory::unlocked();
    let mut gateways = Vec::new();
    for name in directory.list_networks()? {
        if let Some(network) = directory.read(&name)? {
            gateways.extend(network.file.gateways);
        }
    }
    Ok(gateways)
}

/// Removes attachments from the network `name`, and notifies the resolver, which exits if no container is left.
///
/// - `remove` deletes the attachments' lines from the network's file of DNS names.
/// - `find_sandboxes` returns the names of the sandbox files to delete. Each such file tells the resolver one
///   attachment's network namespace.
///
/// All steps run even if there is nothing to remove, because an earlier DEL may have been killed halfway.
fn remove_entries(
    name: &str,
    remove: impl FnOnce(&mut NetworkFile),
    find_sandboxes: impl FnOnce(&Directory) -> Result<Vec<String>, KernelError>,
) -> Result<(), KernelError> {
    if !Directory::unlocked().networks().exists() {
        return Ok(());
    }
    let directory = Directory::lock()?;
    directory.remove_temporary()?;
    let mut network = directory.read(name)?;
    if let Some(network) = &mut network {
        let before = network.file.clone();
        remove(&mut network.file);
        if network.file == before && !before.is_unused() {
            // Do not rewrite an unchanged file: the resolver would read all networks again. Only delete the network's
            // old file, which can remain under another name after the option `internal` has changed.
            directory.remove_stale_network_file(name, network)?;
        } else {
            directory.write(name, network)?;
        }
    }
    let is_unused = network.is_none_or(|network| network.file.is_unused());
    if is_unused {
        directory.remove_domain(name)?;
    }

    let mut requests = Vec::new();
    for tag in find_sandboxes(&directory)? {
        directory.remove_sandbox(&tag)?;
        requests.push(format!("update {tag}"));
    }

    let was_last_container = is_unused && directory.list_networks()?.is_empty();
    if was_last_container {
        upgrade::stop_aardvark(&directory)?;
        directory::remove(&directory.log())?;
    } else {
        upgrade::reload_aardvark(&directory)?;
    }
    // Even if nothing was removed, make the resolver look for changed files: an earlier DEL may have been killed after
    // it changed the files, but before it notified the resolver.
    let mut is_running = requests.is_empty() && resolver::catch_up(&directory)?;
    for request in &requests {
        is_running |= request::ask(&directory, request)?.is_some();
    }
    // A running resolver deletes its DNS redirection rules for the gateways itself. A killed resolver cannot, so delete
    // the rules here when the last container is gone.
    if was_last_container && !is_running { GatewayRedirection::delete() } else { Ok(()) }
}
