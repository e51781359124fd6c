//! The CPU cost of traffic on one host, compared with the reference plugins and netavark, and with BIG TCP.

pub mod allow_lists;
pub mod flowtables;
pub mod listed_names;
pub mod many_networks;
pub mod rule_costs;
pub mod two_hosts;

use std::net::{Ipv4Addr, SocketAddrV4};
use std::path;

use anyhow::{Result, ensure};
use netlink_sys::Socket;
use nix::libc::NETLINK_ROUTE;
use nix::libc::{NLM_F_ACK, NLM_F_REQUEST, RTM_SETLINK};
use nix::net::if_::if_nametoindex;
use serde_json::json;

use crate::candidate::{Candidate, NumberedSandbox, Verb};
use crate::cases::Paths;
use crate::host::Host;
use crate::network::{Chain, Implementation, Network};
use crate::process::Outcome;
use crate::traffic::{self, Path, Rates, heading, row};

/// The name of this benchmark case in the report.
const CASE: &str = "packets on one host";
/// The port that the first container of [`Chain::Podman`] publishes. Each further container publishes the next port.
const FIRST_PORT: u16 = 20_000;
/// The GSO and GRO size of a network card with BIG TCP.
const BIG: u32 = 196_608;
/// The number of containers on a usual host, and on a busy one.
const USUAL: usize = 20;
const BUSY: usize = 100;
/// How often each set-up of a usual host is created. Equal hosts differ by up to 2 %, because of where their objects
/// are in memory.
const COPIES: usize = 5;

/// A host with containers, and another machine. The traffic uses the two containers in the middle of the list.
pub(crate) struct Site {
    pub(crate) host: Host,
    pub(crate) outside: Host,
    /// The endpoints to disconnect at the end, in order to stop the resolver.
    with_resolver: Vec<(Candidate, NumberedSandbox)>,
}

/// One of the methods of [`Site`] that return a path.
pub(crate) type SelectPath = fn(&Site) -> Result<Path>;

const PATHS: [(&str, SelectPath); 3] = [
    ("container to container", Site::neighbours),
    ("masquerading", Site::masqueraded),
    ("published port", Site::published),
];

/// Compares all set-ups, and returns a table. `netavark` is a shell command.
///
/// # Errors
/// If a set-up fails.
pub fn run(paths: &Paths, netavark: &str) -> Result<String> {
    let Paths { ours, reference, .. } = paths;
    let usual = compare_usual_hosts(ours, reference, netavark)?;
    let busy = compare_busy_hosts(ours, reference)?;
    Ok([usual, busy, compare_big_tcp(ours)?].concat())
}

fn compare_usual_hosts(ours: &path::Path, reference: &path::Path, netavark: &str) -> Result<String> {
    let mut sites = Vec::new();
    for _ in 0..COPIES {
        sites.push([
            Site::new(USUAL)?.with_cnm(ours, Chain::Podman)?,
            Site::new(USUAL)?.with_cnm(ours, Chain::Podman)?,
            Site::new(USUAL)?.with_cnm(ours, Chain::Names)?,
            Site::new(USUAL)?.with_plugins(Implementation::Reference, reference, Chain::Podman)?,
            Site::new(USUAL)?.with_netavark(netavark)?,
        ]);
    }

    let mut table = heading(&format!("{CASE}, {USUAL} containers"));
    for (name, select_path) in PATHS {
        // The network with DNS has no published ports, so let its hosts repeat another path there.
        let has_dns_row = name == PATHS[0].0;
        let mut paths = Vec::new();
        for [ours, again, names, reference, netavark] in &sites {
            paths.extend([select_path(ours)?, select_path(again)?, names.neighbours()?]);
            paths.extend([select_path(reference)?, select_path(netavark)?]);
        }
        let [ours, again, names, reference, netavark] = medians_of_copies(&traffic::measure(paths)?);

        table += &row(&format!("{name}, two equal set-ups"), ours, again);
        table += &row(&format!("{name}, against the reference plugins"), ours, reference);
        table += &row(&format!("{name}, against netavark"), ours, netavark);
        if has_dns_row {
            table += &row(&format!("{name} with DNS, against netavark"), names, netavark);
        }
    }
    Ok(table)
}

