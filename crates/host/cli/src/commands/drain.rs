//! `cnm drain`: stops sending new connections to a container that is about to be stopped, or undoes that.

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use cni_protocol::{Code, Error};
use cni_runtime::cache::SavedResult;
use cni_runtime::container;
use cni_runtime::endpoint::Locator;
use cni_runtime::runtime::Runtime;
use cni_runtime::sandbox::Sandbox;
use diagnosis::drain::list_remaining_traffic;
use networks::readiness;
use serde_json::json;

use crate::output::{Output, Style, escape_control_characters};

/// How long clients on this host get to connect to an address that they have just resolved. In an overlay, the agent
/// waits instead.
const LOCAL_DRAIN_TIME: Duration = Duration::from_secs(1);

/// Takes a container out of DNS responses, virtual addresses and ingress. Returns when all hosts have followed.
///
/// # Errors
/// If the container is unknown, or is in an overlay whose agent does not answer.
pub(crate) fn drain(runtime: &Runtime, argument: &str, style: Style) -> Result<Output, Error> {
    let saved_results = runtime.saved_results()?;
    let attachments = find_attachments(&saved_results, argument)?;
    let has_waited = readiness::drain(runtime, &attachments)?;
    let mut warnings = Vec::new();
    let mut networks = attachments.iter().map(|saved| saved.id.network.as_str());
    if let Err(error) = networks.try_for_each(resolver_client::wait_for_virtual_addresses) {
        warnings.push(format!("{argument} may still get connections at virtual addresses: {error}; run `cnm repair`"));
    }
    if !has_waited {
        #[expect(clippy::disallowed_methods, reason = "no event reports that a client has used a DNS response")]
        thread::sleep(LOCAL_DRAIN_TIME);
    }

    match list_remaining_traffic(runtime, argument, &attachments) {
        Ok(remaining) => warnings.extend(remaining),
        Err(error) => warnings.push(format!("cannot find out whether {argument} still gets connections: {error}")),
    }
    warnings.iter().for_each(|warning| runtime.warn(escape_control_characters(warning)));
    let effect = if warnings.is_empty() {
        ": it gets no new connections; existing ones stay open"
    } else {
        ", but see the warning: it may still get new connections"
    };
    Ok(report(argument, &attachments, "is drained", effect, style))
}

/// `cnm drain --undo`.
pub(crate) fn undo(runtime: &Runtime, argument: &str, style: Style) -> Result<Output, Error> {
    let saved_results = runtime.saved_results()?;
    let attachments = find_attachments(&saved_results, argument)?;
    readiness::undo_drain(runtime, &attachments)?;
    Ok(report(argument, &attachments, "is not drained", ": it gets new connections while it is healthy", style))
}

fn report(container: &str, attachments: &[&SavedResult], state: &str, effect: &str, style: Style) -> Output {
    let networks = BTreeSet::from_iter(attachments.iter().map(|saved| saved.id.network.as_str()));
    let text = format!("{container} {state} in {}{effect}", itertools::join(&networks, ", "));
    let text = style.green(&escape_control_characters(&text));
    Output::new(format!("{text}\n"), json!({"container": container, "networks": networks}))
}

/// Returns the attachments of a container or sandbox, in all its networks.
fn find_attachments<'a>(saved_results: &'a [SavedResult], argument: &str) -> Result<Vec<&'a SavedResult>, Error> {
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
    Ok(connected.filter(|saved| !saved.is_loopback()).collect())
}
