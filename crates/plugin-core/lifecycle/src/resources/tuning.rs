//! Applies, checks and undoes the changes of the plugin `tuning`: sysctls in the container, and settings of the
//! container's link, such as the MTU.
//!
//! Before ADD changes the link, it saves the link's original settings in a state file, from which DEL restores them.
//! ADD may run twice, for example if the first ADD was killed. The second ADD never overwrites a saved value, because
//! the link may already have the changed value. Sysctls are not restored.

use std::collections::HashSet;
use std::fmt::Display;

use cni_protocol::{Code, Error};
use model::errno::{EACCES, ENOENT};
use model::{
    AttachmentId, Attributes, Kernel, KernelError, KernelNames, Link, Netns, OwnerTag, SavedAttributes, Tuning,
    is_same_sysctl_value,
};

use crate::errors::Failures;
use crate::session::Session;

fn find_link(kernel: &mut dyn Kernel, attachment: &AttachmentId) -> Result<Option<Link>, KernelError> {
    kernel.link_named(Netns::Sandbox, &attachment.ifname)
}

/// Sets the sysctls, saves the settings of the link, then changes the link.
pub(super) fn apply(session: &mut Session<'_>, tuning: &Tuning) -> Result<(), Error> {
    // Send the session's queued changes first, because the calls below bypass the queue.
    session.flush()?;
    let kernel = &mut *session.kernel;
    for (key, value) in &tuning.variables {
        kernel.set_sysctl(Netns::Sandbox, key, value).map_err(|error| match error.errno {
            ENOENT => Error::config(error.to_string()).with_details(format!(
                "the kernel has no {key} in the container's network namespace; correct this name in `sysctl`"
            )),
            _ => Error::from(error),
        })?;
    }
    if tuning.attributes.is_empty() {
        return Ok(());
    }
    let attachment = &tuning.attachment;
    let link = find_link(kernel, attachment)?.ok_or_else(|| {
        Error::config(format!("Cannot find container link {}", attachment.ifname))
            .with_details("in `plugins`, put `tuning` after the plugin that creates the interface")
    })?;
    save(kernel, tuning, &link)?;
    let changes = tuning.attributes.changes(&link);
    Ok(kernel.apply(Netns::Sandbox, &changes).into_iter().collect::<Result<(), _>>()?)
}

/// Saves the original values of the settings that ADD will change on `link`, so that DEL can restore them. Values that
/// an earlier ADD has written to the attachment's state file stay as they are.
fn save(kernel: &mut dyn Kernel, tuning: &Tuning, link: &Link) -> Result<(), Error> {
    let directory = &tuning.directory;
    let name = SavedAttributes::file_name(&tuning.attachment);
    let text = kernel.state_files().read(directory, &name)?;
    // A file that cannot be parsed is replaced.
    let saved = text.as_deref().and_then(|text| SavedAttributes::parse(text).ok()).unwrap_or_default();
    let attributes = saved.attributes.or(&tuning.attributes.current_values(link));
    let new = SavedAttributes { tag: Some(tuning.attachment.tag()), attributes }.to_json();
    if text.as_deref() == Some(new.as_str()) {
        return Ok(());
    }
    kernel.state_files().write(directory, &name, &new).map_err(|error| Error::new(Code::Io, error.to_string()))
}

/// DEL: restores the link's original settings from the attachment's state file, and deletes that file. If the kernel
/// refuses a change, the file stays for the next DEL.
///
/// Like the reference plugin, this function never returns an error, because an error would make the runtime skip the
/// DEL of the remaining plugins.
pub(crate) fn restore(kernel: &mut dyn Kernel, attachment: &AttachmentId, directory: &str) {
    let name = SavedAttributes::file_name(attachment);
    let Ok(Some(text)) = kernel.state_files().read(directory, &name) else { return };
    let saved = SavedAttributes::parse(&text).unwrap_or_default().attributes;
    if !kernel.has_sandbox() || restore_link(kernel, attachment, &saved) {
        let _ = kernel.state_files().remove(directory, &name);
    }
}

