//! The type [`Lease`], and its parts. Their JSON is the format of the file in which `dhcp daemon` saves a lease, to
//! keep renewing it after a restart.

use model::{AttachmentId, Mac};
use serde::{Deserialize, Serialize};

use crate::binding::Binding;
use crate::client::Server;
use crate::clock::now;
use crate::formats::{SavedRoute, hex_options, mac_string};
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
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FormerConfig {
    #[serde(flatten)]
    pub(crate) binding: Binding,
    /// The interface's IPv4 routes. They are saved here because the kernel deletes them when the leased address is
    /// removed.
    ///
    /// `None` if the interface did not have the leased address. That happens with KubeVirt, for example, which moves a
    /// pod's address into a virtual machine.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) routes: Option<Vec<SavedRoute>>,
}

/// Identifies a container's interface even after it was renamed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LinkIdentity {
    #[serde(rename = "link")]
    pub(crate) index: u32,
    /// The MAC address by which the DHCP server knows the client.
    #[serde(with = "mac_string")]
    pub(crate) mac: Mac,
}

/// A *lease*: the address that a DHCP server has given to an attachment for some time, with everything that is needed
/// to renew it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Lease {
    #[serde(flatten)]
    pub(crate) attachment: AttachmentId,
    /// The path of the network namespace, from `CNI_NETNS` of ADD.
    pub(crate) netns: String,
    /// The inode of the network namespace. A path like `/proc/PID/ns/net` can later refer to another namespace, which
    /// the daemon detects by comparing the inodes.
    pub(crate) inode: u64,
    /// Whether the daemon sees only the namespace's mount point at `netns`. The mount is then in the runtime's own
    /// mount namespace, as in a systemd unit with `PrivateTmp=yes`.
    #[serde(rename = "privateMount", default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_private_mount: bool,
    /// The index and MAC address of the container's interface.
    #[serde(flatten)]
    pub(crate) link: LinkIdentity,
    /// The metric of the routes that the DHCP server provides, from the configuration key `ipam.priority`.
    pub(crate) priority: u32,
    /// The DHCP options that the client sends in each message.
    #[serde(with = "hex_options")]
    pub(crate) sent: Options,
    pub(crate) state: State,
    #[serde(flatten)]
    pub(crate) binding: Binding,
    #[serde(flatten)]
    pub(crate) server: Server,
    /// When the server granted or last extended the lease, in seconds since the boot, because the wall clock can jump.
    #[serde(rename = "sinceBoot")]
    pub(crate) since: i64,
    /// Whether a DHCP server has changed the leased address or the routes since ADD. If so, ADD's result is outdated.
    #[serde(rename = "changed")]
    pub(crate) has_changed: bool,
    /// The interface's old address and routes. The daemon sets this field when the lease ends or a server changes it.
    /// It resets the field to `None` once it has applied the new lease to the interface and to the container's DNS
    /// records.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) former: Option<FormerConfig>,
}

impl Lease {
    /// Parses the content of a lease file.
    pub(crate) fn parse(content: &[u8]) -> serde_json::Result<Self> {
        let lease: Self = serde_json::from_str(&String::from_utf8_lossy(content))?;
        // A lease cannot have started in the future, so limit its start to the current time. Both values are seconds
        // since the boot.
        Ok(Self { since: lease.since.min(now()), ..lease })
    }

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

#[cfg(test)]
mod tests {
    use model::Route;

    use super::*;

    const BOUND: &str = include_str!("../tests/golden/bound.json");
    const ENDED: &str = include_str!("../tests/golden/ended.json");

    /// Returns the file's content with the value of `key` replaced by `number`.
    fn with_number(file: &str, key: &str, number: i64) -> String {
        let key = format!("\"{key}\":");
        let (before, after) = file.split_once(&key).unwrap();
        format!("{before}{key}{number}{}", after.trim_start_matches(|digit: char| digit.is_ascii_digit()))
    }

    #[test]
    fn files_are_written_as_they_were_read() {
        for file in [BOUND, ENDED] {
            let file = with_number(file, "sinceBoot", 1);
            let written = serde_json::to_string(&Lease::parse(file.as_bytes()).unwrap()).unwrap();
            assert_eq!(written, file);
        }
    }

    #[test]
    fn a_lease_is_read_from_its_file() {
        let released = Lease::parse(BOUND.as_bytes()).unwrap();
        let route = Route {
            link: 2,
            table: Some(100),
            scope: Some(0),
            source: "192.168.7.20".parse().ok(),
            ..Route::new("10.0.0.0/8".parse().unwrap(), "192.168.7.1".parse().ok())
        };
        for routes in [None, Some(Vec::new()), Some(vec![SavedRoute(route)])] {
            let former = Some(FormerConfig { binding: released.binding.clone(), routes });
            let link = LinkIdentity { index: 2, mac: Mac([2, 0, 0, 0, 0, 7]) };
            let lease = Lease { link, state: State::Ended, since: 1, has_changed: true, former, ..released.clone() };
            let file = serde_json::to_string(&lease).unwrap();
            assert_eq!(Lease::parse(file.as_bytes()).unwrap(), lease);
        }
        assert!(Lease::parse(b"{}").is_err() && Lease::parse(b"").is_err());
    }
}
