//! Hashes from which names and addresses are derived.

use sha2::{Digest, Sha512};

/// Returns the first bytes of the SHA-512 hash of `text`.
pub(crate) fn hash<const BYTES: usize>(text: &str) -> [u8; BYTES] {
    let digest = Sha512::digest(text.as_bytes());
    std::array::from_fn(|index| digest[index])
}

/// Returns the first `digits` hexadecimal digits of the SHA-512 hash of `text`. The reference plugins shorten names in
/// the same way.
pub(crate) fn hex_of_sha512(text: &(impl AsRef<[u8]> + ?Sized), digits: usize) -> String {
    let digest = Sha512::digest(text);
    let nibbles = digest.iter().flat_map(|byte| [byte >> 4, byte & 0xf]);
    nibbles.take(digits).map(|nibble| char::from(b"0123456789abcdef"[usize::from(nibble)])).collect()
}
