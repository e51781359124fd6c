//! Registers a container's names with the host's DNS server and checks them, for the plugin `dnsname`.

use cni_protocol::{Code, Error};
use model::DnsEntry;

use crate::session::Session;

pub(super) fn add(session: &mut Session<'_>, entry: &DnsEntry) -> Result<(), Error> {
    // Send the session's queued netlink changes to the kernel first. If one fails, no name is registered.
    session.flush()?;
    Ok(session.kernel.dns_server()?.add(entry)?)
}

pub(super) fn check(session: &mut Session<'_>, entry: &DnsEntry) -> Result<(), Error> {
    let difference = session.kernel.dns_server()?.compare(entry)?;
    difference.map_or(Ok(()), |difference| Err(Error::new(Code::DRIFT, difference)))
}
