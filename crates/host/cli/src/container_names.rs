//! Puts the names of `ctr`'s containers into messages for people.
//!
//! The messages are also values in JSON output, where these containers have paths like `/proc/PID/ns/net`. So the names
//! are inserted only when a message is printed as text.

use cni_runtime::container::name_in_id;
use cni_runtime::endpoint::NetnsState;
use networks::store::snapshot::HostSnapshot;

/// Replaces the paths of running containers' network namespaces in `message` with the containers' names.
pub(crate) fn insert_names(snapshot: &HostSnapshot<'_>, message: &str) -> String {
    let mut message = message.to_owned();
    if !message.contains("/ns/net") {
        return message;
    }

    // The paths are correct too, so keep them if the saved results cannot be read.
    let Ok(attachments) = snapshot.attachments() else { return message };
    for saved in attachments.all() {
        if let Some(name) = name_in_id(saved)
            && message.contains(&saved.netns)
            && attachments.locator().netns_state(saved) == NetnsState::Exists
        {
            // Another program's option, as in `nsenter --net=PATH`, needs the path.
            let rename =
                |word: &str| if word.contains('=') { word.to_owned() } else { word.replace(&saved.netns, name) };
            message = message.split_inclusive(char::is_whitespace).map(rename).collect();
        }
    }
    message
}
