//! The *tag*: a pair of hashes in a link's alias or a firewall comment. It says to which network, and to which
//! container interface (*endpoint*), the link or rule belongs.

use std::fmt;

use ipnet::IpNet;

use crate::hash::hex_of_sha512;

/// The longest alias of a link in bytes (`IFALIASZ`, without the NUL).
pub(crate) const MAX_ALIAS: usize = 255;

/// The longest comment of an nftables rule or set element in bytes (`NFT_COMMENT_MAXLEN`).
pub(crate) const MAX_COMMENT: usize = 128;

/// The number of hexadecimal digits of each hash in a comment or alias.
pub(super) const HASH_DIGITS: usize = 16;

/// The length of a printed [`OwnerTag`]: two hashes and a hyphen.
pub(crate) const TAG_LENGTH: usize = 2 * HASH_DIGITS + 1;

/// The prefix in a veth's alias for a link that the network uses, but cnm has not created. For example, `foreign:br0`
/// names an administrator's bridge.
pub(super) const FOREIGN_PREFIX: &str = "foreign:";

/// Identifies an attachment at the beginning of firewall comments and link aliases:
/// `<hash of the network>-<hash of the endpoint>`, 16 hexadecimal digits each.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct OwnerTag {
    /// Hash of the network's name.
    pub network: String,
    /// Hash of the interface name and the container id. All zeros for objects that the endpoints share.
    pub endpoint: String,
}

impl OwnerTag {
    /// Reads the two hashes at the beginning of a firewall comment, or of a link alias made by `Owner::alias`. `None`
    /// if `text` does not begin with such hashes.
    #[must_use]
    pub fn read(text: &str) -> Option<Self> {
        let text = text.strip_prefix("cnm ").unwrap_or(text);
        let tag = text.get(..TAG_LENGTH)?;
        let (network, endpoint) = tag.split_once('-')?;
        let is_hash = |part: &str| part.len() == HASH_DIGITS && part.bytes().all(|byte| byte.is_ascii_hexdigit());
        (is_hash(network) && is_hash(endpoint)).then(|| Self { network: network.into(), endpoint: endpoint.into() })
    }

    /// Reads the hash of the container id from a comment made by `Owner::container_comment`. `None` for other
    /// comments.
    #[must_use]
    pub fn read_container_hash(comment: &str) -> Option<&str> {
        Self::read_hash(comment)
    }

    /// Reads the third hash, which follows the network's and the endpoint's, from a comment made by
    /// [`OwnerTag::shared_comment_with_hash`] or `Owner::container_comment`. `None` if there is no third hash.
    #[must_use]
    pub fn read_hash(comment: &str) -> Option<&str> {
        let after_tag = comment.get(TAG_LENGTH..)?.strip_prefix(' ')?;
        let digits = after_tag.get(..HASH_DIGITS)?;
        digits.bytes().all(|byte| byte.is_ascii_hexdigit()).then_some(digits)
    }

    /// Returns the tag that marks an object as shared by all endpoints of `network`. Its endpoint hash is all zeros.
    #[must_use]
    pub fn shared(network: &str) -> Self {
        Self { network: hex_of_sha512(network, HASH_DIGITS), endpoint: "0".repeat(HASH_DIGITS) }
    }

    /// Returns the comment of a firewall rule or set element that the endpoints of `network` share.
    #[must_use]
    pub fn shared_comment(network: &str) -> String {
        truncate(format!("{}, net: {network}", Self::shared(network)).replace('"', ""), MAX_COMMENT)
    }

    /// Returns the firewall comment for an object of the whole `network`, including a hash of `hashed_text`.
    ///
    /// An overlay uses the hash to record which hosts may send VXLAN packets:
    ///
    /// - If the hosts are configured, `hashed_text` lists them. ADD can then compare one hash instead of each host.
    /// - If a control plane such as `overlay-agent` finds the hosts, `hashed_text` is the control plane's name.
    #[must_use]
    pub fn shared_comment_with_hash(network: &str, hashed_text: &str) -> String {
        truncate(
            format!("{} {}, net: {network}", Self::shared(network), Self::short_hash(hashed_text)).replace('"', ""),
            MAX_COMMENT,
        )
    }

    /// Returns the first 16 hexadecimal digits of the SHA-512 hash of a string.
    #[must_use]
    pub fn short_hash(text: &str) -> String {
        hex_of_sha512(text, HASH_DIGITS)
    }

    /// Returns the hash of a network's name, to compare with [`OwnerTag::network`].
    #[must_use]
    pub fn network_hash(network: &str) -> String {
        hex_of_sha512(network, HASH_DIGITS)
    }

    /// Returns the names of the network's links that another program has created, as listed in an alias made by
    /// `Owner::full_alias`.
    pub fn foreign_links(alias: &str) -> impl Iterator<Item = &str> {
        // The alias has the form `cnm TAG foreign:br0 foreign:br1 [ADDRESSES] …`.
        alias.split(' ').skip(2).map_while(|word| word.strip_prefix(FOREIGN_PREFIX))
    }

    /// Reads the addresses from an alias made by `Owner::alias`.
    #[must_use]
    pub fn addresses(alias: &str) -> Vec<IpNet> {
        let Some((_, rest)) = alias.split_once(" [") else { return Vec::new() };
        let Some((list, _)) = rest.split_once(']') else { return Vec::new() };
        list.split(',').filter_map(|text| text.parse().ok()).collect()
    }
}

impl fmt::Display for OwnerTag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.network, self.endpoint)
    }
}

/// Truncates a string to at most `max_bytes` bytes, at a character boundary.
pub(crate) fn truncate(mut text: String, max_bytes: usize) -> String {
    if text.len() > max_bytes {
        let end = (0..=max_bytes).rev().find(|&at| text.is_char_boundary(at)).unwrap_or(0);
        text.truncate(end);
    }
    text
}
