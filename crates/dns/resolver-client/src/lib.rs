//! Container DNS: writes the files from which the DNS server `cnm-resolver` learns the containers' names, and notifies
//! the resolver through its control socket.
//!
//! The module `directory` lists the files.
//!
//! The dnsmasq of podman's own `dnsname` plugin may still run. ADD takes over the names that it serves, and stops it.

#![forbid(unsafe_code)]

mod container_line;
#[cfg(test)]
mod cost;
mod directory;
mod dnsmasq;
mod former_names;
mod network_file;
mod own_servers;
mod podman_directories;
mod remote;
mod resolv_conf;
mod resolver;
mod sandbox_file;
mod services;
mod stale_redirection;

use std::net::{IpAddr, Ipv4Addr};

use dns_tables::GatewayRedirection;
use model::{AttachmentId, DnsEntry, DnsServer, KernelError, KernelNames, OwnerTag, ReadinessCauses, RuntimeResolver};
use system::log;

pub use container_line::{Container, RemoteEntry};
use directory::file_name;
pub use directory::{Directory, read as read_file};
pub use network_file::NetworkFile;
pub use own_servers::{OwnServers, PENDING_TIMEOUT};
pub use podman_directories::{add_podman_directory, read_podman_directories};
pub use resolv_conf::ResolvConf;
pub use resolver::{OK, PING, PROGRAM, close_deleted_sandboxes, wait_for_virtual_addresses};
pub use sandbox_file::SandboxFile;
pub use services::{MAX_SERVICES, SavedService, ServiceRole};

/// The resolver's address inside each container.
pub const RESOLVER_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);
/// The resolver's address in containers where another DNS server uses 127.0.0.11. It is the same on every host, so
/// that `docker run --dns` can name it.
pub const ALTERNATIVE_ADDRESS: Ipv4Addr = Ipv4Addr::new(169, 254, 53, 53);
/// The transaction id of the queries of `cnm trace`, which `cnm refused` does not count.
pub const PROBE_QUERY_ID: u16 = 0xc4e7;

/// Returns an address of the resolver that belongs to the attachment `tag` alone. A podman container gets it in a
/// network whose gateway is not on the host.
///
/// When a container leaves one network, podman deletes all of that network's servers from `resolv.conf`. That includes
/// [`RESOLVER_ADDRESS`], although the other networks have named it, too.
#[must_use]
pub fn attachment_address(tag: &str) -> Ipv4Addr {
    let digits = tag.get(tag.len().saturating_sub(4)..).unwrap_or_default();
    let [third, fourth] = u16::from_str_radix(digits, 16).unwrap_or_default().to_be_bytes();
    Ipv4Addr::new(127, 53, third, fourth)
}

/// A plugin's handle for container DNS: it writes the files with container names, and notifies `cnm-resolver`.
#[derive(Debug)]
pub struct HostDns {
    /// The path of the container's network namespace. `None` if the plugin was called without a namespace.
    sandbox: Option<String>,
    /// The cookie (`SO_NETNS_COOKIE`) of the sandbox's network namespace, if the kernel supports cookies.
    netns_cookie: Option<u64>,
    /// Whether to keep the namespace path that an earlier ADD has saved for the resolver, instead of replacing that
    /// path with `sandbox`.
    ///
    /// True during a repair that must leave the container alone, such as `cnm repair --watch`. The resolver listens in
    /// the namespace at the saved path, so a new path could move the resolver's sockets to another namespace.
    prefers_saved_path: bool,
}

impl HostDns {
    /// Prepares access to container DNS for one plugin call.
    ///
    /// `sandbox` is the path of the container's network namespace, which ADD saves for the resolver.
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
        let name = &entry.attachment.network;
        let directory = Directory::lock()?;
        let mut file = directory.network_file(name)?.unwrap_or_default();
        // podman's own `dnsname` plugin may have started a dnsmasq for this network. That dnsmasq is stopped below, so
        // copy its containers' DNS names into cnm's file first.
        dnsmasq::read_hosts_lines(name)?.iter().for_each(|line| file.import_hosts_line(line));
        file.set(entry);
        directory.write_domain(name, entry.domain.as_deref())?;
        directory.write_endpoint_mode(name, entry.endpoint_mode)?;
        directory.write(name, &file)?;
        dnsmasq::stop(name)?;

