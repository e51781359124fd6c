//! What is known about networks: the names of their containers, and the DNS servers for other names.

use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV6};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, SystemTime};

use dns::{Directory, NetworkFile};
use nix::net::if_::if_nametoindex;

/// The port of DNS.
const PORT: u16 = 53;
const RESOLV_CONF: &str = "/etc/resolv.conf";

/// Two changes of a directory within this time can have the same time stamp.
const TIME_STAMP: Duration = Duration::from_millis(20);

/// What changes when a file is replaced: its inode and the time of the change.
type Version = (u64, SystemTime);
/// The versions of a network's file, and of the directory with its containers on other hosts.
type Versions = (Version, Option<Version>);

/// The containers of a network by name and address.
#[derive(Debug, Default)]
pub(crate) struct Network {
    /// In lower case.
    name: String,
    /// Only names of containers are resolved.
    internal: bool,
    /// The host's addresses in the network.
    pub(crate) servers: BTreeSet<IpAddr>,
    /// The DNS servers for other names.
    forward: Vec<IpAddr>,
    names: HashMap<String, Vec<Address>>,
    /// The first name of each container.
    reverse: HashMap<IpAddr, String>,
    /// The domains of the containers' names, for example `dns.podman`.
    domains: HashSet<String>,
}

/// An address of a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Address {
    pub(crate) ip: IpAddr,
    /// Whether the container is on this host.
    pub(crate) is_local: bool,
}

impl Network {
    pub(crate) fn new(name: &str, file: &NetworkFile, internal: bool) -> Self {
        let mut network = Self {
            name: name.to_ascii_lowercase(),
            internal,
            servers: file.servers.clone(),
            forward: file.forward.clone(),
            ..Self::default()
        };
        for container in file.containers() {
            for ip in &container.addresses {
                let address = Address { ip: *ip, is_local: container.is_local };
                for name in &container.names {
                    network.names.entry(name.to_ascii_lowercase()).or_default().push(address);
                }
                network.reverse.extend(container.names.first().map(|name| (*ip, format!("{name}.{}", network.name))));
            }
            // `web.dns.podman` is in the domain `dns.podman`, because the container also has the name `web`.
            for (host, domain) in container.names.iter().filter_map(|name| name.split_once('.')) {
                if !network.domains.contains(domain) && container.names.iter().any(|name| name == host) {
                    network.domains.insert(domain.to_owned());
                }
            }
        }
        network
    }

    /// The addresses of a name. `None` if the network does not have it.
    pub(crate) fn resolve(&self, name: &str) -> Option<&[Address]> {
        let short = || name.strip_suffix(&self.name)?.strip_suffix('.');
        self.names.get(name).or_else(|| self.names.get(short()?)).map(Vec::as_slice)
    }

    /// The name of a container, with that of the network.
    pub(crate) fn name_of(&self, address: IpAddr) -> Option<&str> {
        self.reverse.get(&address).map(String::as_str)
    }

    /// Whether a name is in the domain of the network's containers. Nobody else knows it.
    pub(crate) fn has_domain_of(&self, name: &str) -> bool {
        let mut domain = name;
        while let Some((_, rest)) = domain.split_once('.') {
            domain = rest;
            if self.domains.contains(domain) {
                return true;
            }
        }
        false
    }
}

/// The networks of this host, and its DNS servers. Each file is read again when it has changed.
#[derive(Debug)]
pub(crate) struct Networks {
    directory: Directory,
    known: RefCell<HashMap<String, (Versions, Rc<Network>)>>,
    resolv_conf: RefCell<(Option<Version>, Vec<SocketAddr>)>,
}

impl Networks {
    pub(crate) fn new(directory: Directory) -> Self {
        Self { directory, known: RefCell::default(), resolv_conf: RefCell::default() }
    }

    /// The network with this file name. `None` if it has no containers on this host.
    pub(crate) fn get(&self, name: &str) -> Option<Rc<Network>> {
        let paths = self.directory.network_paths(name);
        let found = paths.iter().zip([false, true]).find_map(|(path, internal)| Some((path, version(path)?, internal)));
        let Some((path, file, internal)) = found else {
            self.known.borrow_mut().remove(name);
            return None;
        };
        let remote = version(&self.directory.hosts_of(name));
        let mut known = self.known.borrow_mut();
        if let Some((_, network)) = known.get(name).filter(|(known, _)| *known == (file, remote)) {
            return Some(Rc::clone(network));
        }
        // If the directory has just changed, the next change may not be visible, so it is read again for the next
        // question.
        let is_settled = remote.is_none_or(|(_, time)| time.elapsed().is_ok_and(|age| age > TIME_STAMP));
        let text = fs::read_to_string(path).ok()? + &self.directory.remote_lines(name);
        let network = Rc::new(Network::new(name, &NetworkFile::parse(&text), internal));
        if is_settled {
            known.insert(name.to_owned(), ((file, remote), Rc::clone(&network)));
        }
        Some(network)
    }

    /// The networks with these file names.
    pub(crate) fn get_all(&self, names: &[String]) -> Vec<Rc<Network>> {
        names.iter().filter_map(|name| self.get(name)).collect()
    }

