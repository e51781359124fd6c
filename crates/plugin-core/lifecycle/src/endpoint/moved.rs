//! Lends an existing host link, such as a network card, to a container (plugin `host-device`). ADD moves the link into
//! the sandbox, and DEL gives it back.
//!
//! While the link is lent, cnm overwrites its alias (`ip link set … alias`). cnm's alias stores the attachment that
//! uses the link, and the settings that the link had on the host: name, group, up state and original alias. ADD sets
//! cnm's alias before any other change, and DEL removes it last. So DEL and GC find the link even if a plugin was
//! killed halfway, or if the kernel has moved the link back because the sandbox was deleted.

use std::collections::HashSet;

use cni_protocol::Error;
use model::configuration::MAX_LINK_NAME;
use model::errno::{EEXIST, ENODEV, ENOENT};
use model::{
    ALL_LINKS, AttachmentId, Change, HostLock, HostSettings, Kernel, KernelError, KernelNames, Link, LinkName,
    LockMode, LockableKernel, Netns, OwnerTag, PolicyRule, network_group,
};

use crate::errors::{Failures, after_cleanup, apply_all};

/// Moves the host's link `device` into the sandbox. If that fails, the link's settings on the host are restored.
pub(super) fn move_into_sandbox(
    kernel: &mut dyn LockableKernel,
    attachment: &AttachmentId,
    device: &str,
) -> Result<(), Error> {
    // Hold the host lock until the link is in the sandbox. For a moment before the move, the link is still on the host
    // but already has cnm's alias. Without the lock, another ADD could mistake it for a link that an earlier container
    // has left behind, and take it.
    let mut lock = HostLock::take(kernel, LockMode::Exclusive)?;
    let kernel = lock.kernel();
    if kernel.link_named(Netns::Sandbox, &attachment.ifname)?.is_some() {
        return Err(Error::internal(format!(
            "failed to move {device}: the container has an interface {} already",
            attachment.ifname
        ))
        .with_details("choose another CNI_IFNAME, or call DEL first"));
    }
    let link = find(kernel, device)?;
    let Link { name, group, up, alias, .. } = link;
    let alias = HostSettings { name, group, up, alias }.to_alias(attachment);
    let index = || LinkName::Index(link.index);
    let changes = [Change::Alias(index(), alias), Change::Group(index(), network_group(&attachment.network))];
    let moved = apply_in_order(kernel, changes);
    let moved = moved.and_then(|()| kernel.move_link(Netns::Host, link.index, &attachment.ifname));
    moved.map_err(|cause| after_cleanup(cause.into(), give_back_locked(kernel, attachment)))
}

/// Looks up the host's link `device`. If the link still has cnm's alias from an earlier attachment, first restores the
/// original name and settings that this alias stores.
fn find(kernel: &mut dyn Kernel, device: &str) -> Result<Link, Error> {
    let missing = || {
        Error::internal(format!("failed to find host device: there is no interface {device}"))
            .with_details("another container may be using the interface; see: ip link show")
    };
    let link = match kernel.link_named(Netns::Host, device)? {
        Some(link) => link,
        None => {
            // When a sandbox is deleted, the kernel moves the link back to the host, possibly under another name. Find
            // the link by its alias, in which ADD has saved the original name.
            let was_device = |link: &Link| HostSettings::read(&link.alias).is_some_and(|saved| saved.name == device);
            kernel.links(Netns::Host, ALL_LINKS)?.into_iter().find(was_device).ok_or_else(missing)?
        }
    };
    let Some(settings) = HostSettings::read(&link.alias) else { return Ok(link) };
    restore(kernel, &link, &settings)?;
    kernel.link(Netns::Host, &LinkName::Name(settings.name))?.ok_or_else(missing)
}

/// Gives the endpoint's link back to the host, with its old name and settings.
///
/// If another host link has taken the old name, the link stays in the sandbox, as with the reference plugin.
pub(crate) fn give_back(kernel: &mut dyn LockableKernel, attachment: &AttachmentId) -> Result<(), Error> {
    let mut lock = HostLock::take(kernel, LockMode::Exclusive)?;
    give_back_locked(lock.kernel(), attachment)
}

/// Does the work of [`give_back`]: moves the link of `attachment` back to the host, and restores its settings. The
/// caller must hold the host lock exclusively.
fn give_back_locked(kernel: &mut dyn Kernel, attachment: &AttachmentId) -> Result<(), Error> {
    let tag = attachment.tag();
    if kernel.has_sandbox() {
        for link in kernel.links(Netns::Sandbox, ALL_LINKS)? {
            // cnm and the reference plugin both save the link's original name in the alias.
            let name = match HostSettings::read(&link.alias) {
                Some(settings) if OwnerTag::read(&link.alias).as_ref() == Some(&tag) => settings.name,
                None if link.name == attachment.ifname && is_from_reference_plugin(&link) => link.alias.clone(),
                _ => continue,
            };
            refuse_taken(kernel, &name)?;
            delete_copied_rules(kernel, &link)?;
            kernel.move_link(Netns::Sandbox, link.index, &name)?;
            // Clear the alias in which the reference plugin has saved the link's name.
            if name == link.alias {
                let index = kernel.link(Netns::Host, &LinkName::Name(name))?.map_or(0, |link| link.index);
                apply_all(kernel, Netns::Host, &[Change::Alias(LinkName::Index(index), String::new())], &[ENODEV])?;
            }
        }
    }
    // The link is back on the host: either it was moved above, or the kernel moved it when the sandbox was deleted.
    restore_host_links(kernel, &|other| *other == tag)
}

