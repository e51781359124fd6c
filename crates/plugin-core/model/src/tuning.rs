//! The settings that the plugin `tuning` applies to a container: sysctls, and attributes of its link, such as the MTU.
//!
//! Each attachment has its own file of previous attributes. The file has the format of the reference plugin, with one
//! more key, `cnm`, from which GC learns to which network the file belongs. The reference plugin ignores that key.

pub(crate) mod sysctl_value;

use cni_protocol::Error;
use cni_protocol::json::{Json, Node};

use crate::{AttachmentId, Change, KernelNames, Link, LinkName, Mac, OwnerTag};

/// The JSON key, in the file of saved settings, whose value identifies the attachment (`OwnerTag`).
const TAG: &str = "cnm";
/// The longest file name that Linux allows (`NAME_MAX`), in bytes.
const LONGEST_NAME: usize = 255;

/// The sysctls to set in a container's network namespace, and the settings for the container's link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tuning {
    /// The attachment whose interface gets the settings.
    pub attachment: AttachmentId,
    /// The sysctls to set in the container's network namespace, as pairs of a path below `/proc/sys` and a value.
    pub variables: Vec<(String, String)>,
    /// The new settings of the link.
    pub attributes: Attributes,
    /// The directory in which ADD saves the link's previous settings.
    pub directory: String,
}

/// Settings of a link. A setting that is `None` is not changed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Attributes {
    /// MAC address.
    pub mac: Option<Mac>,
    /// MTU, in bytes.
    pub mtu: Option<u32>,
    /// Promiscuous mode (`IFF_PROMISC`).
    pub promisc: Option<bool>,
    /// All-multicast mode (`IFF_ALLMULTI`).
    pub allmulti: Option<bool>,
    /// `IFLA_TXQLEN`: length of the transmit queue, in packets.
    pub txqlen: Option<u32>,
}

impl Attributes {
    /// Returns whether all settings are `None`.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the current values of `link` for the settings that `self` sets. The other settings are `None`.
    #[must_use]
    pub fn current_values(&self, link: &Link) -> Self {
        Self {
            mac: self.mac.and(link.mac),
            mtu: self.mtu.map(|_| link.mtu),
            promisc: self.promisc.map(|_| link.promisc),
            allmulti: self.allmulti.map(|_| link.allmulti),
            txqlen: self.txqlen.map(|_| link.txqlen),
        }
    }

    /// Returns these settings, with each `None` filled in from `other`.
    #[must_use]
    pub fn or(&self, other: &Self) -> Self {
        Self {
            mac: self.mac.or(other.mac),
            mtu: self.mtu.or(other.mtu),
            promisc: self.promisc.or(other.promisc),
            allmulti: self.allmulti.or(other.allmulti),
            txqlen: self.txqlen.or(other.txqlen),
        }
    }

    /// Returns the changes that give `link` these settings. A setting that already has the right value is skipped. The
    /// changes are in the order in which the reference plugin makes them.
    #[must_use]
    pub fn changes(&self, link: &Link) -> Vec<Change> {
        let name = || LinkName::Index(link.index);
        let mut changes = Vec::new();
        if let Some(mtu) = self.mtu
            && mtu != link.mtu
        {
            changes.push(Change::Mtu(name(), mtu));
        }
        if let Some(mac) = self.mac
            && Some(mac) != link.mac
        {
            changes.push(Change::Mac(name(), mac));
        }
        if let Some(promisc) = self.promisc
            && promisc != link.promisc
        {
            changes.push(Change::Promisc(name(), promisc));
        }
        if let Some(allmulti) = self.allmulti
            && allmulti != link.allmulti
        {
            changes.push(Change::AllMulticast(name(), allmulti));
        }
        if let Some(txqlen) = self.txqlen
            && txqlen != link.txqlen
        {
            changes.push(Change::QueueLength(name(), txqlen));
        }
        changes
    }
}

/// The settings that a link had before the plugin `tuning` changed them. ADD saves them in a file, and DEL restores
/// them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SavedAttributes {
    /// Identifies the attachment to which the file belongs. `None` if the reference plugin has written the file.
    pub tag: Option<OwnerTag>,
    /// The previous settings.
    pub attributes: Attributes,
}

