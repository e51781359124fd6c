//! Decides for whose sake a table with an unknown [layout] must stay.

use std::collections::BTreeSet;

use model::{KernelError, is_endpoint_group};

use crate::firewall::host::HostFirewall;
use crate::nftables::layout;

impl HostFirewall {
    /// Returns a message for each table with an unknown layout.
    pub fn find_unknown_layout(&mut self) -> Result<Vec<String>, KernelError> {
        self.nft()?.map_or(Ok(Vec::new()), layout::compare)
    }

    /// Lets a deletion succeed although an unknown layout has refused it. The objects go when the table is replaced.
    pub(super) fn allow_for_unknown_layout(&self, deletion: Result<(), KernelError>) -> Result<(), KernelError> {
        match deletion {
            Err(error) if self.has_unknown_layout && !error.is_temporary() => Ok(()),
            deletion => deletion,
        }
    }

    /// Replaces the tables with an unknown layout, and returns a message for each. `restored` names the host-side links
    /// of the endpoints whose rules the caller installs afterwards.
    ///
    /// # Errors
    /// If another endpoint may need rules that cannot be created again.
    pub fn replace_unknown_layout(&mut self, restored: &[String]) -> Result<Vec<String>, KernelError> {
        // Opening the socket sets `has_unknown_layout`.
        self.nft()?;
        if !self.has_unknown_layout {
            return Ok(Vec::new());
        }

        let links = (self.list_links)()?;
        let mut protected = BTreeSet::new();
        for endpoint in links.iter().filter(|link| is_endpoint_group(link.group) && !restored.contains(&link.name)) {
            let bridge = links.iter().find(|link| link.index == endpoint.master);
            protected.insert(endpoint.name.clone());
            protected.extend(bridge.map(|bridge| bridge.name.clone()));
        }

        let tables = layout::replace(self.required_nft()?, &protected)?;
        self.has_unknown_layout = false;
        Ok(tables.iter().map(|table| format!("replaced {table}, whose layout was unknown")).collect())
    }
}
