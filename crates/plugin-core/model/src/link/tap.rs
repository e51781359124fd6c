//! Settings of a tap: a link whose other end is a program.

/// Settings of a tap.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tap {
    /// `IFF_MULTI_QUEUE`: the program can open several queues.
    pub multi_queue: bool,
    /// Id of the user that may open the tap without privileges (`TUNSETOWNER`).
    pub owner: Option<u32>,
    /// Id of the group whose members may open the tap without privileges (`TUNSETGROUP`).
    pub group: Option<u32>,
    /// SELinux context of the tap; `None` means the context of the plugin's process. The kernel does not report the
    /// context of an existing tap.
    pub selinux_context: Option<String>,
}

impl Tap {
    /// Compares the wanted settings (`self`) with the settings of an existing tap (`actual`). Returns the first
    /// difference as the end of a sentence, for example `has owner 1000, not 107`.
    pub(super) fn difference(&self, actual: &Self) -> Option<String> {
        let id = |id: Option<u32>| id.map_or_else(|| "none".to_owned(), |id| id.to_string());
        if self.multi_queue != actual.multi_queue {
            return Some(format!("has multi_queue {}, not {}", actual.multi_queue, self.multi_queue));
        }
        let ids = [("owner", self.owner, actual.owner), ("group", self.group, actual.group)];
        let (what, want, actual) = ids.into_iter().find(|(_, want, actual)| want != actual)?;
        Some(format!("has {what} {}, not {}", id(actual), id(want)))
    }
}