/// Returns the median rates of each of `N` set-ups. `rates` has the set-ups of one copy after the other.
pub(crate) fn medians_of_copies<const N: usize>(rates: &[Rates]) -> [Rates; N] {
    let median = |set_up: usize, kind: usize| {
        let mut of_copies = Vec::from_iter(rates.iter().skip(set_up).step_by(N).map(|rates| rates[kind]));
        of_copies.sort_by(f64::total_cmp);
        of_copies[of_copies.len() / 2]
    };
    std::array::from_fn(|set_up| std::array::from_fn(|kind| median(set_up, kind)))
}

fn compare_busy_hosts(ours: &path::Path, reference: &path::Path) -> Result<String> {
    let ours = Site::new(BUSY)?.with_cnm(ours, Chain::Podman)?;
    let reference = Site::new(BUSY)?.with_plugins(Implementation::Reference, reference, Chain::Podman)?;

    let mut table = heading(&format!("{CASE}, {BUSY} containers"));
    for (name, select_path) in PATHS {
        let rates = traffic::measure(vec![select_path(&ours)?, select_path(&reference)?])?;
        table += &row(&format!("{name}, against the reference plugins"), rates[0], rates[1]);
    }
    Ok(table)
}

fn compare_big_tcp(ours: &path::Path) -> Result<String> {
    let big = Site::new(2)?.with_big_tcp()?.with_cnm(ours, Chain::Podman)?;
    let plain = Site::new(2)?.with_cnm(ours, Chain::Podman)?;
    let rates = traffic::measure(vec![big.published()?, plain.published()?])?;
    let comparison = row("published port with BIG TCP, against one without", rates[0], rates[1]);
    Ok(heading(&format!("{CASE}, 2 containers")) + &comparison)
}

impl Site {
    pub(crate) fn new(containers: usize) -> Result<Self> {
        let (host, outside) = (Host::new(containers)?, Host::new(0)?);
        host.connect(&outside)?;
        host.script("file=/proc/sys/net/bridge/bridge-nf-call-iptables; test ! -e $file || echo 0 >$file", "")?;
        Ok(Self { host, outside, with_resolver: Vec::new() })
    }

    /// Connects the containers with cnm's plugins in `directory`.
    pub(crate) fn with_cnm(self, directory: &path::Path, chain: Chain) -> Result<Self> {
        self.with_plugins(Implementation::Ours, directory, chain)
    }

    pub(crate) fn with_plugins(self, implementation: Implementation, path: &path::Path, chain: Chain) -> Result<Self> {
        let candidate =
            Candidate { implementation, path: path.to_owned(), network: Network { chain, ..Network::plain() } };
        self.with_candidate(&candidate)
    }

    pub(crate) fn with_candidate(mut self, candidate: &Candidate) -> Result<Self> {
        for (number, sandbox) in self.host.sandboxes().iter().enumerate() {
            let endpoint = NumberedSandbox { number, sandbox: sandbox.clone() };
            let add = candidate.operation(Verb::Add, &endpoint, None);
            self.host.run(move || add.run())??;
            if candidate.network.chain == Chain::Names {
                self.with_resolver.push((candidate.clone(), endpoint));
            }
        }
        Ok(self)
    }