        let tag = entry.attachment.tag().to_string();
        if let Some(path) = &self.sandbox {
            let sandbox = SandboxFile::new(path, self.netns_cookie, file_name(name))?;
            let sandbox = match directory.read_sandbox(&tag)? {
                Some(saved) if self.prefers_saved_path => saved,
                // If both paths lead to the same namespace, keep the saved path, because the new one may be less
                // durable. `cnm repair` may pass `/proc/PID/ns/net`, which disappears when that process exits, even if
                // the container keeps running.
                Some(saved) if saved.cookie.is_some() && saved.has_same_netns(&sandbox)? => saved,
                _ => sandbox,
            };
            directory.write_sandbox(&tag, &SandboxFile { runtime_resolver: entry.runtime_resolver, ..sandbox })?;
        }
        resolver::update(&directory, &tag)
    }

    fn compare(&mut self, entry: &DnsEntry) -> Result<Option<String>, KernelError> {
        let DnsEntry { attachment, names, .. } = entry;
        // The container may have been connected by podman's own `dnsname` plugin, which uses dnsmasq. As long as that
        // dnsmasq serves the container's names, cnm's DNS files need not list them.
        if dnsmasq::serves(&attachment.network, &entry.addresses)? {
            return Ok(None);
        }
        let directory = Directory::unlocked();
        if !directory.network_file(&attachment.network)?.is_some_and(|file| file.contains(entry)) {
            let [path, _] = directory.network_paths(&file_name(&attachment.network));
            let names = names.join(", ");
            return Ok(Some(format!("the container's DNS names ({names}) are missing in {}", path.display())));
        }

        let tag = attachment.tag().to_string();
        let has_sandbox_file = directory.read_sandbox(&tag)?.is_some();
        // If the attachment has a sandbox file, the resolver should be listening inside the container. The request
        // `check TAG` verifies that. A plain `check` verifies only that the resolver listens on the networks' gateway
        // addresses.
        let check = if has_sandbox_file { format!("check {tag}") } else { "check".into() };
        let response = resolver::ask(&directory, &check)?;
        Ok(match response.as_deref() {
            Some(OK) => None,
            Some(_) => response,
            None => Some(format!("{PROGRAM} is not running; `cnm repair` starts it")),
        })
    }

    fn remove(&mut self, attachment: &AttachmentId, addresses: &[IpAddr]) -> Result<(), KernelError> {
        let tag = attachment.tag().to_string();
        dnsmasq::remove(&attachment.network, addresses)?;
        if is_intercepted(&tag) {
            revive_resolver(attachment);
        }
        let Some(directory) = Directory::lock_existing()? else { return Ok(()) };
        let find_sandboxes = || Ok(if directory.has_sandbox(&tag)? { vec![tag] } else { Vec::new() });
        remove_entries(&directory, &attachment.network, |file| file.remove(attachment, addresses), find_sandboxes)
    }

    fn remove_invalid(&mut self, network: &str, valid: &[AttachmentId]) -> Result<(), KernelError> {
        let tags: Vec<String> = valid.iter().map(|attachment| attachment.tag().to_string()).collect();
        let hash = OwnerTag::network_hash(network);
        let is_invalid = |tag: &String| tag.starts_with(&hash) && !tags.contains(tag);
        let Some(directory) = Directory::lock_existing()? else { return Ok(()) };
        let find_sandboxes = || Ok(directory.list_sandboxes()?.into_iter().filter(is_invalid).collect());
        remove_entries(&directory, network, |file| file.retain(valid), find_sandboxes)
    }
}

