//! Parses a plugin's response to the CNI command VERSION.

use serde_json::Value;

/// Returns the CNI versions that a plugin lists in its response to VERSION. Empty if the response is invalid.
pub fn parse_supported_versions(response: &[u8]) -> Vec<String> {
    let response: Value = serde_json::from_slice(response).unwrap_or_default();
    let versions = response["supportedVersions"].as_array().into_iter().flatten();
    versions.filter_map(Value::as_str).map(str::to_owned).collect()
}
