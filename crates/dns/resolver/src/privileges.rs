//! Drops the root privileges that the resolver does not need. This limits the harm of a bug, because the resolver
//! parses untrusted input from containers.

use std::io;

use caps::{CapSet, Capability, CapsHashSet};
use nix::sys::prctl;

/// The capabilities that the resolver keeps.
///
/// After an upgrade, the running resolver executes the new binary, which cannot regain a dropped capability. So a
/// capability that is added to this list is missing until the resolver is started afresh.
const NEEDED: [Capability; 5] = [
    // To enter network namespaces.
    Capability::CAP_SYS_ADMIN,
    // To redirect containers' DNS queries to the resolver.
    Capability::CAP_NET_ADMIN,
    // To bind ports below 1024.
    Capability::CAP_NET_BIND_SERVICE,
    // To open a network namespace through `/proc/PID` of a container or a plugin.
    Capability::CAP_SYS_PTRACE,
    // To open a network namespace in another user's directory.
    Capability::CAP_DAC_READ_SEARCH,
];

/// Permanently drops all capabilities of this thread except [`NEEDED`], and sets `no_new_privs`.
pub(crate) fn drop_unneeded() -> io::Result<()> {
    prctl::set_no_new_privs()?;
    drop_capabilities().map_err(io::Error::other)
}

fn drop_capabilities() -> Result<(), caps::errors::CapsError> {
    // Reduce the bounding set, which needs `CAP_SETPCAP`. A resolver that was executed by its predecessor during an
    // upgrade lacks that capability. It can skip this step, because it inherits a bounding set that is already reduced.
    if caps::has_cap(None, CapSet::Effective, Capability::CAP_SETPCAP)? {
        for capability in caps::runtime::thread_all_supported().into_iter().filter(|cap| !NEEDED.contains(cap)) {
            caps::drop(None, CapSet::Bounding, capability)?;
        }
    }

    let kept: CapsHashSet =
        caps::read(None, CapSet::Permitted)?.into_iter().filter(|cap| NEEDED.contains(cap)).collect();
    // Clearing the inheritable set also clears the ambient set.
    caps::clear(None, CapSet::Inheritable)?;
    caps::set(None, CapSet::Effective, &kept)?;
    caps::set(None, CapSet::Permitted, &kept)
}
