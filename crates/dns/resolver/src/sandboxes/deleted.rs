//! Handles the sandboxes that were deleted without DEL: closes the resolver's sockets in them, and removes their names.

use std::path::Path;

use linux::named_netns;
use model::RuntimeResolver;
use resolver_client::{SandboxFile, remove_ended_container};
use system::log;

use super::netns_path::{find_netns_path, may_be_mounted};
use super::served::{PathView, ServedSandbox};
use super::{Failure, Sandboxes};

/// How many consecutive calls of `close_abandoned` must find no process in a sandbox before its sockets are closed. A
/// runtime may need some time between creating the network namespace and starting the container.
const MAX_ABANDONED_SCANS: u32 = 6;

impl Sandboxes {
    /// Closes the sockets in each network namespace whose file, such as `/run/netns/NAME`, has been removed. The
    /// sockets would otherwise keep the namespace alive.
    ///
    /// A namespace whose file the resolver has never seen is left to [`Self::close_abandoned`].
    pub(crate) fn close_deleted(&mut self) {
        self.served.retain(|_, sandbox| {
            sandbox.path_view != PathView::Namespace
                || sandbox.file.is_at(&sandbox.file.path).unwrap_or_else(|error| {
                    log_unknown_netns(&error.into());
                    true
                })
        });
        self.close_ended();
    }

    /// The part of [`Self::close_deleted`] that no mount change announces: closes the sockets of the containers that
    /// have ended in another mount namespace, and removes the names of all ended containers.
    pub(crate) fn close_ended(&mut self) {
        self.served.retain(|_, sandbox| !follow_to_end(sandbox));
        self.remove_ended_names();
    }

    /// Closes the sockets in deleted network namespaces.
    ///
    /// A namespace that the resolver cannot see at its path counts as deleted after [`MAX_ABANDONED_SCANS`] consecutive
    /// calls have found no process in it.
    pub(crate) fn close_abandoned(&mut self) {
        // Try the failed removals again.
        self.ended.clear();
        self.close_deleted();

        let unseen = self.served.values_mut().filter(|sandbox| sandbox.path_view != PathView::Namespace);
        for sandbox in unseen {
            match find_netns_path(&sandbox.file, None) {
                Ok(Some(_)) => sandbox.scans_without_process = 0,
                Ok(None) => sandbox.scans_without_process += 1,
                Err(error) => log_unknown_netns(&error),
            }
        }
        self.served.retain(|_, sandbox| sandbox.scans_without_process < MAX_ABANDONED_SCANS);
    }

    /// Starts to remove the names of the containers that have ended. That needs a thread, because a plugin may hold the
    /// DNS lock while it waits for the resolver.
    fn remove_ended_names(&mut self) {
        for (tag, file) in &self.attachments {
            let is_served =
                self.served.get(&file.inode).is_some_and(|sandbox| !sandbox.file.has_other_cookie(file.cookie));
            if is_served || self.ended.contains(tag) || is_dockers_temporary_netns(file) || !has_ended(file) {
                continue;
            }

            self.ended.insert(tag.clone());
            let tag = tag.clone();
            let file = file.clone();
            // Without a thread, `close_abandoned` tries again.
            let _ = self.name_remover.try_start(move || {
                if let Err(error) = remove_ended_container(&tag, &file) {
                    log::warn(format!("cannot remove the DNS names of a container that has ended: {error}"));
                }
            });
        }
    }
}

/// Follows the processes of a sandbox whose mount the resolver does not see. Returns whether its container has ended.
fn follow_to_end(sandbox: &mut ServedSandbox) -> bool {
    let ServedSandbox { file, path_view: PathView::MountPoint { process_path }, .. } = sandbox else { return false };
    // Searching all processes each second would be costly.
    if process_path.as_ref().is_some_and(|path| file.is_at(path) == Ok(true)) {
        return false;
    }
    *process_path = find_netns_path(file, None).unwrap_or_default();
    process_path.is_none() && has_ended(file)
}

/// Whether a sandbox is known to have neither a process nor a mount. A starting container has only the mount, and
/// podman 4 leaves the empty mount point of an ended container behind.
fn has_ended(file: &SandboxFile) -> bool {
    find_netns_path(file, None) == Ok(None) && !may_be_mounted(file)
}

/// Whether the sandbox stands in for a starting container of Docker before version 28, which gets its namespace later.
fn is_dockers_temporary_netns(file: &SandboxFile) -> bool {
    file.runtime_resolver != RuntimeResolver::Absent && Path::new(&file.path).starts_with(named_netns::DIRECTORY)
}

fn log_unknown_netns(error: &Failure) {
    log::warn(format!("cannot find out whether a container still exists, so its DNS sockets stay open: {error}"));
}
