//! The tag with which cnm marks its links and firewall rules.
//!
//! A link has the tag in its alias, and a firewall rule or set element has it in its comment:
//!
//! - alias: `cnm TAG [ADDRESSES] net: NETWORK, if: INTERFACE, id: CONTAINER`
//! - comment: `TAG, net: NETWORK…`, or with an extra hash, `TAG HASH, net: NETWORK…`

use derive_more::Display;
use ipnet::IpNet;

use crate::hash::hex_of_sha512;

/// The longest alias of a link in bytes (`IFALIASZ`, without the NUL).
pub(crate) const MAX_ALIAS: usize = 255;

/// The longest comment of an nftables rule or set element in bytes (`NFT_COMMENT_MAXLEN`).
pub(super) const MAX_COMMENT: usize = 128;

/// The length, in hexadecimal digits, of the hashes that cnm writes into firewall comments and link aliases.
pub(super) const HASH_DIGITS: usize = 16;

/// The length of a printed [`OwnerTag`]: two hashes and a hyphen.
pub(crate) const TAG_LENGTH: usize = 2 * HASH_DIGITS + 1;

/// A veth's alias lists the links that its network uses but cnm has not created, each with this prefix. For example,
/// `foreign:br0` says that the bridge `br0` was created by an administrator or another program.
pub(super) const FOREIGN_PREFIX: &str = "foreign:";

/// A *tag*: a pair of hashes that says which network and which endpoint a link or firewall rule belongs to.
///
/// The format is `<hash of the network>-<hash of the endpoint>`, with 16 hexadecimal digits in each hash.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Display)]
#[display("{network}-{endpoint}")]
pub struct OwnerTag {
    /// Hash of the network's name.
    pub network: String,
    /// Hash of the interface name and the container id. All zeros if the link or rule belongs to the whole network
    /// instead of one container.
    pub endpoint: String,
}

impl OwnerTag {
    /// Reads the two hashes at the beginning of a firewall comment, or of a link alias made by `KernelNames::alias`.
    /// `None` if `text` does not begin with such hashes.
    #[must_use]
    pub fn read(text: &str) -> Option<Self> {
        let text = text.trim_prefix("cnm ");
        let tag = text.get(..TAG_LENGTH)?;
        let (network, endpoint) = tag.split_once('-')?;
        let is_hash = |part: &str| part.len() == HASH_DIGITS && part.bytes().all(|byte| byte.is_ascii_hexdigit());
        (is_hash(network) && is_hash(endpoint)).then(|| Self { network: network.into(), endpoint: endpoint.into() })
    }

    /// Reads `HASH` from a firewall comment of the form `TAG HASH, net: …`. `None` if no hash follows the tag.
    ///
    /// [`OwnerTag::shared_comment_with_hash`] and `KernelNames::container_comment` make such comments.
    #[must_use]
    pub fn read_hash(comment: &str) -> Option<&str> {
        let after_tag = comment.get(TAG_LENGTH..)?.strip_prefix(' ')?;
        let digits = after_tag.get(..HASH_DIGITS)?;
        digits.bytes().all(|byte| byte.is_ascii_hexdigit()).then_some(digits)
    }

    /// Returns the tag that marks an object as shared by all endpoints of `network`.
    #[must_use]
    pub fn shared(network: &str) -> Self {
        Self { network: hex_of_sha512(network, HASH_DIGITS), endpoint: "0".repeat(HASH_DIGITS) }
    }

    /// Returns the comment `TAG, net: NETWORK` for a firewall rule or set element that belongs to the whole network.
    #[must_use]
    pub fn shared_comment(network: &str) -> String {
        to_comment(&format!("{}, net: {network}", Self::shared(network)))
    }

    /// Returns the comment `TAG HASH, net: NETWORK` for a firewall rule or set element that belongs to the whole
    /// network. `HASH` is the hash of `hashed_text`.
    ///
    /// An overlay uses such a comment to store from which hosts the firewall accepts its VXLAN packets:
    ///
    /// - If the network's configuration lists the hosts, `hashed_text` is that list. To check whether the firewall is
    ///   up to date, ADD then compares one hash instead of each host.
    /// - If a control plane discovers the hosts, `hashed_text` is the control plane's name.
    #[must_use]
    pub fn shared_comment_with_hash(network: &str, hashed_text: &str) -> String {
        to_comment(&format!("{} {}, net: {network}", Self::shared(network), Self::short_hash(hashed_text)))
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

    /// Reads the names of the foreign links from an alias made by `KernelNames::full_alias`.
    pub fn foreign_links(alias: &str) -> impl Iterator<Item = &str> {
        // The alias has the form `cnm TAG foreign:br0 foreign:br1 [ADDRESSES] …`.
        alias.split(' ').skip(2).map_while(|word| word.strip_prefix(FOREIGN_PREFIX))
    }

    /// Reads the addresses from an alias made by `KernelNames::alias`.
    #[must_use]
    pub fn addresses(alias: &str) -> Vec<IpNet> {
        let Some((_, rest)) = alias.split_once(" [") else { return Vec::new() };
        let Some((list, _)) = rest.split_once(']') else { return Vec::new() };
        list.split(',').filter_map(|text| text.parse().ok()).collect()
    }
}

/// Makes a firewall comment of `text`: removes the quotation marks, and cuts it to the longest length.
pub(super) fn to_comment(text: &str) -> String {
    truncate(text.replace('"', ""), MAX_COMMENT)
}

/// Truncates a string to at most `max_bytes` bytes, at a character boundary.
pub(crate) fn truncate(mut text: String, max_bytes: usize) -> String {
    text.truncate(text.floor_char_boundary(max_bytes));
    text
}
