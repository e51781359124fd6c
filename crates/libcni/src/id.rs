//! The ids of networks and containers, as Docker prints them.

use sha2::{Digest, Sha256};

/// How many characters of an id Docker prints.
pub const SHORT_ID: usize = 12;

/// The beginning of an id, as Docker prints it. Ids of less than 32 characters are not hashes, and are not shortened.
pub fn short_id(id: &str) -> &str {
    if id.len() > 32 { id.get(..SHORT_ID).unwrap_or(id) } else { id }
}

/// The id of a network: a hash of its name, like those of podman and nerdctl for CNI networks.
pub fn network_id(name: &str) -> String {
    hash(name)
}

/// 64 hexadecimal digits.
pub fn hash(text: &str) -> String {
    Sha256::digest(text).iter().fold(String::new(), |id, byte| format!("{id}{byte:02x}"))
}
