//! Serializes JSON for people to read.

use serde::{Serialize, Serializer};
use serde_json::Value;

/// The keys that are printed first, in this order: CNI's keys, then the keys of `docker network inspect`.
const FIRST_KEYS: [&str; 19] = [
    "cniVersion",
    "cniVersions",
    "name",
    "type",
    "Name",
    "Id",
    "Created",
    "Scope",
    "Driver",
    "EnableIPv4",
    "EnableIPv6",
    "IPAM",
    "Internal",
    "Attachable",
    "Ingress",
    "Containers",
    "Options",
    "Labels",
    "Subnet",
];

/// Serializes JSON in a readable order: well-known keys like `name` and `type` first, then all other keys
/// alphabetically.
pub struct Readable<'a>(pub &'a Value);

impl Serialize for Readable<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            Value::Array(values) => serializer.collect_seq(values.iter().map(Readable)),
            Value::Object(members) => {
                let mut members: Vec<(&String, &Value)> = members.iter().collect();
                let position =
                    |key: &str| FIRST_KEYS.iter().position(|first| *first == key).unwrap_or(FIRST_KEYS.len());
                members.sort_by_key(|(key, _)| position(key));
                serializer.collect_map(members.into_iter().map(|(key, value)| (key, Readable(value))))
            }
            other => other.serialize(serializer),
        }
    }
}
