//! Asks Docker about its networks and containers. Its calls of the driver do not have their names.

use std::io;
use std::time::Duration;

use cni::{Code, Error};
use serde_json::Value;

use super::{http, text};

const SOCKET: &str = "/run/docker.sock";
/// How long a call of Docker may wait for an answer. Docker answers within milliseconds, or not at all while it starts.
pub(super) const TIME_LIMIT: Duration = Duration::from_secs(10);
/// How long to wait after a call was answered. While Docker starts, it answers when all containers have started.
pub(super) const LONG_TIME_LIMIT: Duration = Duration::from_secs(600);

/// A network, as Docker describes it.
pub(super) struct Described(pub(super) Value);

impl Described {
    /// The ids of the network's endpoints, each with the name of its container.
    pub(super) fn endpoints(&self) -> impl Iterator<Item = (&str, &str)> {
        let containers = self.0["Containers"].as_object().into_iter().flat_map(|all| all.values());
        containers.map(|one| (text(one, "EndpointID"), text(one, "Name")))
    }

    /// The name of an endpoint's container. `None` if Docker does not have the endpoint.
    pub(super) fn container_name(&self, endpoint: &str) -> Option<&str> {
        self.endpoints().find(|(id, _)| *id == endpoint).map(|(_, name)| name)
    }
}

/// The network with this id. `None` if Docker does not have it.
///
/// # Errors
/// If Docker does not answer within the limit.
pub(super) fn network(id: &str, limit: Duration) -> Result<Option<Described>, Error> {
    Ok(http::get(SOCKET, &format!("/networks/{id}"), limit).map_err(|error| no_answer(&error))?.map(Described))
}

/// The container with this name. If it is being started, Docker answers afterwards. `None` if it was removed.
///
/// # Errors
/// If Docker does not answer within the limit.
pub(super) fn container(name: &str, limit: Duration) -> Result<Option<Value>, Error> {
    http::get(SOCKET, &format!("/containers/{name}/json"), limit).map_err(|error| no_answer(&error))
}

fn no_answer(error: &io::Error) -> Error {
    Error::new(Code::TryAgain, format!("Docker does not answer at {SOCKET}: {error}"))
}
