//! The trait `Chained`, for plugins such as `portmap` and `bandwidth`, which run after the plugin that has created the
//! container's interface.

use cni_protocol::{AddResult, Error, Request};

use crate::{AttachmentId, Context, Host, Need, PluginRules, Resource, SharedResource};

/// What a chained plugin adds to an attachment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Adjustment {
    /// Objects that the network's attachments share, such as the sysctl `route_localnet` for `portmap`. ADD creates
    /// them if they are missing. They are never deleted.
    pub network: Vec<SharedResource>,
    /// Objects of this attachment. DEL and a failed ADD delete them.
    pub endpoint: Vec<Resource>,
    /// The result of ADD: prevResult with the plugin's changes.
    pub result: AddResult,
}

/// One kind of object that a chained plugin may have created, and that DEL and GC must remove.
///
/// The objects are found by network name, container id and interface name alone, because the runtime may call DEL
/// without prevResult, runtimeConfig and sandbox.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Cleanup {
    /// Firewall rules.
    Firewall(PluginRules),
    /// The changes of the plugin `tuning` in the sandbox: link settings and `unreachable` routes. The string is the
    /// directory in which ADD has saved the link's original settings.
    Tuning(String),
    /// Limits for the traffic between the sandbox and the host.
    Shaping,
    /// The container's names in the host's DNS server.
    Dns,
    /// The sandbox's policy routing rules that match the link's addresses as source.
    SourceRouting,
    /// The DNAT rules in the sandbox that accept connections from an overlay's routing mesh (`ingress`).
    IngressTarget,
    /// The membership of the container's link in the VRF with this name.
    VrfPort(String),
}

/// A chained plugin. Like a [`Driver`](crate::Driver), it only describes objects; the crate `lifecycle` creates and
/// deletes them.
pub trait Chained: Sized {
    /// The `type` in configurations, for example `portmap`.
    const TYPE: &'static str;
    /// The introduction of the plugin's `--help`. Its [keys](crate::keys) follow.
    const HELP: &'static str;
    /// The error message with which ADD and CHECK fail if prevResult is missing. The text is the same as in the
    /// reference plugin.
    const UNCHAINED: &'static str;

    /// Reads and checks a configuration, and fills in defaults.
    ///
    /// # Errors
    /// `Code::InvalidConfig` or `Code::UnsupportedField`, with the key's JSON path and its value.
    fn parse(request: &Request, context: &Context<'_>) -> Result<Self, Error>;

    /// Describes what the plugin adds to `attachment`. `previous` is prevResult. The plugin may read the state of the
    /// host, but changes nothing.
    ///
    /// # Errors
    /// If `previous` lacks a value that the plugin needs. The error names the JSON path of that value.
    fn adjust(&self, attachment: &AttachmentId, previous: AddResult, host: &dyn Host) -> Result<Adjustment, Error>;

    /// Returns what DEL and GC remove: the kinds of objects that the plugin may have created for `attachment`.
    fn cleanups(&self, attachment: &AttachmentId) -> Vec<Cleanup>;

    /// Returns the container's name for [`Firewall::save_refusals`](crate::Firewall::save_refusals), if DEL calls that.
    fn name_for_refusals(&self, _attachment: &AttachmentId) -> Option<String> {
        None
    }

    /// Returns what ADD needs from the host. STATUS checks it.
    fn needs(&self) -> Vec<Need> {
        Vec::new()
    }
}
