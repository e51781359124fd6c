//! The keys of the plugin `tap`.

use super::{bridge, macvlan};
use crate::keys::declaration::*;

declare_keys! {
    /// Id of the user who may open the tap.
    OWNER: Number = key("owner");
    /// Id of the group that may open the tap.
    GROUP: Number = key("group");
    /// The tap can be opened several times, each time with a queue of its own.
    MULTI_QUEUE: Flag = key("multiQueue").default(Off);
    use macvlan::MAC;
    use bridge::MTU;
    /// A bridge in the container, to which the tap is attached.
    BRIDGE: Text = key("bridge");
    /// The SELinux context in which the tap is created.
    SELINUX_CONTEXT: Text = key("selinuxContext");
}
