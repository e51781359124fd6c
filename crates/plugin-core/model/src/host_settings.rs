//! Saves a host link's name, group, state and alias while the plugin `host-device` lends the link to a container.
//!
//! The settings are saved as text on the link itself, in a new alias. That alias ends like this: `, device: enp3s0,
//! group: 0, state: up, alias: uplink`.

use crate::kernel_names::tag::{MAX_ALIAS, truncate};
use crate::{AttachmentId, KernelNames};

/// The settings that a link had on the host before `host-device` moved it into a sandbox.
///
/// If the sandbox is deleted, the kernel moves a network card back to the host; DEL, GC or the next ADD then finds the
/// card and restores its settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostSettings {
    /// The link's name on the host.
    pub name: String,
    /// The link's original group (`IFLA_GROUP`).
    pub group: u32,
    /// Whether the link was up (`IFF_UP`).
    pub up: bool,
    /// The link's original alias (`IFLA_IFALIAS`). ADD saves this text at the end of the link's new alias, if the total
    /// fits into the kernel's 255 bytes. Otherwise the original alias is lost.
    pub alias: String,
}

impl HostSettings {
    /// Returns the alias that the link has while `attachment` uses it: [`KernelNames::alias`], followed by these
    /// settings.
    #[must_use]
    pub fn to_alias(&self, attachment: &AttachmentId) -> String {
        let Self { name, group, up, alias } = self;
        let state = if *up { "up" } else { "down" };
        let settings = format!(", device: {name}, group: {group}, state: {state}");
        let text = truncate(attachment.alias(&[]), MAX_ALIAS - settings.len()) + &settings;
        let with_alias = format!("{text}, alias: {alias}");
        if alias.is_empty() || with_alias.len() > MAX_ALIAS { text } else { with_alias }
    }

    /// Reads the settings from an alias that [`HostSettings::to_alias`] has made. `None` for other aliases.
    #[must_use]
    pub fn read(alias: &str) -> Option<Self> {
        let (_, settings) = alias.split_once(", device: ")?;
        let (name, settings) = settings.split_once(", group: ")?;
        let (group, settings) = settings.split_once(", state: ")?;
        let (state, alias) = settings.split_once(", alias: ").unwrap_or((settings, ""));
        Some(Self { name: name.into(), group: group.parse().ok()?, up: state == "up", alias: alias.into() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{OwnerTag, attachment_of_alias};

    #[test]
    fn the_settings_are_read_from_the_alias() {
        let settings = HostSettings { name: "enp3s0".into(), group: 7, up: true, alias: "uplink, 10G".into() };
        let attachment = AttachmentId::new("lan", "c0ffee", "net1");
        let alias = settings.to_alias(&attachment);
        assert_eq!(HostSettings::read(&alias), Some(settings.clone()));
        assert_eq!((OwnerTag::read(&alias), attachment_of_alias(&alias)), (Some(attachment.tag()), Some(attachment)));
        let long = AttachmentId::new("n".repeat(100), "c".repeat(200), "net1");
        let alias = settings.to_alias(&long);
        assert!(alias.len() <= MAX_ALIAS);
        assert_eq!(HostSettings::read(&alias), Some(HostSettings { alias: String::new(), ..settings }));
        assert_eq!(HostSettings::read(&long.alias(&[])), None);
    }
}