    /// Connects the containers to a network with DNS, in which their names are `c0`, `c1` and so on.
    pub(crate) fn with_names(mut self, path: &path::Path) -> Result<Self> {
        let network = Network { chain: Chain::Names, ..Network::plain() };
        let candidate = Candidate { implementation: Implementation::Ours, path: path.to_owned(), network };
        for (number, sandbox) in self.host.sandboxes().iter().enumerate() {
            let endpoint = NumberedSandbox { number, sandbox: sandbox.clone() };
            let mut add = candidate.operation(Verb::Add, &endpoint, None);
            for (invocation, _) in &mut add.steps {
                invocation.environment.retain(|(name, _)| name != "CNI_ARGS");
                invocation.environment.push(("CNI_ARGS".into(), format!("IgnoreUnknown=1;K8S_POD_NAME=c{number}")));
            }
            self.host.run(move || add.run())??;
            self.with_resolver.push((candidate.clone(), endpoint));
        }
        Ok(self)
    }

    /// Connects the containers with netavark. aardvark-dns is left out, because it adds no rules to containers.
    fn with_netavark(self, netavark: &str) -> Result<Self> {
        for number in 0..self.host.sandboxes().len() {
            self.call_netavark(netavark, Verb::Add, 0, number)?;
        }
        Ok(self)
    }

    /// Connects the container `number` to the subnet `10.88.<network>.0/24`, or disconnects it.
    fn call_netavark(&self, netavark: &str, verb: Verb, network: usize, number: usize) -> Result<Outcome> {
        let name = format!("net{network}");
        let host_port = usize::from(FIRST_PORT) + number;
        let port = json!({"host_ip": "", "container_port": 80, "host_port": host_port, "range": 1, "protocol": "tcp"});
        let description = json!({
            "name": name, "id": format!("{network:04x}").repeat(16), "driver": "bridge",
            "network_interface": format!("podman{network}"),
            "subnets": [{"subnet": format!("10.88.{network}.0/24"), "gateway": format!("10.88.{network}.1")}],
            "ipv6_enabled": false, "internal": false, "dns_enabled": false,
        });
        let request = json!({
            "container_id": format!("{number:064x}"), "container_name": format!("c{number}"), "port_mappings": [port],
            "networks": {&name: {"interface_name": "eth0", "static_ips": [format!("10.88.{network}.{}", number + 2)]}},
            "network_info": {&name: description},
        });
        let command = if verb == Verb::Add { "setup" } else { "teardown" };
        let sandbox = self.host.sandboxes()[number].display();
        self.host.command("mkdir -p /run/netavark")?;
        self.host.script(&format!("{netavark} --config /run/netavark {command} {sandbox}"), &request.to_string())
    }

    fn with_big_tcp(self) -> Result<Self> {
        self.host.run(raise_offload_sizes)??;
        self.outside.run(raise_offload_sizes)??;
        Ok(self)
    }

    /// Returns the number of the first of the two containers that the traffic uses.
    fn middle(&self) -> usize {
        self.host.sandboxes().len() / 2 - 1
    }

    fn neighbours(&self) -> Result<Path> {
        let server = self.middle() + 1;
        // The first container has the address 10.88.0.2.
        let address = SocketAddrV4::new(Ipv4Addr::new(10, 88, 0, u8::try_from(server + 2)?), 80);
        let client = self.host.netns(Some(self.middle()))?;
        Ok(Path { client, server: self.host.netns(Some(server))?, address, port: 80 })
    }

    pub(crate) fn masqueraded(&self) -> Result<Path> {
        let address = SocketAddrV4::new(Ipv4Addr::new(192, 0, 2, 2), 80);
        Ok(Path { client: self.host.netns(Some(self.middle()))?, server: self.outside.netns(None)?, address, port: 80 })
    }

    pub(crate) fn published(&self) -> Result<Path> {
        let address = SocketAddrV4::new(Ipv4Addr::new(192, 0, 2, 1), FIRST_PORT + u16::try_from(self.middle())?);
        Ok(Path { client: self.outside.netns(None)?, server: self.host.netns(Some(self.middle()))?, address, port: 80 })
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        for (candidate, endpoint) in &self.with_resolver {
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
