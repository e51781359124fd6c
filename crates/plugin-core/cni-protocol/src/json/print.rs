//! Converts a [`Json`] value to a string, either indented or on one line.

use std::fmt;

use serde::ser::{Serialize, Serializer};
use serde_json::ser::PrettyFormatter;

use super::Json;

impl Json {
    /// Prints this value like the reference plugins: indented by 4 spaces, without a newline at the end.
    #[must_use]
    pub fn pretty(&self) -> String {
        let mut bytes = Vec::with_capacity(512);
        let mut serializer = serde_json::Serializer::with_formatter(&mut bytes, PrettyFormatter::with_indent(b"    "));
        // Serializing cannot fail: all keys are strings, the target is memory, and serde_json writes UTF-8 only.
        match self.serialize(&mut serializer) {
            Ok(()) => String::from_utf8(bytes).unwrap_or_default(),
            Err(_) => String::new(),
        }
    }
}

/// Serializes the members of an object in their order, including duplicate keys.
pub(super) fn serialize_members<S: Serializer>(members: &[(String, Json)], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_map(members.iter().map(|(key, value)| (key, value)))
}

/// Prints the value on one line, without spaces.
impl fmt::Display for Json {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&serde_json::to_string(self).map_err(|_| fmt::Error)?)
    }
}
