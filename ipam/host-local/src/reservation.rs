//! Formats and parses the content of a reservation file.
//!
//! The CNI project's `host-local` plugin uses the same format.

use cni_protocol::{AttachmentId, validate_container_id};

/// The separator between the container id and the interface name in a reservation file.
const SEPARATOR: &str = "\r\n";

/// Returns the content of a reservation file: the container id and the interface name, on two lines.
pub(crate) fn file_content(attachment: &AttachmentId) -> String {
    format!("{}{SEPARATOR}{}", attachment.container, attachment.ifname)
}

/// The parsed content of a *reservation*: the file that `host-local` creates for a reserved address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reservation<'a> {
    /// The reservation file is empty or contains NUL bytes, because its writer was killed or the power failed. The
    /// address is free.
    Incomplete,
    /// The address is reserved for a container's interface. `ifname` is empty if the reservation file has only a
    /// container id.
    Container { id: &'a str, ifname: &'a str },
    /// The reservation file names no container, but has other text, such as an administrator's note. The address is
    /// never released.
    Other,
}

impl<'a> Reservation<'a> {
    pub(crate) fn parse(content: &'a str) -> Self {
        let content = content.trim();
        if content.is_empty() || content.contains('\0') {
            return Self::Incomplete;
        }
        let (id, ifname) = content.split_once(SEPARATOR).unwrap_or((content, ""));
        if validate_container_id(id).is_ok() { Self::Container { id, ifname } } else { Self::Other }
    }

    /// Whether the reservation names both a container and an interface.
    ///
    /// Only then is it certain that the reservation belongs to a container. A file with a single word is parsed as a
    /// container id, too, but the word may be a note that an administrator has written to block the address.
    pub(crate) fn has_interface(&self) -> bool {
        matches!(self, Self::Container { ifname, .. } if !ifname.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_content_matches_the_reference_plugin() {
        let attachment = AttachmentId::new("net", "c0ffee", "eth0");
        assert_eq!(file_content(&attachment), "c0ffee\r\neth0");
    }

    #[test]
    fn containers_notes_and_incomplete_files_are_distinguished() {
        for content in ["", "\r\n", " \t", "\0\0\0", "c0ffee\r\n\0\0\0\0"] {
            assert_eq!(Reservation::parse(content), Reservation::Incomplete, "{content:?}");
        }
        for content in ["router of the lab", "-x\r\neth0", "\u{fffd}"] {
            assert_eq!(Reservation::parse(content), Reservation::Other, "{content:?}");
        }
        let container = |id, ifname| Reservation::Container { id, ifname };
        assert_eq!(Reservation::parse("c0ffee\r\neth0\n"), container("c0ffee", "eth0"));
        assert_eq!(Reservation::parse("c0ffee\n"), container("c0ffee", ""));
    }
}
