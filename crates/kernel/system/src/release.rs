//! The oldest release with which this version works together.

use semver::Version;

/// The oldest release whose running containers this version takes over, and whose agents it admits to a cluster.
pub const LAST_RELEASE: Version = Version::new(0, 9, 0);

/// Whether a version is older than [`LAST_RELEASE`], or is no version at all.
#[must_use]
pub fn is_too_old(version: &str) -> bool {
    !Version::parse(version).is_ok_and(|version| version >= LAST_RELEASE)
}