    /// The DNS servers for other names than those of containers: those of the first network that has some, or those of
    /// the host. None if all networks are internal.
    pub(crate) fn servers(&self, networks: &[Rc<Network>]) -> Vec<SocketAddr> {
        let mut outside = networks.iter().filter(|network| !network.internal).peekable();
        if outside.peek().is_none() {
            return Vec::new();
        }
        match outside.find(|network| !network.forward.is_empty()) {
            Some(network) => network.forward.iter().map(|ip| SocketAddr::new(*ip, PORT)).collect(),
            None => self.host_servers(),
        }
    }

    fn host_servers(&self) -> Vec<SocketAddr> {
        let current = version(Path::new(RESOLV_CONF));
        let mut known = self.resolv_conf.borrow_mut();
        if known.0 != current || known.1.is_empty() {
            let text = fs::read(RESOLV_CONF).unwrap_or_default();
            *known = (current, parse_resolv_conf(&String::from_utf8_lossy(&text)));
        }
        known.1.clone()
    }
}

fn version(path: &Path) -> Option<Version> {
    let data = fs::metadata(path).ok()?;
    Some((data.ino(), data.modified().ok()?))
}

/// The servers in `/etc/resolv.conf`. Without any, the host itself is asked, see resolv.conf(5).
fn parse_resolv_conf(text: &str) -> Vec<SocketAddr> {
    let servers = text.lines().filter_map(|line| {
        let mut words = line.split_whitespace();
        (words.next() == Some("nameserver")).then_some(words.next()).flatten().and_then(parse_server)
    });
    let servers: Vec<SocketAddr> = servers.collect();
    if servers.is_empty() { vec![(Ipv4Addr::LOCALHOST, PORT).into()] } else { servers }
}

/// An address like `192.0.2.53`, or `fe80::1%eth0` with the interface by which it is reached.
fn parse_server(text: &str) -> Option<SocketAddr> {
    let Some((address, interface)) = text.split_once('%') else {
        return Some(SocketAddr::new(text.parse().ok()?, PORT));
    };
    let scope = interface.parse().ok().or_else(|| if_nametoindex(interface).ok())?;
    Some(SocketAddrV6::new(address.parse().ok()?, PORT, 0, scope).into())
}

#[cfg(test)]
mod tests {
    use cnm_tests::Host;
    use dns::RemoteEntry;

    use super::*;

    const FILE: &str = "10.1.0.1,fd00::1\n\
        c0ffee 10.1.0.2 fd00::2 web,Db,c0ffee,web.dns.podman,db.dns.podman,c0ffee.dns.podman,a9bcd915bbe82469\n\
        beef 10.1.0.3  web,beef,beef.dns.podman,f55741b053c40991\n\
        @192.0.2.2/cafe 10.1.2.2  web,cafe\n";

    #[test]
    fn names_are_found_with_and_without_domain_and_network() {
        let network = Network::new("Shop", &NetworkFile::parse(FILE), false);
        for name in ["db", "db.dns.podman", "db.shop", "c0ffee"] {
            assert_eq!(network.resolve(name).map(<[_]>::len), Some(2), "{name}");
        }
        assert_eq!(network.resolve("web").map(<[_]>::len), Some(4));
        for name in ["a9bcd915bbe82469", "shop", "dbshop", "db.other", ""] {
            assert_eq!(network.resolve(name), None, "{name}");
        }
        assert_eq!(network.name_of("10.1.0.2".parse().unwrap()), Some("web.shop"));
        assert_eq!(network.name_of("10.1.0.9".parse().unwrap()), None);
        for (name, expected) in
            [("x.dns.podman", true), ("a.x.dns.podman", true), ("dns.podman", false), ("x.podman", false)]
        {
            assert_eq!(network.has_domain_of(name), expected, "{name}");
        }
    }

    #[test]
    fn names_of_other_hosts_are_right_after_each_of_many_changes() {
        Host::new().enter(|| {
            let directory = Directory::unlocked();
            fs::create_dir_all(directory.networks()).unwrap();
            fs::write(&directory.network_paths("web")[0], "10.1.0.1\n").unwrap();
            let networks = Networks::new(Directory::unlocked());
            for number in 2..100 {
                let ip = IpAddr::from([10, 1, 2, number]);
                let host = [192, 0, 2, 2].into();
                let entry = RemoteEntry { host, id: "one".into(), addresses: vec![ip], names: vec!["db".into()] };
                directory.set_remote("web", &[entry], |_| false).unwrap();
                assert_eq!(networks.get("web").unwrap().resolve("db"), Some(&[Address { ip, is_local: false }][..]));
            }
        });
    }

    #[test]
    fn resolv_conf_is_read_as_people_write_it() {
        let servers = |text: &str| parse_resolv_conf(text).iter().map(ToString::to_string).collect::<Vec<_>>();
        assert_eq!(
            servers("# nameserver 1.1.1.1\r\n\tnameserver\t192.0.2.53 # office\r\nnameserver fd00::53\nnameserver x\n"),
            ["192.0.2.53:53", "[fd00::53]:53"]
        );
        assert_eq!(servers("nameserver fe80::1%lo"), ["[fe80::1%1]:53"]);
        assert_eq!(servers("search example\n"), ["127.0.0.1:53"]);
    }
}
