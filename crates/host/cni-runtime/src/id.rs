//! The ids of networks and containers, as Docker prints them.

use model::configuration::NOMAD_SHORT_ID;
use sha2::{Digest, Sha256};

/// How many characters of an id Docker prints.
pub const SHORT_ID_LENGTH: usize = 12;

/// The minimum length of an id prefix that selects a network or container, as in git. A shorter argument, like `db`, is
/// more likely a name.
const MIN_PREFIX_LENGTH: usize = 4;

/// Whether `argument` is a prefix of `id` that is long enough to select it. A hexadecimal id or UUID needs 4
/// characters; any other id, like `default-web`, needs 12.
pub fn is_prefix_of(argument: &str, id: &str) -> bool {
    let is_hash = is_uuid(id) || id.bytes().all(|byte| byte.is_ascii_hexdigit());
    let min_length = if is_hash { MIN_PREFIX_LENGTH } else { SHORT_ID_LENGTH };
    argument.len() >= min_length && id.starts_with(argument)
}

/// Whether an id is a UUID, like the id of a Nomad allocation.
fn is_uuid(id: &str) -> bool {
    id.split('-').map(str::len).eq([8, 4, 4, 4, 12]) && id.bytes().all(|byte| byte == b'-' || byte.is_ascii_hexdigit())
}

/// Shortens an id as Docker prints it, or a UUID as Nomad prints it. An id of at most 32 characters is returned
/// unchanged, because it is probably a name rather than a hash.
pub fn short_id(id: &str) -> &str {
    let length = if is_uuid(id) { NOMAD_SHORT_ID } else { SHORT_ID_LENGTH };
    if id.len() > 32 { id.get(..length).unwrap_or(id) } else { id }
}

/// Returns a network's id: the hash of its name, as podman and nerdctl compute it for CNI networks.
pub fn network_id(name: &str) -> String {
    hash(name)
}

/// Returns the SHA-256 hash of a string as 64 hexadecimal digits.
pub fn hash(text: &str) -> String {
    Sha256::digest(text).iter().fold(String::new(), |id, byte| format!("{id}{byte:02x}"))
}
