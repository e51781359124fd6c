//! The type [`Lease`], and its parts.

use model::{AttachmentId, Mac, Route};
use serde::{Deserialize, Serialize};

use crate::binding::Binding;
use crate::client::Server;
use crate::clock::now;
use crate::message::Options;

/// Returns the DHCP client identifier (option 61), in the same format as the CNI project's `dhcp` plugin. The first
/// byte is the identifier's type, and 0 means "not a hardware address".
pub(crate) fn client_id(attachment: &AttachmentId) -> Vec<u8> {
    let mut text = format!("\0{}/{}/{}", attachment.container, attachment.network, attachment.ifname).into_bytes();
    // A DHCP option holds at most 255 bytes.
    text.truncate(255);
    text
}

/// Whether the address of a lease may be used.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum State {
    /// A server has acknowledged the lease.
    #[default]
    Bound,
    /// The lease was refused or has expired. The address must be removed from the interface.
    Ended,
    /// The lease's file was lost, so its expiry is unknown. The interface keeps the address until a server replies.
    Unconfirmed,
}

/// The address and routes that an interface had before its lease ended or changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FormerConfig {
    pub(crate) binding: Binding,
    /// The interface's IPv4 routes. They are saved here because the kernel deletes them when the leased address is
    /// removed.
    ///
    /// `None` if the interface did not have the leased address. That happens with KubeVirt, for example, which moves a
    /// pod's address into a virtual machine.
    pub(crate) routes: Option<Vec<Route>>,
}

/// Identifies a container's interface even after it was renamed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LinkIdentity {
    pub(crate) index: u32,
    /// The MAC address by which the DHCP server knows the client.
    pub(crate) mac: Mac,
}

/// A *lease*: the address that a DHCP server has given to an attachment for some time, with everything that is needed
/// to renew it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Lease {
    pub(crate) attachment: AttachmentId,
    /// The path of the network namespace, from `CNI_NETNS` of ADD.
    pub(crate) netns: String,
    /// The inode of the network namespace. A path like `/proc/PID/ns/net` can later refer to another namespace, which
    /// the daemon detects by comparing the inodes.
    pub(crate) inode: u64,
    /// Whether the daemon sees only the namespace's mount point at `netns`. The mount is then in the runtime's own
    /// mount namespace, as in a systemd unit with `PrivateTmp=yes`.
    pub(crate) has_private_mount: bool,
    /// The index and MAC address of the container's interface.
    pub(crate) link: LinkIdentity,
    /// The metric of the routes that the DHCP server provides, from the configuration key `ipam.priority`.
    pub(crate) priority: u32,
    /// The DHCP options that the client sends in each message.
    pub(crate) sent: Options,
    pub(crate) state: State,
    pub(crate) binding: Binding,
    pub(crate) server: Server,
    /// When the server granted or last extended the lease, in seconds since the boot.
    pub(crate) since: i64,
    /// Whether a DHCP server has changed the leased address or the routes since ADD. If so, ADD's result is outdated.
    pub(crate) has_changed: bool,
    /// The interface's old address and routes. The daemon sets this field when the lease ends or a server changes it.
    /// It resets the field to `None` once it has applied the new lease to the interface and to the container's DNS
    /// records.
    pub(crate) former: Option<FormerConfig>,
}

impl Lease {
    /// Returns the time at which the client asks its own server to extend the lease (T1), in seconds since the boot.
    pub(crate) fn renews_at(&self) -> i64 {
        self.since + self.binding.renewal_time()
    }

    /// Returns the time at which the client asks any server to extend the lease (T2), in seconds since the boot.
    pub(crate) fn rebinds_at(&self) -> i64 {
        self.since + self.binding.rebinding_time()
    }

    /// Returns the time at which the lease expires, in seconds since the boot.
    pub(crate) fn expires_at(&self) -> i64 {
        self.since + self.binding.duration()
    }

    /// Whether a server has acknowledged the lease, and it has not expired.
    pub(crate) fn is_valid(&self) -> bool {
        self.state == State::Bound && now() < self.expires_at()
    }
}
