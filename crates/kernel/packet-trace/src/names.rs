//! Resolves a name as a container would: with its own `hosts` and `resolv.conf`, from its own network namespace.
//!
//! `cnm trace` uses this when its destination is a name instead of an address.

use std::fs::{self, File};
use std::io::{self, Read};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use cni_protocol::Error;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat2};
use resolver_client::ResolvConf;
use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE};

use crate::namespace::{Container, Namespace};
use crate::probe::random;
use crate::report::{Cause, CauseKind};

const DNS_PORT: u16 = 53;
const TIMEOUT: Duration = Duration::from_secs(2);
/// Only this many `nameserver` lines of `resolv.conf` are used. glibc and musl have the same limit.
const MAX_SERVERS: usize = 3;
/// Only this many search domains of `resolv.conf` are used. Kubernetes has the same limit.
const MAX_DOMAINS: usize = 32;
/// The maximum number of bytes that are read from `hosts` or `resolv.conf`.
const MAX_FILE_SIZE: u64 = 64 << 20;

/// The result of [`resolve`].
#[derive(Debug)]
pub enum Resolution {
    /// The name has addresses.
    Found {
        /// The addresses of both families.
        addresses: Vec<IpAddr>,
        /// The file or the DNS server that knows the name.
        source: String,
    },
    /// The name cannot be resolved.
    Failed(Cause),
}

/// Resolves a name for a container, or for the host if `client` is `None`.
pub fn resolve(client: Option<&Container>, name: &str) -> Result<Resolution, Error> {
    let namespace = client.map_or_else(Namespace::host, Namespace::of)?;
    let addresses = find_in_hosts(&read_etc(client, "hosts").unwrap_or_default(), name);
    if !addresses.is_empty() {
        return Ok(Resolution::Found { addresses, source: "/etc/hosts".into() });
    }

    let Some(text) = read_etc(client, "resolv.conf") else {
        let text = format!("cnm cannot read /etc/resolv.conf of {}, so it cannot resolve {name}", namespace.name);
        return Ok(Resolution::Failed(
            Cause::new(CauseKind::Unknown, text).with_advice("trace to the address instead"),
        ));
    };
    let conf = ResolvConf::parse(&text);
    let failure =
        |reason: String| Cause::new(CauseKind::Name, format!("{} cannot resolve {name}: {reason}", namespace.name));
    let mut first_failure = None;

    for server in conf.nameservers.iter().take(MAX_SERVERS).filter_map(|server| server.parse::<IpAddr>().ok()) {
        let source = format!("the DNS server {server}");
        match search(&namespace, server, &candidates(name, &conf)) {
            Ok(addresses) if addresses.is_empty() => {
                return Ok(Resolution::Failed(failure(format!("{source} does not know the name"))));
            }
            Ok(addresses) => return Ok(Resolution::Found { addresses, source }),
            Err(error) => {
                let reason =
                    if error.kind() == io::ErrorKind::WouldBlock { "timeout".into() } else { error.to_string() };
                let from = client.map_or("host", |client| &client.name);
                let socket = std::net::SocketAddr::new(server, DNS_PORT);
                let cause = failure(format!("the query to {source} fails: {reason}"))
                    .with_advice(format!("trace the path to the DNS server: cnm trace {from} {socket}/udp"));
                first_failure.get_or_insert(cause);
            }
        }
    }
    Ok(Resolution::Failed(first_failure.unwrap_or(failure("its /etc/resolv.conf has no usable nameserver".into()))))
}

/// Reads a file in the `/etc` of the container `client`, or of the host if `client` is `None`.
fn read_etc(client: Option<&Container>, file: &str) -> Option<String> {
    let path = format!("etc/{file}");
    let Some(Container { name, netns, .. }) = client else { return read_below("/", &path) };

    // If the client is a named network namespace (as from `ip netns add`), choose the file as `ip netns exec` does:
    // prefer the file in /etc/netns/NAME, and fall back to the host's file.
    if Path::new(netns) == linux::named_netns::path(name) && !name.contains('/') {
        return read_below("/", &format!("etc/netns/{name}/{file}")).or_else(|| read_below("/", &path));
    }
    // Find the processes in the container's network namespace, and read the file below `/proc/PID/root`. Try the
    // process with the lowest PID first.
    let inode = fs::metadata(netns).ok()?.ino();
    let mut processes = system::file::file_names(Path::new("/proc")).ok()?;
    processes.retain(|id| fs::metadata(format!("/proc/{id}/ns/net")).is_ok_and(|netns| netns.ino() == inode));
    processes.sort_by_key(|id| id.parse::<u32>().ok());
    processes.iter().find_map(|id| read_below(&format!("/proc/{id}/root"), &path))
}

