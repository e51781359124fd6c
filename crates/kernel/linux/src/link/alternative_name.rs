//! Adds an alternative name (altname) to a link, like `ip link property add`. Needs Linux 5.5 (`RTM_NEWLINKPROP`).

use model::KernelError;
use netlink::{Netlink, flags, refused};
use nix::libc::IFLA_IFNAME;

use super::message::header;

const RTM_NEWLINKPROP: u16 = 108;
/// `IFLA_PROP_LIST` with `NLA_F_NESTED`, which the kernel requires for this attribute.
const IFLA_PROP_LIST: u16 = 52 | 0x8000;
const IFLA_ALT_IFNAME: u16 = 53;

/// Adds an altname to a link in the calling thread's network namespace. Programs find the link by either name, but
/// firewall rules match only the primary name.
///
/// # Errors
/// If there is no such link, or another link has the name.
pub fn add_alternative_name(link: &str, name: &str) -> Result<(), KernelError> {
    let what = || format!("give {link} the alternative name {name}");
    let mut socket = Netlink::open(netlink::ROUTE).map_err(|error| KernelError::io(what(), &error))?;
    let mut batch = socket.batch();
    batch.message(RTM_NEWLINKPROP, flags::ACK | flags::CREATE | flags::EXCL, &header(0, 0, 0, 0));
    batch.text(IFLA_IFNAME, link);
    batch.nest(IFLA_PROP_LIST, |names| names.text(IFLA_ALT_IFNAME, name));
    let replies = socket.exchange(&batch, |_| {}).map_err(|error| KernelError::io(what(), &error))?;
    replies.into_iter().collect::<Result<_, _>>().map_err(|refusal| refused(what(), refusal))
}
