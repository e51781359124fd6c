//! The trait [`Plugin`], which every CNI plugin implements, and the request that it gets.

use strum::{Display, EnumString, IntoStaticStr};

use crate::json::Json;
use crate::{AddResult, AttachmentId, Code, Error, Version};

/// The value of `CNI_COMMAND` with which `cnm repair` calls [`Plugin::repair`].
///
/// The CNI specification does not have this command, so other projects' plugins return an error. The variables and the
/// configuration are the same as for CHECK.
pub const REPAIR: &str = "REPAIR";

/// A command of the CNI specification: the value of `CNI_COMMAND`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Display, EnumString, IntoStaticStr)]
#[strum(serialize_all = "UPPERCASE")]
pub enum Command {
    /// Attaches a container to the network.
    Add,
    /// Detaches a container from the network.
    Del,
    /// Checks that a container is still attached as ADD configured it. Since CNI 0.4.0.
    Check,
    /// Removes everything that belongs to containers that no longer exist. Since CNI 1.1.0.
    Gc,
    /// Checks whether the plugin can attach containers now. Since CNI 1.1.0.
    Status,
    /// Prints the supported CNI versions. Since CNI 0.2.0.
    Version,
}

impl Command {
    /// Returns the value of `CNI_COMMAND`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// A call with valid environment variables and a valid configuration.
#[derive(Debug, Clone)]
pub struct Request {
    /// `CNI_COMMAND`.
    pub command: Command,
    /// `CNI_CONTAINERID`. Empty for GC and STATUS.
    pub container_id: String,
    /// `CNI_NETNS`, or `None` if it is missing or empty.
    pub netns: Option<String>,
    /// `CNI_IFNAME`. Empty for GC and STATUS.
    pub ifname: String,
    /// `CNI_ARGS`, not parsed. Empty if it is missing.
    pub args: String,
    /// `CNI_PATH`: the directories with the plugins, separated by `:`.
    pub path: String,
    /// Whether `CNI_NETNS_OVERRIDE` allows a `CNI_NETNS` that is the plugin's own network namespace.
    pub netns_override: bool,
    /// Whether `CNI_COMMAND` is [`REPAIR`]. `command` is then [`Command::Check`].
    pub is_repair: bool,
    /// The configuration as it was read from stdin. The IPAM plugin gets the same bytes.
    pub stdin: Vec<u8>,
    /// The parsed configuration.
    pub conf: Json,
    /// `name` of the configuration.
    pub network: String,
    /// `cniVersion` of the configuration, or 0.1.0 if it has none.
    pub version: Version,
}

/// The keys that the configuration of every plugin may have.
///
/// The configuration files of Debian's packages use the key `Documentation` for a comment.
pub const COMMON_KEYS: &[&str] = &[
    "cniVersion",
    "name",
    "type",
    "capabilities",
    "args",
    "runtimeConfig",
    "prevResult",
    "ipam",
    "dns",
    "cni.dev/valid-attachments",
    "cni.dev/attachments",
    "Documentation",
];

/// A CNI plugin of any kind: one that creates an interface, a chained plugin, or an IPAM plugin.
pub trait Plugin {
    /// Returns the plugin's name, which is the `type` in configurations, for example `bridge`.
    fn name(&self) -> &'static str;

    /// Returns the introduction of `--help`: what the plugin does.
    fn help(&self) -> &'static str;

    /// Whether the plugin has keys of its own, or calls an IPAM plugin.
    fn has_settings(&self) -> bool {
        true
    }

    /// ADD: attaches a container to the network.
    ///
    /// # Errors
    /// If ADD fails, the plugin has removed everything that it created.
    fn add(&self, request: &Request) -> Result<AddResult, Error>;

    /// DEL: detaches a container from the network. Succeeds if it is not attached.
    ///
    /// # Errors
    /// If something cannot be removed. The plugin has tried to remove everything else before it returns the error.
    fn del(&self, request: &Request) -> Result<(), Error>;

    /// CHECK: checks that everything that ADD configured still exists and is unchanged.
    ///
    /// # Errors
    /// Names the first object that is missing or different.
    fn check(&self, request: &Request) -> Result<(), Error>;

    /// REPAIR: restores what CHECK finds missing or different, without interrupting connections that work.
    ///
    /// # Errors
    /// Names what cannot be restored. The default implementation fails with "unknown CNI_COMMAND", like the plugins of
    /// other projects.
    fn repair(&self, _request: &Request) -> Result<(), Error> {
        Err(Error::new(Code::InvalidEnvironment, format!("unknown CNI_COMMAND: {REPAIR}")))
    }

    /// GC: removes everything of this network that belongs to none of the attachments in `valid`.
    ///
    /// # Errors
    /// Lists everything that could not be removed.
    fn gc(&self, request: &Request, valid: &[AttachmentId]) -> Result<(), Error>;

    /// STATUS: checks whether the plugin can attach containers now.
    ///
    /// # Errors
    /// `Code::NotAvailable` or `Code::LimitedConnectivity`, with what is missing and how to fix it.
    fn status(&self, request: &Request) -> Result<(), Error>;
}
