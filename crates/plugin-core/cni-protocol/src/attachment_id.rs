//! Defines [`AttachmentId`].

use serde::{Deserialize, Serialize};

/// Identifies an attachment: one interface of a container in one network.
///
/// The field names are JSON keys in the requests to `dhcp daemon`.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct AttachmentId {
    /// `name` of the network's configuration.
    pub network: String,
    /// `CNI_CONTAINERID`, of any length.
    pub container: String,
    /// `CNI_IFNAME`, such as `eth0`.
    pub ifname: String,
}

impl AttachmentId {
    /// Creates the id without validating the names.
    #[must_use]
    pub fn new(network: impl Into<String>, container: impl Into<String>, ifname: impl Into<String>) -> Self {
        Self { network: network.into(), container: container.into(), ifname: ifname.into() }
    }
}
