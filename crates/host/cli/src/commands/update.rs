//! `cnm network update`.

use cni_protocol::Error;
use cni_runtime::runtime::Runtime;
use networks::update::NewValue;
use serde_json::{Map, json};

use crate::arguments::UpdateArguments;
use crate::output::Output;

pub(crate) fn update(runtime: &Runtime, arguments: &UpdateArguments) -> Result<Output, Error> {
    let (network, values) = networks::update::update(runtime, &arguments.network, &arguments.edits())?;
    let name = &network.name;

    let mut lines = String::new();
    let mut options = Map::new();
    for NewValue { key, text, .. } in values {
        lines += &match &text {
            Some(text) => format!("{name}: {}={text}\n", key.name),
            None => format!("{name}: {} is not set\n", key.name),
        };
        options.insert(key.name.to_owned(), json!(text));
    }

    if network.overlay().is_some() {
        runtime.note("only this host has the change; run the same command on the overlay's other hosts");
    }
    if network.metadata.labels.contains_key("com.docker.compose.project") {
        runtime.note("change the Compose file, too, because `compose down` deletes the network");
    }
    Ok(Output::new(lines, json!({"network": name, "options": options})))
}