/// Reads the regular file `path` as if `root` were the root directory. Symbolic links are resolved within `root`, too,
/// so a container cannot use a link to make cnm read a file of the host.
fn read_below(root: &str, path: &str) -> Option<String> {
    // Check the file's type through an `O_PATH` descriptor, which does not really open the file. Opening a FIFO would
    // block, and opening a device could have side effects.
    let how = OpenHow::new().flags(OFlag::O_PATH | OFlag::O_CLOEXEC).resolve(ResolveFlag::RESOLVE_IN_ROOT);
    let handle = File::from(openat2(File::open(root).ok()?, path, how).ok()?);
    if !handle.metadata().ok()?.is_file() {
        return None;
    }
    // An `O_PATH` descriptor cannot be read, so open the same file again through /proc.
    let file = File::open(format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&handle))).ok()?;
    let mut bytes = Vec::new();
    file.take(MAX_FILE_SIZE).read_to_end(&mut bytes).ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

/// Returns the addresses that `hosts`, the text of an `/etc/hosts` file, lists for `name`.
fn find_in_hosts(hosts: &str, name: &str) -> Vec<IpAddr> {
    let mut addresses = Vec::new();
    for line in hosts.lines() {
        let mut words = line.split('#').next().unwrap_or_default().split_whitespace();
        if let Some(Ok(address)) = words.next().map(str::parse)
            && words.any(|word| word.eq_ignore_ascii_case(name))
        {
            addresses.push(address);
        }
    }
    addresses
}

/// Returns the names that the C library would query, in order.
fn candidates(name: &str, conf: &ResolvConf) -> Vec<String> {
    if name.ends_with('.') {
        return vec![name.to_owned()];
    }
    let mut names = Vec::from_iter(conf.search.iter().take(MAX_DOMAINS).map(|domain| format!("{name}.{domain}")));
    let is_tried_first = name.matches('.').count() >= conf.ndots.unwrap_or(1);
    names.insert(if is_tried_first { 0 } else { names.len() }, name.to_owned());
    names
}

/// Queries `server` for each of the `names` in turn, and returns the addresses of the first name that resolves.
fn search(namespace: &Namespace, server: IpAddr, names: &[String]) -> io::Result<Vec<IpAddr>> {
    let mut result = Ok(Vec::new());
    for name in names {
        let mut addresses = Vec::new();
        for kind in [TYPE::A, TYPE::AAAA] {
            match query(namespace, server, name, kind) {
                Ok(answers) => addresses.extend(answers),
                // Two errors do not end the search:
                // - The server has responded with an error such as SERVFAIL (`ErrorKind::Other`). The name may still
                //   exist in the next search domain.
                // - The AAAA query has failed, but the A query has found addresses.
                Err(error) if error.kind() == io::ErrorKind::Other || !addresses.is_empty() => result = Err(error),
                Err(error) => return Err(error),
            }
        }
        if !addresses.is_empty() {
            return Ok(addresses);
        }
    }
    result
}

/// Sends one DNS query over UDP from `namespace`, and returns the addresses in the response. The list is empty if the
/// name does not exist.
fn query(namespace: &Namespace, server: IpAddr, name: &str, kind: TYPE) -> io::Result<Vec<IpAddr>> {
    let mut query = Packet::new_query(random() as u16);
    query.set_flags(PacketFlag::RECURSION_DESIRED);
    // `false` clears the unicast-response bit, which only mDNS uses.
    query.questions.push(Question::new(
        Name::new(name).map_err(io::Error::other)?,
        kind.into(),
        CLASS::IN.into(),
        false,
    ));

    let socket = namespace.connect_udp(server, DNS_PORT)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.send(&query.build_bytes_vec().map_err(io::Error::other)?)?;
    let mut buffer = [0; 4096];
    let length = socket.recv(&mut buffer)?;

    let response = Packet::parse(&buffer[..length]).map_err(io::Error::other)?;
    if !matches!(response.rcode(), RCODE::NoError | RCODE::NameError) {
        return Err(io::Error::other(format!("it responds with {:?}", response.rcode())));
    }
    if response.answers.is_empty() && response.has_flags(PacketFlag::TRUNCATION) {
        return Err(io::Error::other("the response is too large for UDP, and `cnm trace` does not retry over TCP"));
    }
    let addresses = response.answers.iter().filter_map(|record| match &record.rdata {
        RData::A(record) => Some(IpAddr::from(Ipv4Addr::from(record.address))),
        RData::AAAA(record) => Some(Ipv6Addr::from(record.address).into()),
        _ => None,
    });
    Ok(addresses.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ndots_decides_whether_the_search_domains_come_first() {
        let names = |name, options| candidates(name, &ResolvConf::parse(&format!("search svc\n{options}")));
        assert_eq!(names("db", ""), ["db.svc", "db"]);
        assert_eq!(names("db.shop", ""), ["db.shop", "db.shop.svc"]);
        assert_eq!(names("db.shop", "options edns0 ndots:5"), ["db.shop.svc", "db.shop"]);
        assert_eq!(names("db.", ""), ["db."]);
    }

    #[test]
    fn hosts_is_read_as_people_write_it() {
        let hosts = "#10.0.0.1 db\r\n10.0.0.2\tweb DB\r\n10.0.0.3 other # db\n";
        assert_eq!(find_in_hosts(hosts, "db"), [IpAddr::from([10, 0, 0, 2])]);
    }
}
