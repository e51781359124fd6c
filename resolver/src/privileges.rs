//! Drops the privileges of root that the resolver does not need, because it reads what containers send.

use std::io;

use caps::{CapSet, Capability, CapsHashSet};
use nix::sys::prctl;

/// The capabilities that stay. They also limit the binary that this process executes after an upgrade.
const NEEDED: [Capability; 5] = [
    // To enter network namespaces.
    Capability::CAP_SYS_ADMIN,
    // To redirect queries.
    Capability::CAP_NET_ADMIN,
    // The sockets have ports below 1024.
    Capability::CAP_NET_BIND_SERVICE,
    // To open a network namespace by `/proc/PID` of a container or a plugin,
    Capability::CAP_SYS_PTRACE,
    // or in the directory of another user.
    Capability::CAP_DAC_READ_SEARCH,
];

/// Drops all other capabilities of this thread for good, and sets `no_new_privs`.
pub(crate) fn drop_unneeded() -> io::Result<()> {
    prctl::set_no_new_privs()?;
    drop_capabilities().map_err(io::Error::other)
}

fn drop_capabilities() -> Result<(), caps::errors::CapsError> {
    // This process lacks it after an upgrade. Then the bounding set is already reduced.
    if caps::has_cap(None, CapSet::Effective, Capability::CAP_SETPCAP)? {
        for capability in caps::runtime::thread_all_supported().into_iter().filter(|cap| !NEEDED.contains(cap)) {
            caps::drop(None, CapSet::Bounding, capability)?;
        }
    }

    let kept: CapsHashSet =
        caps::read(None, CapSet::Permitted)?.into_iter().filter(|cap| NEEDED.contains(cap)).collect();
    // This also clears the ambient set.
    caps::clear(None, CapSet::Inheritable)?;
    caps::set(None, CapSet::Effective, &kept)?;
    caps::set(None, CapSet::Permitted, &kept)
}
