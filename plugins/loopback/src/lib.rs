//! The CNI plugin `loopback`: brings up `lo` in the container. containerd calls it for every container.

#![forbid(unsafe_code)]

use cni_protocol::{AddResult, Error, Request};
use model::{AttachmentId, Context, Driver, Endpoint, ExistingLinks, Join, Mac, Netns, Resource};

/// Implements the plugin `loopback`. If it runs after another plugin, it returns the result of that plugin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Loopback {
    previous: Option<AddResult>,
}

impl Driver for Loopback {
    const TYPE: &'static str = "loopback";
    const HELP: &'static str = "\
loopback: brings up the interface lo of the container. CNI_IFNAME is ignored.
It has no keys of its own.";
    const HAS_SETTINGS: bool = false;

    fn parse(request: &Request, _context: &Context<'_>) -> Result<Self, Error> {
        Ok(Self { previous: request.prev_result()? })
    }

    fn endpoint(&self, _attachment: &AttachmentId, _mac: Mac) -> Endpoint {
        let lo = Resource::Up { netns: Netns::Sandbox, link: "lo".into() };
        Endpoint { link: None, resources: vec![Resource::OnlyLoopbackAddresses, lo] }
    }

    fn join(&self, _attachment: &AttachmentId, _sandbox: &str, _ipam_result: AddResult) -> Result<Join, Error> {
        Ok(match &self.previous {
            Some(previous) => Join { result: previous.clone(), ..Join::default() },
            None => Join { existing_links: Some(ExistingLinks::Loopback), ..Join::default() },
        })
    }
}
