//! A lease: the address that a DHCP server has given to an attachment for some time.

use model::{Mac, OwnerTag, Route};
use serde::{Deserialize, Serialize};

use crate::binding::Binding;
use crate::client::Server;
use crate::clock::now;
use crate::message::Options;

/// An attachment of a container.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Attachment {
    pub(crate) network: String,
    pub(crate) container: String,
    pub(crate) ifname: String,
}

impl Attachment {
    /// The identifier by which servers know the client (option 61), as the reference plugin sends it: the first byte
    /// says that it is no MAC address.
    pub(crate) fn client_id(&self) -> Vec<u8> {
        let mut text = format!("\0{}/{}/{}", self.container, self.network, self.ifname).into_bytes();
        text.truncate(255);
        text
    }

    /// The name of the file with its lease.
    pub(crate) fn file_name(&self) -> String {
        OwnerTag::short_hash(&format!("{}\n{}\n{}", self.network, self.container, self.ifname))
    }
}

/// Whether the address of a lease may be used.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum State {
    /// A server has acknowledged it.
    #[default]
    Bound,
    /// The server has refused it, or it has expired. The interface must not have the address.
    Ended,
    /// Its file was lost, so its end is unknown. The interface keeps the address until a server answers.
    Unconfirmed,
}

/// What an interface had before its lease ended or changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Former {
    pub(crate) binding: Binding,
    /// Its IPv4 routes, which the kernel deletes with the address. `None` if it did not have the address: KubeVirt
    /// gives that to a virtual machine.
    pub(crate) routes: Option<Vec<Route>>,
}

/// Identifies a container's interface even after it was renamed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LinkIdentity {
    pub(crate) index: u32,
    /// The MAC address by which the DHCP server knows the client.
    pub(crate) mac: Mac,
}

/// A lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Lease {
    pub(crate) attachment: Attachment,
    /// `CNI_NETNS` of ADD.
    pub(crate) netns: String,
    /// Inode of the network namespace: the path may be used again, for example that of a process.
    pub(crate) inode: u64,
    /// The index of the interface, and its MAC address at ADD. The files of 22bfaad do not have them.
    pub(crate) link: Option<LinkIdentity>,
    /// The metric of the routes.
    pub(crate) priority: u32,
    /// What the client sends with each message.
    pub(crate) sent: Options,
    pub(crate) state: State,
    pub(crate) binding: Binding,
    pub(crate) server: Server,
    /// When the server gave or extended it, by [`now`].
    pub(crate) since: i64,
    /// Whether the address or the routes are not those of ADD any more.
    pub(crate) has_changed: bool,
    /// Set until the interface and the container's names follow a new binding.
    pub(crate) former: Option<Former>,
}

impl Lease {
    /// When the client asks its server to extend the lease (T1).
    pub(crate) fn renewal(&self) -> i64 {
        self.since + self.binding.renewal_time()
    }

    /// When the client asks any server (T2).
    pub(crate) fn rebinding(&self) -> i64 {
        self.since + self.binding.rebinding_time()
    }

    /// When the address must not be used any more.
    pub(crate) fn end(&self) -> i64 {
        self.since + self.binding.duration()
    }

    /// Whether a server has given the address, and its time is not over.
    pub(crate) fn is_valid(&self) -> bool {
        self.state == State::Bound && now() < self.end()
    }
}
