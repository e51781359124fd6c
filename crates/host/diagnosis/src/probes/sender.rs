//! Shares one temporary link among all probes of a command.

use cni_protocol::Error;
use packet_trace::{HostProbes, Namespace};

/// Sends probes through the host. It creates its link and its nftables chains for the first probe, and keeps them until
/// it is dropped: network managers write several lines to the journal for each link.
pub(crate) struct Sender<'a> {
    host: &'a Result<Namespace, Error>,
    started: Option<HostProbes<'a>>,
}

impl<'a> Sender<'a> {
    /// `host` is the result of [`Namespace::host`]. Its error is reported by each user of the sender.
    pub(crate) const fn new(host: &'a Result<Namespace, Error>) -> Self {
        Self { host, started: None }
    }

    pub(super) fn host(&self) -> Result<&'a Namespace, Error> {
        self.host.as_ref().map_err(Error::clone)
    }

    pub(super) fn start(&mut self) -> Result<&mut HostProbes<'a>, Error> {
        let probes = match self.started.take() {
            Some(probes) => probes,
            None => HostProbes::start(self.host()?)?,
        };
        Ok(self.started.insert(probes))
    }
}
