//! `cnm refused`: prints the destinations that `allowTo` has refused.

use std::collections::HashMap;
use std::time::SystemTime;

use cni_protocol::Error;
use cni_runtime::runtime::Runtime;
use diagnosis::refused::{self, Refusal};
use networks::store::snapshot::HostSnapshot;
use serde_json::json;

use crate::container_names::insert_names;
use crate::hosts::last_contact;
use crate::output::{Output, Style, cell};

pub(crate) fn refused(
    runtime: &Runtime,
    network: Option<&str>,
    since: Option<SystemTime>,
    style: Style,
) -> Result<Output, Error> {
    let snapshot = &HostSnapshot::new(runtime);
    let networks = refused::list(snapshot, network, since)?;
    let mut rows = Vec::new();
    let mut objects = Vec::new();
    let mut names = HashMap::new();
    for (network, refusals) in &networks {
        for Refusal { container, destination, count, last, .. } in refusals {
            let age = last_contact(last.elapsed().unwrap_or_default().as_secs_f64());
            let name = names.entry(container).or_insert_with(|| insert_names(snapshot, container));
            rows.push([network.clone(), cell(name), destination.clone(), count.to_string(), age]);
            let last = humantime::format_rfc3339_seconds(*last).to_string();
            objects.push(json!({"network": network, "container": container, "destination": destination,
                "count": count, "last": last}));
        }
    }

    let mut text = match (rows.first(), network) {
        (None, Some(network)) if networks.is_empty() => format!("network {network} has no allowTo\n"),
        (None, _) if networks.is_empty() => "no network has allowTo\n".to_owned(),
        (None, _) => "no entry is missing\n".to_owned(),
        (Some([first, ..]), _) => format!(
            "{}\nTo allow one: cnm network update {} --add 'allowTo=DESTINATION'\n\
             Without a port like :443, a destination allows all ports.\n",
            style.table(["NETWORK", "CONTAINER", "DESTINATION", "COUNT", "LAST"], &rows),
            if rows.iter().all(|[network, ..]| network == first) { first } else { "NETWORK" }
        ),
    };
    if rows.iter().any(|[_, _, destination, ..]| destination.ends_with(":53/udp") || destination.ends_with(":53")) {
        text += "For port 53, rather let the container ask 127.0.0.11, because only its responses open names.\n";
    }
    if refused::has_pod_network(snapshot, network) {
        text += "Connections that a NetworkPolicy refuses are not listed. To see which policy refuses one, run: \
                 cnm trace NAMESPACE/POD TO:PORT\n";
    }
    Ok(Output::new(text, objects.into()))
}