/// Restores the saved settings of the link. Returns `true` on success, or if the link does not exist any more.
fn restore_link(kernel: &mut dyn Kernel, attachment: &AttachmentId, saved: &Attributes) -> bool {
    match find_link(kernel, attachment) {
        Ok(Some(link)) => {
            let answers = kernel.apply(Netns::Sandbox, &saved.changes(&link));
            answers.iter().all(Result::is_ok) || matches!(find_link(kernel, attachment), Ok(None))
        }
        Ok(None) => true,
        Err(_) => false,
    }
}

/// GC: deletes the state files in which `tuning` has saved link settings for `network`, except the files of the
/// attachments in `valid`.
///
/// Files that the reference plugin has written are kept, because they do not say which network they belong to.
pub(crate) fn remove_invalid(
    kernel: &mut dyn Kernel,
    network: &str,
    directory: &str,
    valid: &[AttachmentId],
) -> Result<(), Error> {
    let keep: HashSet<String> = valid.iter().map(SavedAttributes::file_name).collect();
    let network = OwnerTag::network_hash(network);
    let is_of_network = |saved: &SavedAttributes| saved.tag.as_ref().is_some_and(|tag| tag.network == network);
    let mut failures = Failures::default();
    for name in kernel.state_files().list(directory)? {
        if keep.contains(&name) {
            continue;
        }
        let text = failures.or_default(kernel.state_files().read(directory, &name));
        if text.is_some_and(|text| SavedAttributes::parse(&text).is_ok_and(|saved| is_of_network(&saved))) {
            failures.add(kernel.state_files().remove(directory, &name));
        }
    }
    failures.into_result()
}

/// Compares the sysctls and link settings with the configuration. The error messages match the reference plugin's.
pub(super) fn check(session: &mut Session<'_>, tuning: &Tuning) -> Result<(), Error> {
    let kernel = &mut *session.kernel;
    let differs = |what: String, wanted: &dyn Display, actual: &dyn Display| {
        let msg = format!("Error: Tuning {what} is {wanted}, current value is {actual}");
        Err(Error::new(Code::DRIFT, msg).with_details(
            "the value was changed in the container or in the tuning plugin's configuration; restart the container to \
             apply the configured value",
        ))
    };
    for (key, wanted) in &tuning.variables {
        let actual = match kernel.sysctl(Netns::Sandbox, key) {
            // Some sysctls, like `route/flush`, can only be written.
            Err(error) if error.errno == EACCES => continue,
            read => read?.unwrap_or_else(|| "missing".into()),
        };
        // Writing a blank value changes nothing, except that a line end clears the reserved ports.
        let has_no_effect = wanted.is_empty() || wanted.trim().is_empty() && !key.ends_with("reserved_ports");
        if !has_no_effect && !is_same_sysctl_value(wanted, &actual) {
            return differs(format!("configured value of /proc/sys/{key}"), wanted, &actual);
        }
    }
    let attachment = &tuning.attachment;
    let name = &attachment.ifname;
    let link = find_link(kernel, attachment)?.ok_or_else(|| {
        Error::new(Code::DRIFT, format!("Cannot find container link {name}"))
            .with_details("the container's interface was deleted or renamed; restart the container")
    })?;
    let Attributes { mac, mtu, promisc, allmulti, txqlen } = tuning.attributes;
    if let Some(mac) = mac.filter(|mac| Some(*mac) != link.mac) {
        let actual = link.mac.map(|mac| mac.to_string()).unwrap_or_default();
        return differs(format!("configured Ethernet of {name}"), &mac, &actual);
    }
    if let Some(on) = promisc.filter(|on| *on != link.promisc) {
        return differs(format!("link {name} configured promisc"), &on, &u8::from(link.promisc));
    }
    if let Some(mtu) = mtu.filter(|mtu| *mtu != link.mtu) {
        return differs(format!("configured MTU of {name}"), &mtu, &link.mtu);
    }
    if let Some(on) = allmulti.filter(|on| *on != link.allmulti) {
        return differs(format!("configured all-multicast mode of {name}"), &on, &link.allmulti);
    }
    if let Some(size) = txqlen.filter(|size| *size != link.txqlen) {
        return differs(format!("configured TxQLen of {name}"), &size, &link.txqlen);
    }
    Ok(())
}
