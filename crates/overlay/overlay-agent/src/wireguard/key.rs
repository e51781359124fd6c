//! Derives WireGuard preshared keys from the cluster keys, and selects the preshared key for a pair of hosts.
//!
//! Each host advertises the fingerprints of its keys, so that two hosts can find a key that both have.

use sha2::{Digest, Sha256};

use crate::transport::KEY_SIZE;

/// Identifies a key of the cluster without revealing it.
pub(crate) type Fingerprint = u64;

/// The WireGuard preshared keys: one is derived from each cluster key, in the order of the configuration.
///
/// WireGuard accepts a peer only if the peer has one of these keys. So rotating the cluster key disconnects a machine
/// that uses a stolen copy of the old key.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct PresharedKeys(Vec<(Fingerprint, [u8; KEY_SIZE])>);

/// Says whose list of cluster keys two hosts follow when they choose their preshared key.
///
/// During a key rotation, one host may list the keys as `[old, new]` and the other as `[new, old]`. To get the same
/// result, both hosts search the list of the host named here, and take the first key that both have.
#[derive(Clone, Copy)]
pub(super) enum KeyOrder {
    ThisHost,
    OtherHost,
}

impl PresharedKeys {
    /// Derives the preshared keys from the keys of the cluster.
    pub(crate) fn new(keys: &[[u8; KEY_SIZE]]) -> Self {
        let derived = keys.iter().map(|key| {
            let [a, b, c, d, e, f, g, h, ..] = derive("cnm cluster key, fingerprint", key);
            (Fingerprint::from_be_bytes([a, b, c, d, e, f, g, h]), derive("cnm cluster key, WireGuard", key))
        });
        Self(derived.collect())
    }

    /// Whether there is no key, because the configuration has `insecure = true`.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns a short fingerprint of the first key, with which this host sends, for people to compare.
    pub(crate) fn describe_first(&self) -> Option<String> {
        self.0.first().map(|(fingerprint, _)| format!("{:08x}", fingerprint >> 32))
    }

    /// Returns the fingerprints by which this host advertises which keys it has.
    pub(super) fn fingerprints(&self) -> Vec<Fingerprint> {
        self.0.iter().map(|(fingerprint, _)| *fingerprint).collect()
    }

    /// Returns the preshared key to use with another host. `offered` holds the fingerprints of that host's keys.
    pub(super) fn common(&self, offered: &[Fingerprint], order: KeyOrder) -> Option<[u8; KEY_SIZE]> {
        let first = match order {
            KeyOrder::ThisHost => self.0.iter().find(|(fingerprint, _)| offered.contains(fingerprint)),
            KeyOrder::OtherHost => {
                offered.iter().find_map(|offer| self.0.iter().find(|(fingerprint, _)| fingerprint == offer))
            }
        };
        first.map(|(_, key)| *key)
    }
}

/// Derives a value from a cluster key by hashing it. Each purpose has its own `label`, so the values are unrelated.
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
            let chosen = one.common(&two.fingerprints(), KeyOrder::ThisHost);
            assert!(chosen.is_some());
            assert_eq!(chosen, two.common(&one.fingerprints(), KeyOrder::OtherHost));
            assert_eq!(
                one.common(&two.fingerprints(), KeyOrder::OtherHost),
                two.common(&one.fingerprints(), KeyOrder::ThisHost)
            );
        }
        assert_eq!(
            steps[3].common(&steps[0].fingerprints(), KeyOrder::ThisHost),
            None,
            "a host with only the old key cannot connect"
        );
        assert_eq!(steps[3].common(&PresharedKeys::new(&[other]).fingerprints(), KeyOrder::OtherHost), None);
    }
}