/// Deletes the routing rules that ADD has copied from the host for the addresses of the sandbox's `link`.
fn delete_copied_rules(kernel: &mut dyn Kernel, link: &Link) -> Result<(), Error> {
    let addresses = kernel.addresses(Netns::Sandbox, link.index)?;
    let mut rules = kernel.policy_rules(Netns::Sandbox)?;
    rules.retain(|rule| {
        rule.protocol == PolicyRule::OWN_PROTOCOL
            && !rule.has_other_selectors
            && rule.source.is_some_and(|source| addresses.iter().any(|address| source.contains(&address.addr())))
    });
    let changes = Vec::from_iter(rules.into_iter().map(Change::DeletePolicyRule));
    // Ignore ENOENT: the rule is already deleted.
    apply_all(kernel, Netns::Sandbox, &changes, &[ENOENT])
}

/// Whether the reference plugin `host-device` seems to have moved the link. That plugin stores the link's original name
/// in the alias, so this tests whether the alias looks like an interface name.
fn is_from_reference_plugin(link: &Link) -> bool {
    !link.alias.is_empty() && link.alias.len() <= MAX_LINK_NAME && !link.alias.contains(['/', ':', ' '])
}

/// Implements GC for lent links. When a sandbox is deleted without DEL, the kernel moves its link back to the host, but
/// does not restore the link's original name and settings. This function restores them.
///
/// It skips the links of other networks, and the links of the attachments in `valid`.
pub(crate) fn remove_invalid(
    kernel: &mut dyn LockableKernel,
    network: &str,
    valid: &[AttachmentId],
) -> Result<(), Error> {
    let network = OwnerTag::network_hash(network);
    let valid: HashSet<OwnerTag> = valid.iter().map(AttachmentId::tag).collect();
    let mut lock = HostLock::take(kernel, LockMode::Exclusive)?;
    restore_host_links(lock.kernel(), &|tag| tag.network == network && !valid.contains(tag))
}

/// Restores the original settings of links that are back on the host, but still have the alias that ADD gave them.
///
/// A link is restored only if `is_selected` returns `true` for the tag in its alias.
fn restore_host_links(kernel: &mut dyn Kernel, is_selected: &dyn Fn(&OwnerTag) -> bool) -> Result<(), Error> {
    let mut failures = Failures::default();
    for link in kernel.links(Netns::Host, ALL_LINKS)? {
        if let Some(settings) = HostSettings::read(&link.alias)
            && OwnerTag::read(&link.alias).is_some_and(|tag| is_selected(&tag))
        {
            failures.add(restore(kernel, &link, &settings));
        }
    }
    failures.into_result()
}

/// Restores the name, group, up state and alias that a host link had before ADD.
///
/// The original alias is restored last, because it overwrites cnm's alias, which is the only copy of `settings`.
fn restore(kernel: &mut dyn Kernel, link: &Link, settings: &HostSettings) -> Result<(), Error> {
    let index = || LinkName::Index(link.index);
    let mut changes = Vec::new();
    if link.name != settings.name {
        refuse_taken(kernel, &settings.name)?;
        changes.extend([Change::Up(index(), false), Change::Rename(index(), settings.name.clone())]);
    }
    changes.extend([Change::Group(index(), settings.group), Change::Up(index(), settings.up)]);
    changes.push(Change::Alias(index(), settings.alias.clone()));
    Ok(apply_in_order(kernel, changes)?)
}

/// Applies changes on the host one by one, and stops at the first error.
///
/// A netlink batch would continue after an error, and could leave a changed link without the alias that stores its
/// original settings.
fn apply_in_order(kernel: &mut dyn Kernel, changes: impl IntoIterator<Item = Change>) -> Result<(), KernelError> {
    changes.into_iter().try_for_each(|change| kernel.apply(Netns::Host, &[change]).into_iter().collect())
}

fn refuse_taken(kernel: &mut dyn Kernel, name: &str) -> Result<(), Error> {
    if kernel.link_named(Netns::Host, name)?.is_none() {
        return Ok(());
    }
    let error = KernelError::new(format!("give {name} back to the host"), EEXIST, "another interface has its name");
    Err(Error::from(error).with_details(format!(
        "the container's device needs its original name back. First rename the host interface that has taken \
         it (`ip link set {name} name NEW_NAME`), then disconnect the container again (CNI DEL)"
    )))
}