/// Points an attachment's DNS names at the address of its new DHCP lease. If the network's upstream servers are
/// `old_servers`, replaces them with `new_servers`.
pub fn follow_lease(
    attachment: &AttachmentId,
    address: Ipv4Addr,
    old_servers: &[IpAddr],
    new_servers: &[IpAddr],
) -> Result<(), KernelError> {
    if Directory::unlocked().network_file(&attachment.network)?.is_none() {
        return Ok(());
    }
    let directory = Directory::lock()?;
    let Some(old) = directory.network_file(&attachment.network)? else { return Ok(()) };

    let mut new = old.clone();
    new.set_ipv4(attachment, address);
    if old.upstream_servers == old_servers {
        new.upstream_servers = new_servers.to_vec();
    }
    if new == old { Ok(()) } else { directory.write(&attachment.network, &new) }
}

/// Returns for each of a network's `attachments` why its container is not ready, or `None` if it has no DNS names.
pub fn read_readiness(
    network: &str,
    attachments: &[&AttachmentId],
) -> Result<Vec<Option<ReadinessCauses>>, KernelError> {
    let file = Directory::unlocked().network_file(network)?.unwrap_or_default();
    Ok(attachments.iter().map(|attachment| file.causes(attachment)).collect())
}

/// Lets `change` set why an attachment's container is not ready. Returns `false` if the attachment has no DNS names.
///
/// The resolver and `overlay-agent` notice the changed file by themselves.
pub fn change_readiness(attachment: &AttachmentId, change: impl Fn(&mut ReadinessCauses)) -> Result<bool, KernelError> {
    let changed = |mut causes| {
        change(&mut causes);
        causes
    };
    // Most calls change nothing, and need not make an ADD wait for the lock.
    match Directory::unlocked().network_file(&attachment.network)?.and_then(|file| file.causes(attachment)) {
        None => return Ok(false),
        Some(causes) if changed(causes) == causes => return Ok(true),
        Some(_) => {}
    }

    let directory = Directory::lock()?;
    let Some(mut file) = directory.network_file(&attachment.network)? else { return Ok(false) };
    let Some(causes) = file.causes(attachment) else { return Ok(false) };
    file.set_causes(attachment, changed(causes));
    directory.write(&attachment.network, &file).map(|()| true)
}

/// Makes the resolver listen in a Docker container's final network namespace, which is at `path`.
///
/// Docker before version 28 creates that namespace only after ADD, so ADD has opened the resolver's sockets in a
/// temporary namespace. Does nothing if the sockets have already moved, or if the attachment has no DNS names.
pub fn move_sandbox(attachment: &AttachmentId, path: &str) -> Result<(), KernelError> {
    let directory = Directory::lock()?;
    let tag = attachment.tag().to_string();
    let earlier = directory.read_sandbox(&tag)?;
    if earlier.as_ref().is_some_and(|sandbox| sandbox.path == path)
        || directory.network_file(&attachment.network)?.and_then(|file| file.causes(attachment)).is_none()
    {
        return Ok(());
    }

    // `None`: the namespace's cookie is not known here.
    let sandbox = SandboxFile::new(path, None, file_name(&attachment.network))?;
    let runtime_resolver = earlier.map_or(RuntimeResolver::First, |earlier| earlier.runtime_resolver);
    directory.write_sandbox(&tag, &SandboxFile { runtime_resolver, ..sandbox })?;
    resolver::update(&directory, &tag)
}

/// Returns the gateway addresses of all networks with container DNS. The resolver also listens on these addresses.
pub fn gateways() -> Result<Vec<IpAddr>, KernelError> {
    let directory = Directory::unlocked();
    let mut gateways = Vec::new();
    for name in directory.list_networks()? {
        gateways.extend(directory.network_file(&name)?.unwrap_or_default().gateways);
    }
    Ok(gateways)
}

/// Starts a killed resolver again before a container leaves its network. Only a running resolver deletes the rules that
/// take the queries for an engine's own DNS server, and a container that stays in other networks would have no DNS.
pub fn revive_resolver(attachment: &AttachmentId) {
    let directory = Directory::unlocked();
    let has_dns = directory.has_sandbox(&attachment.tag().to_string()) == Ok(true);
    if has_dns && resolver::ask(&directory, PING) == Ok(None) {
        // DEL must go on, even if the resolver's binary is gone.
        Directory::lock().and_then(|directory| resolver::start_unless_running(&directory)).unwrap_or_else(log::warn);
    }
}

