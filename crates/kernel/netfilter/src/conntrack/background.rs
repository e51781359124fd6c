//! Lets the kernel's walk of a large conntrack table end after ADD or DEL has returned.
//!
//! Until the walk after a DEL has ended, clients of the UDP port still send to the container's address. So the walk
//! holds a locked file for that address, and the next container waits for it before it gets the address. If the walk
//! was killed, the file stays, and that ADD deletes the entries itself.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::net::IpAddr;
use std::os::fd::AsFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};

use model::KernelError;
use system::grace_period::finish_in_child;
use system::lock::lock_file;

use super::{Conntrack, UDP_AND_SCTP};
use crate::redirection::Redirection;

/// The number of tracked connections from which the walk takes longer than the rest of an ADD.
const MANY_CONNECTIONS: u32 = 2000;

fn path_of(address: IpAddr) -> String {
    format!("/run/cnm-conntrack-{address}")
}

/// Runs `walk`, which deletes the outdated entries of `redirections`. On a host with many connections, a child process
/// does that.
pub(crate) fn run(redirections: &[Redirection], walk: impl Fn() -> Result<(), KernelError>) -> Result<(), KernelError> {
    let needing_walk = redirections.iter().filter(|redirection| UDP_AND_SCTP.contains(&redirection.protocol));
    let addresses = BTreeSet::from_iter(needing_walk.map(|redirection| redirection.target.ip()));
    if addresses.is_empty() || !has_many_connections() {
        return walk();
    }

    let mut files = Vec::new();
    for address in &addresses {
        wait_for_walk(*address)?;
        let created = File::options().write(true).create_new(true).mode(0o600).open(path_of(*address));
        files.extend(created.and_then(|file| lock_file(&file).map(|()| file)).ok().map(|file| (*address, file)));
    }
    let walk_and_unlock = || {
        walk()?;
        // Ignore errors: a remaining file only repeats the walk.
        files.iter().for_each(|(address, _)| _ = fs::remove_file(path_of(*address)));
        Ok(())
    };
    let locks = Vec::from_iter(files.iter().map(|(_, file)| file.as_fd()));
    // After an error, the files stay.
    if files.len() == addresses.len() && finish_in_child(&locks, || _ = walk_and_unlock()) {
        return Ok(());
    }
    walk_and_unlock()
}

fn has_many_connections() -> bool {
    let count = fs::read_to_string("/proc/sys/net/netfilter/nf_conntrack_count").unwrap_or_default();
    count.trim().parse().is_ok_and(|count: u32| count >= MANY_CONNECTIONS)
}

/// Waits until no client of a former container's UDP or SCTP port is redirected to `address`.
pub fn wait_for_walk(address: IpAddr) -> Result<(), KernelError> {
    let path = path_of(address);
    let fail = |error| KernelError::io(format!("lock {path}"), &error);
    let file = match File::open(&path) {
        // Under RootlessKit, the file may belong to the host's root.
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) => return Ok(()),
        file => file.map_err(fail)?,
    };
    lock_file(&file).map_err(fail)?;
    let is_unfinished = file.metadata().map_err(fail)?.nlink() > 0;
    if is_unfinished {
        Conntrack::open()?.delete_redirected_to(address)?;
        fs::remove_file(&path).map_err(|error| KernelError::io(format!("delete {path}"), &error))?;
    }
    Ok(())
}
