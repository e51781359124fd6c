//! Alternative names of links (`RTM_NEWLINKPROP`, Linux 5.5).

use model::KernelError;
use netlink::{Netlink, flags};
use nix::libc::IFLA_IFNAME;

use super::message::header;
use crate::sockets::refused;

const RTM_NEWLINKPROP: u16 = 108;
/// With `NLA_F_NESTED`, which the kernel requires here.
const IFLA_PROP_LIST: u16 = 52 | 0x8000;
const IFLA_ALT_IFNAME: u16 = 53;

/// Gives a link in the network namespace of this thread another name. Programs find the link by both names. Firewall
/// rules compare only the first one.
///
/// # Errors
/// If there is no such link, or another one has the name.
pub fn add_alternative_name(link: &str, name: &str) -> Result<(), KernelError> {
    let what = || format!("give {link} the name {name}");
    let mut socket = Netlink::open(netlink::ROUTE).map_err(|error| KernelError::io(what(), &error))?;
    let mut batch = socket.batch();
    batch.message(RTM_NEWLINKPROP, flags::ACK | flags::CREATE | flags::EXCL, &header(0, 0, 0, 0));
    batch.text(IFLA_IFNAME, link);
    batch.nest(IFLA_PROP_LIST, |names| names.text(IFLA_ALT_IFNAME, name));
    let answers = socket.exchange(&batch, |_| {}).map_err(|error| KernelError::io(what(), &error))?;
    answers.into_iter().collect::<Result<_, _>>().map_err(|refusal| refused(what(), refusal))
}
