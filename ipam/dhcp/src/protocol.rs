//! The requests that the IPAM plugin `dhcp` sends to `dhcp daemon`. A request is one line of JSON on the daemon's Unix
//! socket, and so is the response.
//!
//! The response to a request that has failed is a CNI error object: `code`, `msg`, `details`.

use std::net::IpAddr;

use cni_protocol::json::{Json, Node};
use cni_protocol::{AttachmentId, Code, Error};
use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

use crate::formats::hex_options;
use crate::message::Options;

/// A request from the plugin to the daemon.
#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "command", rename_all = "UPPERCASE")]
pub(crate) enum DaemonRequest {
    /// Acquires a lease. The response is a result of CNI 1.1.0.
    Add(LeaseRequest),
    /// Checks that the lease is valid. The response has the key `address`.
    Check(AttachmentId),
    /// Requests a lease again if it has expired, was refused, or is unknown to the daemon. The response has the key
    /// `address`.
    Repair(RepairRequest),
    /// Releases a lease. The response is `{}`.
    Del(AttachmentId),
    /// Releases the network's leases that are not in `valid`. The response is `{}`.
    Gc { network: String, valid: Vec<ValidAttachment> },
    /// Fails if a container of `network` has no usable lease. If `network` is `None`, the request only tests that the
    /// daemon responds. The response is `{}`.
    Status {
        #[serde(skip_serializing_if = "Option::is_none")]
        network: Option<String>,
    },
    /// A command that this daemon does not know, from the plugin of a later release.
    #[serde(other)]
    Unknown,
}

/// The interface that needs a lease, and the DHCP options to send for it.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct LeaseRequest {
    #[serde(flatten)]
    pub(crate) attachment: AttachmentId,
    /// The absolute path of the network namespace.
    pub(crate) netns: String,
    #[serde(with = "hex_options")]
    pub(crate) options: Options,
    /// The metric for the routes that the DHCP lease provides.
    pub(crate) priority: u32,
}

/// A request to restore a container's lease. `address` and `gateway` are the values that the container got from ADD.
/// The daemon rebuilds the lease from them if it does not know the lease.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RepairRequest {
    #[serde(flatten)]
    pub(crate) lease: LeaseRequest,
    pub(crate) address: Ipv4Net,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) gateway: Option<IpAddr>,
    /// Whether the daemon waits for a DHCP server before it responds.
    pub(crate) wait: bool,
}

/// An attachment that GC keeps.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ValidAttachment {
    pub(crate) container: String,
    pub(crate) ifname: String,
}

impl DaemonRequest {
    pub(crate) fn parse(line: &str) -> Result<Self, Error> {
        let advice = "the dhcp plugin and the running `dhcp daemon` may be from different releases; restart the daemon";
        serde_json::from_str(line)
            .map_err(|error| Error::new(Code::Decoding, format!("invalid request: {error}; {advice}")))
    }
}

/// Returns the error for a [`DaemonRequest::Unknown`].
///
/// The message must have the form `unknown … COMMAND`. The plugin that calls `dhcp`, such as `macvlan`, looks for
/// `unknown … REPAIR` to detect that the daemon does not support REPAIR.
pub(crate) fn unknown_command(line: &str) -> Error {
    let json = Json::parse(line.as_bytes()).unwrap_or(Json::Null);
    Error::internal(format!("unknown command {}", Node::root(&json).required_text("command").unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write_again(line: &str) -> String {
        serde_json::to_string(&DaemonRequest::parse(line).unwrap()).unwrap()
    }

    #[test]
    fn requests_are_written_as_they_were_read() {
        for line in include_str!("../tests/golden/requests.jsonl").lines() {
            assert_eq!(write_again(line), line);
        }
    }

    #[test]
    fn requests_of_later_releases_may_have_other_keys_and_commands() {
        assert_eq!(write_again(r#"{"command":"STATUS","later":1}"#), r#"{"command":"STATUS"}"#);

        let line = r#"{"command":"LATER","network":"lan"}"#;
        assert!(matches!(DaemonRequest::parse(line), Ok(DaemonRequest::Unknown)));
        assert_eq!(unknown_command(line).msg, "unknown command LATER");
    }
}
