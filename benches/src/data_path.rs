//! The CPU cost of traffic on one host, compared with the reference plugins and netavark, and with BIG TCP.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::path;

use anyhow::{Result, ensure};
use netlink_sys::Socket;
use netlink_sys::protocols::NETLINK_ROUTE;
use nix::libc::{NLM_F_ACK, NLM_F_REQUEST, RTM_SETLINK};
use nix::net::if_::if_nametoindex;
use serde_json::json;

use crate::candidate::{Candidate, NumberedSandbox, Verb};
use crate::cases::Paths;
use crate::host::Host;
use crate::network::{Chain, Implementation, Network};
use crate::traffic::{self, Path, heading, row};

/// The name of this benchmark case in the report.
pub const CASE: &str = "packets on one host";
/// The port that the first container of [`Chain::Podman`] publishes.
const PUBLISHED: u16 = 20_000;
/// The GSO and GRO size of a network card with BIG TCP.
const BIG: u32 = 196_608;

/// A host with two containers, and another machine.
pub(crate) struct Site {
    pub(crate) host: Host,
    outside: Host,
    /// The endpoints to disconnect at the end, which also stops the resolver.
    connected: Vec<(Candidate, NumberedSandbox)>,
}

/// Compares all set-ups, and returns a table. `netavark` is a shell command.
///
/// # Errors
/// If a set-up fails.
pub fn run(paths: &Paths, netavark: &str) -> Result<String> {
    let (Some(ours), Some(reference)) = (&paths.ours, &paths.reference) else { return Ok(String::new()) };
    let sites = [
        Site::new()?.with_plugins(Implementation::Ours, ours, Chain::Podman)?,
        Site::new()?.with_plugins(Implementation::Ours, ours, Chain::Podman)?,
        Site::new()?.with_plugins(Implementation::Reference, reference, Chain::Podman)?,
        Site::new()?.with_netavark(netavark)?,
        Site::new()?.with_plugins(Implementation::Ours, ours, Chain::Names)?,
        Site::new()?.with_big_tcp()?.with_plugins(Implementation::Ours, ours, Chain::Podman)?,
    ];
    let [ours, again, reference, netavark, names, big] = &sites;

    let comparisons = [
        ("two equal set-ups, published port", ours.published()?, again.published()?),
        ("container to container, against the reference plugins", ours.neighbours()?, reference.neighbours()?),
        ("container to container with DNS, against netavark", names.neighbours()?, netavark.neighbours()?),
        ("masquerading, against the reference plugins", ours.masqueraded()?, reference.masqueraded()?),
    ];
    let later = [
        ("published port, against the reference plugins", ours.published()?, reference.published()?),
        ("published port, against netavark", again.published()?, netavark.published()?),
    ];
    let last = [("published port with BIG TCP, against one without", big.published()?, ours.published()?)];

    // Each server needs port 80 for itself, so these groups cannot be measured together.
    let mut table = heading(CASE);
    for group in [Vec::from(comparisons), later.into(), last.into()] {
        let names: Vec<&str> = group.iter().map(|(name, ..)| *name).collect();
        let rates = traffic::measure(group.into_iter().flat_map(|(_, one, other)| [one, other]).collect())?;
        table.extend(names.into_iter().zip(rates.chunks(2)).map(|(name, rates)| row(name, rates[0], rates[1])));
    }
    Ok(table)
}

impl Site {
    pub(crate) fn new() -> Result<Self> {
        let (host, outside) = (Host::new(2)?, Host::new(0)?);
        host.connect(&outside)?;
        host.script("file=/proc/sys/net/bridge/bridge-nf-call-iptables; test ! -e $file || echo 0 >$file", "")?;
        Ok(Self { host, outside, connected: Vec::new() })
    }

