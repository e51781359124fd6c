//! Lets `cnm inspect --format` accept the same field names as Docker.
//!
//! Docker applies a template to a Go struct, whereas cnm applies it to JSON. Docker's JSON differs from the struct in
//! two ways: some fields are omitted if they are empty, and some have another name (the struct's `ID` is `Id` in JSON).
//! So this module adds the missing fields to the JSON before the template runs. It removes them again if the template
//! prints JSON, as in `{{json .}}`.

use serde_json::{Map, Value, json};

use super::time::{go_time, rfc3339};

/// The fields that Docker omits from its JSON if they are empty.
const OPTIONAL: [&str; 4] = ["Gateway", "IPRange", "Peers", "Services"];
/// Go's name of the field `AuxiliaryAddresses`.
const AUX_ADDRESS: &str = "AuxAddress";

/// Takes a network's JSON, as `docker network inspect` prints it, and adds the fields that only templates can use.
pub(super) fn add(network: &mut Value) {
    // The rows of `cnm ls` have `ID` instead of `Id`, and need no additional fields.
    if network["Id"].is_null() {
        return;
    }
    network["ID"] = network["Id"].clone();
    network["Peers"] = json!([]);
    network["Services"] = json!({});
    // In a template, Docker prints the time in Go's format, like `2026-12-18 16:38:19 +0000 UTC`.
    if let Some(created) = network["Created"].as_str().map(go_time) {
        network["Created"] = json!(created);
    }
    // Use `pointer_mut`, because indexing would insert a missing `IPAM.Config`, and would panic if `IPAM` is a string.
    // It is a string with `--format 'table …'`, which also passes an object of column headings to this function.
    for config in network.pointer_mut("/IPAM/Config").and_then(Value::as_array_mut).into_iter().flatten() {
        for field in ["Gateway", "IPRange"] {
            if config[field].is_null() {
                config[field] = json!("");
            }
        }
        config[AUX_ADDRESS] = config.get("AuxiliaryAddresses").cloned().unwrap_or_else(|| json!({}));
    }
}

/// Removes the fields that [`add`] has added, before the template function `json` prints an object.
pub(super) fn remove(object: &mut Map<String, Value>) {
    // `add` changes only two kinds of objects: a network, and an entry of the network's `IPAM.Config`. Recognise a
    // network by its field `IPAM`, and an entry by its field `AuxAddress`.
    let is_network = object.contains_key("IPAM");
    if !is_network && !object.contains_key(AUX_ADDRESS) {
        return;
    }
    let is_empty = |value: &Value| [json!(""), json!([]), json!({})].contains(value);
    object.retain(|name, value| name != AUX_ADDRESS && !(OPTIONAL.contains(&name.as_str()) && is_empty(value)));
    if is_network && let Some(Value::String(created)) = object.get_mut("Created") {
        *created = rfc3339(created);
        object.remove("ID");
    }
}

#[cfg(test)]
mod tests {
    use super::super::Format;
    use super::*;
    use crate::output::Style;

    #[test]
    fn json_does_not_have_the_fields_of_templates() {
        let network = json!({"Id": "1", "ConfigFrom": {"Network": ""}, "Created": "2026-12-18T16:38:19Z", "IPAM": {"Config": [{"Subnet": "10.1.0.0/24"}]}});
        let print = |format: &str| {
            Format::parse(format).unwrap().render(std::slice::from_ref(&network), &network, Style::PLAIN).unwrap()
        };
        assert_eq!(print("{{.ID}} {{.Created}} {{.Peers}}"), "1 2026-12-18 16:38:19 +0000 UTC []\n");
        assert_eq!(print("{{range .IPAM.Config}}[{{.Gateway}}{{.IPRange}}]{{end}}"), "[]\n");
        assert_eq!(print("{{json .Created}}"), "\"2026-12-18T16:38:19Z\"\n");
        assert_eq!(
            print("{{.Services}} {{range .IPAM.Config}}{{.AuxAddress}}{{end}} {{.created}}"),
            "map[] map[] <no value>\n"
        );
        assert_eq!(print("{{.Created.Unix}} {{$.Created.Format \"2006-01\"}}"), "1797611899 2026-12\n");
        assert_eq!(print("{{.ConfigFrom}}|{{.ConfigFrom.Network}}|{{json .ConfigFrom}}"), "{}||{\"Network\":\"\"}\n");
        assert_eq!(print("table {{.Id}}"), "ID\n1\n");
        assert_eq!(serde_json::from_str::<Value>(&print("{{json .}}")).unwrap(), network);
    }
}
