//! Parses the engines' JSON. They omit an empty field, or send it as `null`. Docker may also send a missing address as
//! an empty string.

use cni_protocol::{Code, Error};
use serde::de::DeserializeOwned;
use serde_json::Value;

/// Parses JSON from `engine`, and treats empty fields as missing.
pub(crate) fn parse<T: DeserializeOwned>(engine: &str, document: &Value) -> Result<T, Error> {
    T::deserialize(without_empty_fields(document)).map_err(|error| {
        let command = engine.to_lowercase();
        Error::new(Code::Decoding, format!("{engine} has sent unexpected JSON: {error}"))
            .with_details(format!("please report this as a bug in cnm, with the output of `{command} version`"))
    })
}

/// Removes the fields that are `null`, and the addresses that are empty strings, so that they get their defaults.
fn without_empty_fields(document: &Value) -> Value {
    match document {
        Value::Object(fields) => fields
            .iter()
            .filter(|(name, value)| !is_empty_field(name, value))
            .map(|(name, value)| (name.clone(), without_empty_fields(value)))
            .collect(),
        Value::Array(values) => values.iter().map(without_empty_fields).collect(),
        other => other.clone(),
    }
}

fn is_empty_field(name: &str, value: &Value) -> bool {
    let is_address = matches!(name, "Address" | "AddressIPv6" | "Pool" | "IPRange");
    value.is_null() || (is_address && *value == "")
}
