//! Finds out whether allow-lists are in force for a network or an interface.

use model::KernelError;
use nf_tables::definition::INET;
use nf_tables::wire::{Element, Key, Nft, Request};
use system::user_namespace::run_path;

use super::state_files::{self, ALLOW_LISTS_DIRECTORY};
use super::{INTERFACES, ListsId};
use crate::errors::open_nftables;

/// Whether a network has a file or rules for allow-lists.
pub fn has_allow_lists(network: &str, bridge: Option<&str>) -> Result<bool, KernelError> {
    // A host that has never had lists may not use nftables at all.
    if !run_path(ALLOW_LISTS_DIRECTORY).exists() {
        return Ok(false);
    }
    let id = ListsId::new(network, bridge);
    if state_files::read_lists(&id)?.is_some() {
        return Ok(true);
    }
    Ok(open_nftables(Request::Chain(INET, &id.name("sources")))?.is_some_and(|(_, chain)| chain.exists()))
}

/// Whether the kernel applies any allow-lists to the host's interface `name`.
pub fn is_interface_restricted(name: &str) -> Result<bool, KernelError> {
    has_interface(&mut Nft::open(&[])?.0, name)
}

pub(crate) fn has_interface(nft: &mut Nft, name: &str) -> Result<bool, KernelError> {
    let element = Element::new(&INTERFACES, Key::default().ifname(name));
    Ok(nft.ask(&[Request::Element(&element)])?.replies[0].exists())
}
