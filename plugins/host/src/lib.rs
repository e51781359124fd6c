//! The CNI plugin `host`, Docker's network "host": the container uses the host's network namespace.
//!
//! It changes nothing. Its result lists the interfaces and addresses of the host.

#![forbid(unsafe_code)]

use cni_protocol::{AddResult, Error, Request};
use model::{AttachmentId, Context, Driver, ExistingLinks, Isolation, Join};

/// Implements the plugin `host`. Its configuration has no keys of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Host;

impl Driver for Host {
    const TYPE: &'static str = "host";
    const HELP: &'static str = "\
host: the container uses the host's network. The plugin changes nothing; it only reports the host's
interfaces and addresses. It has no configuration keys of its own.";
    const HAS_SETTINGS: bool = false;
    const ISOLATION: Isolation = Isolation::Host;

    fn parse(_request: &Request, _context: &Context<'_>) -> Result<Self, Error> {
        Ok(Self)
    }

    fn join(&self, _attachment: &AttachmentId, _sandbox: &str, _ipam_result: AddResult) -> Result<Join, Error> {
        Ok(Join { existing_links: Some(ExistingLinks::Host), ..Join::default() })
    }
}
