//! Keys of WireGuard, and the secrets that two hosts derive from the cluster's keys.

use std::fmt;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use sha2::{Digest, Sha256};

use crate::transport::KEY_SIZE;

/// The public key of a host's device. As JSON, it is the string that `wg show` prints.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct PublicKey(pub(super) [u8; KEY_SIZE]);

impl fmt::Debug for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&BASE64_STANDARD.encode(self.0))
    }
}

impl Serialize for PublicKey {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&BASE64_STANDARD.encode(self.0))
    }
}

impl<'de> Deserialize<'de> for PublicKey {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes = BASE64_STANDARD.decode(String::deserialize(deserializer)?).map_err(de::Error::custom)?;
        bytes.try_into().map(Self).map_err(|_| de::Error::custom("not 32 bytes"))
    }
}

/// Names a key of the cluster without revealing it.
pub(crate) type Fingerprint = u64;

/// The preshared keys of WireGuard that belong to the keys of the cluster, in the same order.
///
/// A host can only connect with one of them. So a machine with a stolen key is disconnected when the cluster's key is
/// rotated.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct PresharedKeys(Vec<(Fingerprint, [u8; KEY_SIZE])>);

impl PresharedKeys {
    /// Derives them from the keys of the cluster.
    pub(crate) fn new(keys: &[[u8; KEY_SIZE]]) -> Self {
        let derived = keys.iter().map(|key| {
            let [a, b, c, d, e, f, g, h, ..] = derive("cnm cluster key, fingerprint", key);
            (Fingerprint::from_be_bytes([a, b, c, d, e, f, g, h]), derive("cnm cluster key, WireGuard", key))
        });
        Self(derived.collect())
    }

    /// Whether there is none, because everybody may change the overlays (`insecure = true`).
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Names the keys for other hosts.
    pub(super) fn fingerprints(&self) -> Vec<Fingerprint> {
        self.0.iter().map(|(fingerprint, _)| *fingerprint).collect()
    }

    /// The first key that another host has, too. While the cluster's key is being rotated, the hosts can have several:
    /// `is_first` says that the order of this host counts, not that of the other one.
    pub(super) fn common(&self, offered: &[Fingerprint], is_first: bool) -> Option<[u8; KEY_SIZE]> {
        let first = if is_first {
            self.0.iter().find(|(fingerprint, _)| offered.contains(fingerprint))
        } else {
            offered.iter().find_map(|offer| self.0.iter().find(|(fingerprint, _)| fingerprint == offer))
        };
        first.map(|(_, key)| *key)
    }
}

fn derive(label: &str, key: &[u8]) -> [u8; KEY_SIZE] {
    Sha256::new_with_prefix(label).chain_update(key).finalize().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_hosts_choose_the_same_key_while_the_keys_are_rotated() {
        let [old, new, other] = [[1; KEY_SIZE], [2; KEY_SIZE], [3; KEY_SIZE]];
        let steps = [vec![old], vec![old, new], vec![new, old], vec![new]].map(|keys| PresharedKeys::new(&keys));
        for (one, two) in steps.iter().zip(&steps[1..]).chain(steps.iter().zip(&steps)) {
            let chosen = one.common(&two.fingerprints(), true);
            assert!(chosen.is_some());
            assert_eq!(chosen, two.common(&one.fingerprints(), false));
            assert_eq!(one.common(&two.fingerprints(), false), two.common(&one.fingerprints(), true));
        }
        assert_eq!(
            steps[3].common(&steps[0].fingerprints(), true),
            None,
            "a host with only the old key cannot connect"
        );
        assert_eq!(steps[3].common(&PresharedKeys::new(&[other]).fingerprints(), false), None);
    }

    #[test]
    fn a_public_key_is_written_like_by_wg() {
        let text = "\"AQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyA=\"";
        let key: PublicKey = serde_json::from_str(text).unwrap();
        assert_eq!(key.0[..3], [1, 2, 3]);
        assert_eq!(serde_json::to_string(&key).unwrap(), text);
        assert!(serde_json::from_str::<PublicKey>("\"AQID\"").is_err());
    }
}
