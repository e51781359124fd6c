//! Distinguishes the two network namespaces in which a plugin works.

use std::fmt;

/// One of the two network namespaces that a call of a plugin works with.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Netns {
    /// The host's network namespace, in which the plugin was started.
    #[default]
    Host,
    /// The *sandbox*: the container's network namespace, which `CNI_NETNS` names.
    Sandbox,
}

impl fmt::Display for Netns {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Host => "on the host",
            Self::Sandbox => "in the sandbox",
        })
    }
}
