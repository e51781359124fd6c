//! Names of containers: the files that tell `cnm-resolver` which container has which name, and requests to it.
//!
//! There is a file for each network, in which the plugin `dnsname` writes the containers of this host. Every process that changes one
//! holds the lock `/run/cnm-dns.lock`. `overlay-agent` writes the containers of other hosts to files of their own.

#![forbid(unsafe_code)]

mod dnsmasq;
mod folder;
mod network_file;
mod remote;
mod resolver;
mod sandbox_file;
mod upgrade;

use std::net::IpAddr;

use model::{DnsEntry, DnsServer, KernelError, Owner, OwnerTag};

pub use folder::Folder;
use folder::{Network, file_name};
pub use network_file::{Container, NetworkFile, RemoteEntry};
pub use resolver::{OK, PROGRAM, UNKNOWN_REQUEST, close_deleted_sandboxes, start_resolver};
pub use sandbox_file::SandboxFile;

/// The DNS server of this host's containers.
#[derive(Debug, Default)]
pub struct HostDns {
    /// The path of the sandbox's network namespace, if the call has one.
    pub sandbox: Option<String>,
}

impl DnsServer for HostDns {
    fn usable(&mut self) -> Result<(), KernelError> {
        resolver::find_program().map(drop)
    }

    fn add(&mut self, entry: &DnsEntry) -> Result<(), KernelError> {
        let name = &entry.owner.network;
        let folder = Folder::lock()?;
        let mut file = folder.read(name)?.map(|network| network.file).unwrap_or_default();
        dnsmasq::names(name).iter().for_each(|line| file.add_foreign(line));
        file.set(entry);
        folder.write(name, &Network { file, internal: entry.internal })?;
        dnsmasq::stop(name)?;
        let tag = entry.owner.tag().to_string();
        if let Some(path) = self.sandbox.as_ref().filter(|_| !entry.gateway_only) {
            let sandbox = SandboxFile::new(path, file_name(name));
            let sandbox = sandbox.map_err(|error| KernelError::io(format!("open {path}"), &error))?;
            folder.write_sandbox(&tag, &sandbox)?;
        }
        resolver::update(&folder, &tag)
    }

    fn compare(&mut self, entry: &DnsEntry) -> Result<Option<String>, KernelError> {
        let DnsEntry { owner, names, .. } = entry;
        let folder = Folder::unlocked();
        let network = folder.read(&owner.network)?;
        if !network.is_some_and(|network| network.file.contains(entry)) {
            let [path, _] = folder.network_paths(&file_name(&owner.network));
            return Ok(Some(format!(
                "the names {} of the container are missing in {}",
                names.join(", "),
                path.display()
            )));
        }
        let tag = owner.tag().to_string();
        let answer = resolver::ask(&folder, &format!("check {tag}"))?;
        // A container that 1d1cf5d has connected asks aardvark-dns until REPAIR.
        if folder.read_sandbox(&tag)?.is_none() && (answer.is_some() || upgrade::is_aardvark_running(&folder)?) {
            return Ok(None);
        }
        let not_running = || format!("{PROGRAM} is not running; `cnm repair` starts it");
        Ok(Some(answer.unwrap_or_else(not_running)).filter(|difference| difference != OK))
    }

    fn remove(&mut self, owner: &Owner, addresses: &[IpAddr]) -> Result<(), KernelError> {
        let tag = owner.tag().to_string();
        dnsmasq::remove(&owner.network, addresses)?;
        remove_entries(&owner.network, |file| file.remove(owner, addresses), |other| other == tag)
    }

    fn remove_invalid(&mut self, network: &str, valid: &[Owner]) -> Result<(), KernelError> {
        let tags: Vec<String> = valid.iter().map(|owner| owner.tag().to_string()).collect();
        let hash = OwnerTag::network_hash(network);
        let is_invalid = |tag: &str| tag.starts_with(&hash) && !tags.iter().any(|valid| valid == tag);
        remove_entries(network, |file| file.retain(valid), is_invalid)
    }
}

/// The host's addresses in its networks, where the resolver also listens.
///
/// # Errors
/// If the files of the networks cannot be read.
pub fn gateways() -> Result<Vec<IpAddr>, KernelError> {
    let folder = Folder::unlocked();
    let mut found = Vec::new();
    for name in folder.list_networks()? {
        found.extend(folder.read(&name)?.into_iter().flat_map(|network| network.file.servers));
    }
    Ok(found)
}

/// Removes entries from the file of a network, and the files of their sandboxes. The resolver ends if no container is left.
///
/// Does all steps even if there is nothing to remove, because an earlier DEL may have been killed between them.
fn remove_entries(
    name: &str,
    remove: impl FnOnce(&mut NetworkFile),
    is_removed: impl Fn(&str) -> bool,
) -> Result<(), KernelError> {
    if !Folder::unlocked().networks().exists() {
        return Ok(());
    }
    let folder = Folder::lock()?;
    folder.remove_temporary()?;
    if let Some(mut network) = folder.read(name)? {
        remove(&mut network.file);
        folder.write(name, &network)?;
    }

    let mut requests = Vec::new();
    for tag in folder.list_sandboxes()? {
        if is_removed(&tag) {
            folder.remove_sandbox(&tag)?;
            requests.push(format!("update {tag}"));
        }
    }

    if folder.list_networks()?.is_empty() {
        upgrade::stop_aardvark(&folder)?;
        folder::remove(&folder.log())?;
    } else {
        upgrade::reload_aardvark(&folder)?;
    }
    if requests.is_empty() {
        // An earlier DEL may have been killed before its request.
        requests.push("update".to_owned());
    }
    requests.iter().try_for_each(|request| resolver::ask(&folder, request).map(drop))
}