    pub(crate) fn with_plugins(
        mut self,
        implementation: Implementation,
        path: &path::Path,
        chain: Chain,
    ) -> Result<Self> {
        let candidate =
            Candidate { implementation, path: path.to_owned(), network: Network { chain, ..Network::plain() } };
        for (number, sandbox) in self.host.sandboxes().iter().enumerate() {
            let endpoint = NumberedSandbox { number, sandbox: sandbox.clone() };
            let add = candidate.operation(Verb::Add, &endpoint, None);
            self.host.run(move || add.run())??;
            self.connected.push((candidate.clone(), endpoint));
        }
        Ok(self)
    }

    /// Connects the containers with netavark. aardvark-dns is left out, because it adds no rules to containers.
    fn with_netavark(self, netavark: &str) -> Result<Self> {
        for (number, sandbox) in (0..).zip(self.host.sandboxes()) {
            let port = json!({"host_ip": "", "container_port": 80, "host_port": PUBLISHED + number, "range": 1, "protocol": "tcp"});
            let network = json!({
                "name": "net", "id": "ab".repeat(32), "driver": "bridge", "network_interface": "podman1",
                "subnets": [{"subnet": "10.88.0.0/16", "gateway": "10.88.0.1"}],
                "ipv6_enabled": false, "internal": false, "dns_enabled": false,
            });
            let request = json!({
                "container_id": format!("{number:064x}"), "container_name": format!("c{number}"), "port_mappings": [port],
                "networks": {"net": {"interface_name": "eth0", "static_ips": [format!("10.88.0.{}", number + 2)]}},
                "network_info": {"net": network},
            });
            let script =
                format!("mkdir -p /run/netavark; {netavark} --config /run/netavark setup {}", sandbox.display());
            self.host.script(&script, &request.to_string())?;
        }
        Ok(self)
    }

    fn with_big_tcp(self) -> Result<Self> {
        self.host.run(raise_offload_sizes)??;
        self.outside.run(raise_offload_sizes)??;
        Ok(self)
    }

    fn neighbours(&self) -> Result<Path> {
        let port = 80;
        let address = SocketAddrV4::new(Ipv4Addr::new(10, 88, 0, 3), port);
        Ok(Path { client: self.host.netns(Some(0))?, server: self.host.netns(Some(1))?, address, port })
    }

    fn masqueraded(&self) -> Result<Path> {
        let address = SocketAddrV4::new(Ipv4Addr::new(192, 0, 2, 2), 80);
        Ok(Path { client: self.host.netns(Some(0))?, server: self.outside.netns(None)?, address, port: 80 })
    }

    pub(crate) fn published(&self) -> Result<Path> {
        let address = SocketAddrV4::new(Ipv4Addr::new(192, 0, 2, 1), PUBLISHED);
        Ok(Path { client: self.outside.netns(None)?, server: self.host.netns(Some(0))?, address, port: 80 })
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        for (candidate, endpoint) in &self.connected {
            let del = candidate.operation(Verb::Del, endpoint, None);
            // Ignore errors: everything else ends with the namespaces.
            let _ = self.host.run(move || del.run());
        }
    }
}

/// Gives `eth0` the sizes of BIG TCP for IPv4 (Linux 6.3). `ip` of Debian 12 cannot set them.
fn raise_offload_sizes() -> Result<()> {
    /// `IFLA_GSO_IPV4_MAX_SIZE` and `IFLA_GRO_IPV4_MAX_SIZE`.
    const ATTRIBUTES: [u16; 2] = [63, 64];
    let mut message = 48u32.to_ne_bytes().to_vec();
    message.extend([RTM_SETLINK, (NLM_F_REQUEST | NLM_F_ACK) as u16].map(u16::to_ne_bytes).concat());
    message.extend([0, 0, 0, if_nametoindex("eth0")?, 0, 0].map(u32::to_ne_bytes).concat());
    for kind in ATTRIBUTES {
        message.extend([8, kind].map(u16::to_ne_bytes).concat());
        message.extend(BIG.to_ne_bytes());
    }

    let socket = Socket::new(NETLINK_ROUTE)?;
    socket.send(&message, 0)?;
    ensure!(socket.recv_from_full()?.0.get(16..20) == Some(&[0; 4]), "the kernel refuses BIG TCP");
    Ok(())
}
