//! `cnm network update`.

use cni_protocol::Error;
use cni_runtime::runtime::Runtime;
use model::ALLOW_LIST_KEYS;
use model::keys::vxlan_overlay::ENCRYPTED;
use networks::cluster::definitions::is_agent_overlay;
use networks::update::{NewValue, Update};
use serde_json::{Map, json};

use crate::arguments::UpdateArguments;
use crate::output::Output;

pub(crate) fn update(runtime: &Runtime, arguments: &UpdateArguments) -> Result<Output, Error> {
    let Update { network, values, .. } = networks::update::update(runtime, &arguments.network, &arguments.edits())?;
    let name = &network.name;

    let is_shared = |value: &NewValue| ALLOW_LIST_KEYS.contains(&value.key.name) || value.key.name == ENCRYPTED.name;
    let reaches_all_hosts = is_agent_overlay(&network) && values.iter().all(is_shared);

    let mut lines = String::new();
    let mut options = Map::new();
    for NewValue { key, text, .. } in values {
        lines += &match &text {
            Some(text) => format!("{name}: {}={text}\n", key.name),
            None => format!("{name}: {} is not set\n", key.name),
        };
        options.insert(key.name.to_owned(), json!(text));
    }

    if network.overlay().is_some() && !reaches_all_hosts {
        runtime.note("only this host has the change; run the same command on the overlay's other hosts");
    }
    if network.metadata.labels.contains_key("com.docker.compose.project") {
        runtime.note("change the Compose file, too, because `compose down` deletes the network");
    }
    Ok(Output::new(lines, json!({"network": name, "options": options})))
}
