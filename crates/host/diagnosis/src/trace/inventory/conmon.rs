//! Describes the containers of podman and CRI-O, from their conmon processes and from `podman inspect`.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use cni_protocol::{Code, Error};
use cni_runtime::runtime::is_rootless_podman;
use networks::engines::conmon::{Conmon, Podman};
use networks::store::engine_containers::has_podman_containers;
use serde_json::Value;
use system::programs;

use super::inspection::Inspection;
use super::known::{Engine, KnownContainer};

const PODMAN_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns a conmon's container, as far as the command line describes it. `None` for the conmon of `podman exec`.
pub(super) fn container_of(conmon: &Conmon) -> Option<KnownContainer> {
    // `-p` names the container's PID file, and `-n` its name.
    Some(KnownContainer {
        id: conmon.container_id()?.clone(),
        pid: Some(fs::read_to_string(conmon.values("-p").next()?).ok()?.trim().parse().ok()?),
        name: conmon.values("-n").next()?.clone(),
        engine: if conmon.podman().is_some() { Engine::Podman } else { Engine::Other },
        ..KnownContainer::default()
    })
}

/// Asks each podman of this host about its containers and networks. podman is not run if it has no container, because
/// it would create its directories.
pub(super) fn inspect_podman(conmons: &[Conmon]) -> Result<Inspection, Error> {
    let mut commands = BTreeSet::from_iter(conmons.iter().filter_map(Conmon::podman));
    // CRI-O shares podman's storage, but its conmon processes have no such command.
    if conmons.is_empty()
        && (is_rootless_podman() || has_podman_containers())
        && programs::find("podman", "podman").is_ok()
    {
        commands.insert(Podman::default());
    }

    let mut inspection = Inspection::default();
    let mut inspected = BTreeSet::new();
    for command in commands {
        // Two commands may have the same containers, and differ only in an option like `--events-backend`.
        let list = command.run(&["ps", "--all", "--quiet", "--no-trunc"], PODMAN_TIMEOUT)?;
        let ids = Vec::from_iter(list.split_whitespace().filter(|id| inspected.insert((*id).to_owned())));
        if !ids.is_empty() {
            inspection.containers.extend(run_json(&command, &[&["container", "inspect"], ids.as_slice()].concat())?);
            inspection.pods.extend(run_json(&command, &["pod", "ps", "--format", "json"])?);
            inspection.networks.extend(run_json(&command, &["network", "ls", "--format", "json"])?);
        }
    }
    Ok(inspection)
}

fn run_json(command: &Podman, arguments: &[&str]) -> Result<Vec<Value>, Error> {
    serde_json::from_str(&command.run(arguments, PODMAN_TIMEOUT)?)
        .map_err(|error| Error::new(Code::Decoding, format!("podman has printed invalid JSON: {error}")))
}
