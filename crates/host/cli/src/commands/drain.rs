//! `cnm drain`: stops sending new ingress connections to a container that is about to be stopped.

use agent_protocol::Request;
use cni_protocol::{Code, Error};
use cni_runtime::cache::SavedResult;
use cni_runtime::container;
use cni_runtime::endpoint::Locator;
use cni_runtime::runtime::Runtime;
use cni_runtime::sandbox::Sandbox;
use model::KernelNames;
use networks::cluster::agent;
use serde::Deserialize;
use serde_json::json;

use crate::output::{Output, Style, escape_control_characters};

/// The response of `overlay-agent`.
#[derive(Deserialize)]
struct Response {
    /// The overlays in which the container has ingress ports. The container gets no new connections through these
    /// ports.
    drained: Vec<String>,
}

/// Asks `overlay-agent` to send no new connections to a container. Returns after the other hosts have been informed.
///
/// # Errors
/// If the container has no ingress port, or the agent does not answer.
pub(crate) fn drain(runtime: &Runtime, argument: &str, style: Style) -> Result<Output, Error> {
    let links = host_links(&runtime.saved_results()?, argument)?;
    let Response { drained } = agent::require(&Request::Drain { links })?;
    if drained.is_empty() {
        return Err(Error::config(format!("{argument} publishes no port in a network with the option `ingress`"))
            .with_details("there is nothing to drain; `cnm overlay` lists the cluster's ingress ports"));
    }

    let text = format!(
        "{argument} is drained in {}: it gets no new ingress connections; existing ones stay open",
        drained.join(", ")
    );
    let text = style.green(&escape_control_characters(&text));
    Ok(Output::new(format!("{text}\n"), json!({"container": argument, "networks": drained})))
}

/// Returns the names of the host-side veths of a container or sandbox, in all its networks.
fn host_links(saved_results: &[SavedResult], argument: &str) -> Result<Vec<String>, Error> {
    let mut sandbox = Sandbox::from_argument(argument)?;
    let mut id = None;
    if !saved_results.iter().any(|saved| sandbox.is_at(&saved.netns)) {
        let container = container::find(saved_results, argument)?.ok_or_else(|| {
            Error::new(Code::UnknownContainer, format!("{argument} is not connected to a network on this host"))
                .with_details("run the command on the container's host; `cnm overlay` shows which one that is")
        })?;
        sandbox = Sandbox::at(&Locator::default().path(container));
        id = Some(&container.id.container);
    }

    let connected = saved_results.iter().filter(|saved| sandbox.is_at(&saved.netns) || id == Some(&saved.id.container));
    Ok(connected.map(|saved| saved.id.host_link()).collect())
}
