//! Distinguishes the two network namespaces in which a plugin works.

use derive_more::Display;

/// One of the two network namespaces that a call of a plugin works with.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Display)]
pub enum Netns {
    /// The host's network namespace, in which the plugin was started.
    #[default]
    #[display("on the host")]
    Host,
    /// The *sandbox*: the container's network namespace, which `CNI_NETNS` names.
    #[display("in the sandbox")]
    Sandbox,
}
