//! The CNI plugin `none`, Docker's network "none": the container has the interface `lo` only.

#![forbid(unsafe_code)]

use cni_protocol::{AddResult, Error, Request};
use model::{AttachmentId, Context, Driver, Endpoint, ExistingLinks, Join, Mac, Netns, Resource};

/// Implements the plugin `none`. Its configuration has no keys of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NoNetwork;

impl Driver for NoNetwork {
    const TYPE: &'static str = "none";
    const HELP: &'static str = "\
none: gives the container no network, only the loopback interface lo. CNI CHECK fails if any other
interface is up. It has no keys of its own.";
    const HAS_SETTINGS: bool = false;

    fn parse(_request: &Request, _context: &Context<'_>) -> Result<Self, Error> {
        Ok(Self)
    }

    fn endpoint(&self, _attachment: &AttachmentId, _mac: Mac) -> Endpoint {
        let lo = Resource::Up { netns: Netns::Sandbox, link: "lo".into() };
        Endpoint { link: None, resources: vec![lo, Resource::OnlyLoopbackLink] }
    }

    fn join(&self, _attachment: &AttachmentId, _sandbox: &str, _ipam_result: AddResult) -> Result<Join, Error> {
        Ok(Join { existing_links: Some(ExistingLinks::Loopback), ..Join::default() })
    }
}
