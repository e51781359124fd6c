//! Closes the resolver's sockets in sandboxes that were deleted without DEL.

use system::log;

use super::Sandboxes;
use super::netns_path::find_netns_path;

/// How many consecutive calls of `close_abandoned` must find no process in a sandbox before its sockets are closed. A
/// runtime may need some time between creating the network namespace and starting the container.
const MAX_ABANDONED_SCANS: u32 = 6;

impl Sandboxes {
    /// Closes the sockets in each network namespace whose file, such as `/run/netns/NAME`, has been removed. The
    /// sockets would otherwise keep the namespace alive.
    ///
    /// With rootless podman, a namespace's file may never have been visible to the resolver. Such a namespace is left
    /// to [`Self::close_abandoned`].
    pub(crate) fn close_deleted(&mut self) {
        self.served.retain(|_, sandbox| {
            !sandbox.is_visible
                || sandbox.file.is_at(&sandbox.file.path).unwrap_or_else(|error| {
                    log_unknown_netns(&error.to_string());
                    true
                })
        });
    }

    /// Closes the sockets in deleted network namespaces.
    ///
    /// A namespace whose file the resolver cannot see counts as deleted after [`MAX_ABANDONED_SCANS`] consecutive calls
    /// have found no process in it.
    pub(crate) fn close_abandoned(&mut self) {
        self.close_deleted();
        let unseen = self.served.values_mut().filter(|sandbox| !sandbox.is_visible);
        for sandbox in unseen {
            match find_netns_path(&sandbox.file, None) {
                Ok(Some(_)) => sandbox.scans_without_process = 0,
                Ok(None) => sandbox.scans_without_process += 1,
                Err(error) => log_unknown_netns(&error),
            }
        }
        self.served.retain(|_, sandbox| sandbox.scans_without_process < MAX_ABANDONED_SCANS);
    }
}

fn log_unknown_netns(error: &str) {
    log::warn(format!("cannot find out whether a container still exists, so its DNS sockets stay open: {error}"));
}
