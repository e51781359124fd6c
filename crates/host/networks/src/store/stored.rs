//! Converts the files that earlier releases have stored to today's form.
//!
//! The files of CNI's and podman's networks need no conversion: a missing key means what it meant when it was written.

use model::keys::dnsname::PREFER_LOCAL;
use serde_json::{Value, json};

/// Converts the file of a Docker network. The key `upgradedToPreferLocal` stands for the option `preferLocal`.
pub(super) fn docker_network(mut document: Value) -> Value {
    if document["upgradedToPreferLocal"] == true
        && let Some(options) = document["options"].as_object_mut()
    {
        options.insert(PREFER_LOCAL.name.into(), json!("true"));
    }
    document
}