/// Whether the resolver takes the queries for Docker's DNS server in the container of the attachment `tag`.
fn is_intercepted(tag: &str) -> bool {
    let sandbox = Directory::unlocked().read_sandbox(tag).ok().flatten();
    sandbox.is_some_and(|sandbox| sandbox.runtime_resolver == RuntimeResolver::Second)
}

/// Removes the names of the attachment `tag`, whose container has ended without DEL. `ended` is the attachment's
/// sandbox file. Does nothing if the container has been connected again.
pub fn remove_ended_container(tag: &str, ended: &SandboxFile) -> Result<(), KernelError> {
    let directory = Directory::lock()?;
    if let Some(current) = directory.read_sandbox(tag)?
        && (current != *ended || current.is_at(&current.path)?)
    {
        return Ok(());
    }
    let Some((_, endpoint_hash)) = tag.split_once('-') else { return Ok(()) };
    let remove = |file: &mut NetworkFile| file.remove_by_hash(endpoint_hash, &[]);
    remove_entries(&directory, &ended.network, remove, || Ok(vec![tag.to_owned()]))
}

/// Removes attachments from the network `name` in the locked `directory`, and notifies the resolver, which exits if no
/// container is left.
///
/// - `remove` deletes the attachments' lines from the network's file of DNS names.
/// - `find_sandboxes` returns the names of these attachments' sandbox files, which are then deleted.
///
/// All steps run even if there is nothing to remove, because an earlier DEL may have been killed halfway.
fn remove_entries(
    directory: &Directory,
    name: &str,
    remove: impl FnOnce(&mut NetworkFile),
    find_sandboxes: impl FnOnce() -> Result<Vec<String>, KernelError>,
) -> Result<(), KernelError> {
    directory.remove_temporary()?;
    let mut network_file = directory.network_file(name)?;
    if let Some(file) = &mut network_file {
        let before = file.clone();
        remove(file);
        if *file == before && !before.is_unused() {
            // Do not rewrite an unchanged file, because the resolver would then read all networks again.
            //
            // The network may still have a second, stale file, which must be deleted.
            directory.remove_stale_network_file(name, file)?;
        } else {
            if !file.is_unused() || directory.hosts_of(&file_name(name)).exists() {
                directory.save_former_names(name, before.containers_missing_in(file));
            }
            directory.write(name, file)?;
        }
    }
    let is_unused = network_file.is_none_or(|file| file.is_unused());
    if is_unused {
        directory.remove_settings(name)?;
        directory.remove_unused_former_names(&file_name(name))?;
    }

    let mut removed = Vec::new();
    for tag in find_sandboxes()? {
        let file = directory.read_sandbox(&tag);
        directory.remove_sandbox(&tag)?;
        removed.push((tag, file));
    }

    let was_last_container = is_unused && directory.list_networks()?.is_empty();
    if was_last_container {
        directory::remove(&directory.log())?;
        directory::remove(&directory.podman_directories_path())?;
    }
    // Even if nothing was removed, make the resolver look for changed files: an earlier DEL may have been killed after
    // it changed the files, but before it notified the resolver.
    let mut is_running = removed.is_empty() && resolver::catch_up(directory)?;
    for (tag, file) in removed {
        if resolver::ask(directory, &format!("update {tag}"))?.is_some() {
            is_running = true;
        } else if let Some(file) = file.transpose()
            && let Err(error) = file.and_then(|file| stale_redirection::delete(directory, &file))
        {
            // The sandbox's file is gone, so a repeated DEL could not do better.
            log::warn(format!("cannot delete the container's DNS rules; restart it if it finds no names: {error}"));
        }
    }
    // nftables rules redirect DNS queries from port 53 of the gateway addresses to the resolver's port. A running
    // resolver deletes these rules itself. A killed resolver cannot, so delete the rules here when the last container
    // is gone.
    if was_last_container && !is_running { GatewayRedirection::delete() } else { Ok(()) }
}
