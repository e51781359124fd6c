//! Turns the responses of upstream servers into the response for a container.

use std::rc::{Rc, Weak};

use tokio::net::UdpSocket;

use super::limit::Permit;
use super::permission::open_addresses;
use crate::allow_lists::ListWriter;
use crate::docker::DockerServer;
use crate::forward::{Attempt, forward};
use crate::message::{Query, Rcode};

/// A query for the upstream servers.
pub(crate) struct Forwarding {
    pub(super) query: Rc<Query>,
    pub(super) attempts: Vec<Attempt>,
    /// Whether the queried name exists in a container network, though without the requested record type. If so, an
    /// upstream server's NXDOMAIN becomes an empty response.
    pub(super) name_exists: bool,
    /// The response if Docker does not have the name in another of the container's networks.
    pub(super) own_response: Option<Vec<u8>>,
    /// The allow-lists that have the name.
    pub(super) lists: Vec<Rc<ListWriter>>,
    /// Counts the query against its container's `MAX_FORWARDED` until this value is dropped.
    pub(super) _permit: Option<Permit>,
}

impl Forwarding {
    pub(super) const fn new(query: Rc<Query>, attempts: Vec<Attempt>, permit: Option<Permit>) -> Self {
        Self { query, attempts, name_exists: false, own_response: None, lists: Vec::new(), _permit: permit }
    }

    /// Queries the upstream servers, and returns the response for the client. `socket` is a socket in the
    /// container that has the server `docker`.
    pub(super) async fn response(self, docker: &DockerServer, socket: &Weak<UdpSocket>) -> Vec<u8> {
        if let Some(response) = self.own_response {
            match docker.has_name(&self.query, socket).await {
                Some(true) => {}
                Some(false) => return response,
                None => return self.query.response(Rcode::SERVFAIL, &[]),
            }
        }
        match forward(self.attempts).await {
            // Turn NXDOMAIN into an empty response, or the client would conclude that the name has no A records either
            // (RFC 8020).
            Some(response) if self.name_exists && Rcode::of(&response) == Rcode::NXDOMAIN => {
                self.query.response(Rcode::NOERROR, &[])
            }
            Some(response) if open_addresses(&self.lists, &self.query, &response).await => response,
            _ => self.query.response(Rcode::SERVFAIL, &[]),
        }
    }
}
