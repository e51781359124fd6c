//! The requests that a container runtime sends.

use std::io;

use cni_protocol::json::Json;
use cni_protocol::{Command, Request, Version};
use model::{AttachmentId, Backend, Context, FIREWALL_LAYOUT, Host};

/// `CNI_CONTAINERID` of the container whose attachment is tested.
pub const CONTAINER: &str = "one";
/// `CNI_IFNAME` of all requests.
const IFNAME: &str = "eth0";
/// The name of the network in all configurations.
pub(crate) const NETWORK: &str = "web";

/// The attachment of a container to the network.
pub fn attachment(container: &str) -> AttachmentId {
    AttachmentId::new(NETWORK, container, IFNAME)
}

/// `CNI_NETNS` for a container.
pub(crate) fn netns_path(container: &str) -> String {
    format!("/run/netns/{container}")
}

/// Returns a request for a container, with the configuration in `stdin`.
pub fn request(command: Command, container: &str, stdin: Vec<u8>) -> Request {
    Request {
        command,
        container_id: container.into(),
        netns: Some(netns_path(container)),
        ifname: IFNAME.into(),
        args: String::new(),
        path: "/opt/cni/bin".into(),
        netns_override: false,
        is_repair: false,
        conf: Json::parse(&stdin).unwrap(),
        stdin,
        network: NETWORK.into(),
        version: Version::NEWEST,
    }
}

/// Returns the response of `overlay-agent` to a valid definition.
pub(crate) fn answer_of_agent() -> io::Result<String> {
    Ok(format!("{{\"firewallLayout\":{FIREWALL_LAYOUT}}}"))
}

/// Returns a [`Context`] for parsing configurations, in which `overlay-agent` accepts every overlay.
pub fn context(host: &dyn Host) -> Context<'_> {
    Context {
        preferred_backend: &|| Backend::Nftables,
        can_use: &|_| true,
        host,
        overlay_agent: &|_| answer_of_agent(),
        read_file: &|_| Err(io::ErrorKind::NotFound.into()),
    }
}