impl SavedAttributes {
    /// Returns the name of the file with an attachment's saved settings: `CONTAINER_INTERFACE.json`, as in the
    /// reference plugin. If that is too long for a file name, the file is named after the attachment's tag.
    #[must_use]
    pub fn file_name(attachment: &AttachmentId) -> String {
        let name = format!("{}_{}.json", attachment.container, attachment.ifname);
        if name.len() <= LONGEST_NAME { name } else { format!("{}.json", attachment.tag()) }
    }

    /// Serializes the saved settings in the reference plugin's file format.
    #[must_use]
    pub fn to_json(&self) -> String {
        let Attributes { mac, mtu, promisc, allmulti, txqlen } = self.attributes;
        let mut lines = Vec::new();
        lines.extend(mac.map(|mac| format!(" \"mac\": \"{mac}\"")));
        lines.extend(promisc.map(|on| format!(" \"promisc\": {on}")));
        lines.extend(mtu.map(|mtu| format!(" \"mtu\": {mtu}")));
        lines.extend(allmulti.map(|on| format!(" \"allmulti\": {on}")));
        lines.extend(txqlen.map(|size| format!(" \"txQLen\": {size}")));
        lines.extend(self.tag.as_ref().map(|tag| format!(" \"{TAG}\": \"{tag}\"")));
        format!("{{\n{}\n}}", lines.join(",\n"))
    }

    /// Parses a file of saved settings.
    ///
    /// # Errors
    /// When it is not valid JSON, or a key has the wrong type.
    pub fn parse(text: &str) -> Result<Self, Error> {
        let json = Json::parse(text.as_bytes()).map_err(|error| Error::config(error.to_string()))?;
        let file = Node::root(&json);
        let number = |key| file.number::<u32>(key, 0..=u32::MAX);
        let attributes = Attributes {
            mac: file.text("mac")?.and_then(|text| text.parse().ok()),
            mtu: number("mtu")?.filter(|mtu| *mtu != 0),
            promisc: file.optional_flag("promisc")?,
            allmulti: file.optional_flag("allmulti")?,
            txqlen: number("txQLen")?,
        };
        Ok(Self { tag: file.text(TAG)?.and_then(OwnerTag::read), attributes })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_has_the_format_of_the_reference_plugin() {
        let attributes = Attributes {
            mac: Some(Mac([2, 0, 0, 0, 0, 1])),
            mtu: Some(1500),
            promisc: Some(false),
            allmulti: Some(true),
            txqlen: Some(1000),
        };
        let text = "{\n \"mac\": \"02:00:00:00:00:01\",\n \"promisc\": false,\n \"mtu\": 1500,\n \"allmulti\": true,\n \"txQLen\": 1000\n}";
        let saved = SavedAttributes { tag: None, attributes };
        assert_eq!(saved.to_json(), text);
        assert_eq!(SavedAttributes::parse(text), Ok(saved));
    }

    #[test]
    fn the_file_contains_the_tag_of_its_attachment() {
        let attachment = AttachmentId::new("web", "c0ffee", "eth0");
        let saved = SavedAttributes { tag: Some(attachment.tag()), ..SavedAttributes::default() };
        assert_eq!(SavedAttributes::parse(&saved.to_json()), Ok(saved));
        for broken in ["", "[]", "{", "{\"mtu\": \"x\"}"] {
            assert!(SavedAttributes::parse(broken).is_err(), "{broken}");
        }
    }

    #[test]
    fn a_file_name_that_would_be_too_long_is_a_hash() {
        assert_eq!(SavedAttributes::file_name(&AttachmentId::new("web", "c0ffee", "eth0")), "c0ffee_eth0.json");
        let long = SavedAttributes::file_name(&AttachmentId::new("web", "x".repeat(255), "eth0"));
        assert_eq!(long.len(), 38);
        assert_ne!(long, SavedAttributes::file_name(&AttachmentId::new("web", "x".repeat(255), "eth1")));
    }
}
