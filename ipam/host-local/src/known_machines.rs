//! Finds out whether the host knows an address of its LAN as another machine's.
//!
//! ADD does not choose such an address. A container that requests it, or has had it before, still gets it: that
//! container may be the machine, for example the host's DNS server.

use std::net::IpAddr;
use std::path::Path;

use cni_protocol::Error;
use linux::Linux;
use model::{Kernel, LinkName, Netns};
use resolver_client::ResolvConf;
use system::file::is_failed_read;

const HOSTS_FILE: &str = "/etc/hosts";

/// What the host knows about the machine with an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KnownMachine {
    /// The address is a DNS server's, is in `/etc/hosts`, or is a neighbour's.
    Other,
    /// The address is a neighbour's on a bridge, macvlan or ipvlan, through which the host may also reach its
    /// containers. Such an entry outlives its container.
    OtherOrEndedContainer,
}

/// A function like [`find`].
pub(crate) type FindKnownMachine = fn(IpAddr) -> Result<Option<KnownMachine>, Error>;

/// Returns what the host knows about the machine with `address`, or `None` if it knows no such machine.
pub(crate) fn find(address: IpAddr) -> Result<Option<KnownMachine>, Error> {
    if is_dns_server(address)? || is_in_hosts_file(address)? {
        return Ok(Some(KnownMachine::Other));
    }

    let mut host = Linux::open(None)?;
    let route = match host.route_to(Netns::Host, address) {
        // The lookup fails for a route like `blackhole`.
        Err(error) if !error.is_temporary() => None,
        route => route?,
    };
    let Some(route) = route else { return Ok(None) };
    if !host.has_neighbour(route.link, address)? {
        return Ok(None);
    }

    let link = host.link(Netns::Host, &LinkName::Index(route.link))?;
    let reaches_containers = link.is_some_and(|link| matches!(link.kind.name(), "macvlan" | "ipvlan" | "bridge"));
    Ok(Some(if reaches_containers { KnownMachine::OtherOrEndedContainer } else { KnownMachine::Other }))
}

fn is_dns_server(address: IpAddr) -> Result<bool, Error> {
    for path in ResolvConf::PATHS_WITH_UPSTREAM {
        if ResolvConf::parse(&read(path)?).nameservers.iter().any(|server| server.parse() == Ok(address)) {
            return Ok(true);
        }
    }
    Ok(false)
}

fn is_in_hosts_file(address: IpAddr) -> Result<bool, Error> {
    let hosts = read(HOSTS_FILE)?;
    Ok(hosts.lines().filter_map(|line| line.split_whitespace().next()).any(|word| word.parse() == Ok(address)))
}

/// Reads a file of the host. A missing file counts as empty.
fn read(path: &str) -> Result<String, Error> {
    match std::fs::read(path) {
        Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
        Err(error) if is_failed_read(&error) => Err(Error::io("read", Path::new(path), error)),
        Err(_) => Ok(String::new()),
    }
}
