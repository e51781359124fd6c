//! Finds the hosts to which packets of an overlay are too large, or do not arrive at all.
//!
//! A router on the way drops or fragments large packets. Small ones still arrive, so without this check it looks like a
//! problem of the application. And heartbeats of a host may arrive although its tunnel address is wrong, or a firewall
//! drops VXLAN packets.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use model::{ENCRYPTED_UNDERLAY, Vxlan};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::cluster::Cluster;
use crate::kernel::OverlayTables;
use crate::networks::{LocalNetwork, LocalNetworks, Vni};
use crate::ping;
use crate::problem::{Problem, network_problem};

/// How often a path is measured again, because the routes can change.
const INTERVAL: Duration = Duration::from_secs(600);
/// How often a path is measured again if the packets are too large for it.
const TOO_LARGE_INTERVAL: Duration = Duration::from_secs(60);
/// How long after a measurement without an answer the next one may begin. The host may have joined a moment ago.
const FAILURE_INTERVAL: Duration = Duration::from_secs(2);

/// The path to another host in an overlay.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Path {
    vni: Vni,
    /// Tunnel address of the other host.
    vtep: IpAddr,
    /// Size of the largest packets in bytes, with all headers.
    size: usize,
    /// The other host's address in the overlay, and the index of this host's bridge. `None` if the hosts cannot ping
    /// each other there.
    gateway: Option<(IpAddr, u32)>,
}

/// What is wrong with a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    /// The host does not answer at its tunnel address.
    Unreachable,
    /// It answers there, but not in the overlay.
    VxlanIsDropped,
    /// Packets may have only this size.
    Mtu(usize),
}

/// The result of a measurement.
#[derive(Debug, Clone, Copy)]
struct Measured {
    fault: Option<Fault>,
    /// Whether the measurement before had the same result.
    is_repeated: bool,
    time: Instant,
}

/// Measures the paths to the other hosts.
#[derive(Default)]
pub(crate) struct Paths {
    /// The paths to the hosts that are alive, each with the name of its host.
    hosts: BTreeMap<Path, String>,
    measured: BTreeMap<Path, Measured>,
    running: JoinSet<(Path, Option<Fault>)>,
    /// The paths of the `running` measurements.
    started: BTreeSet<Path>,
}

impl Paths {
    /// Starts a measurement for each path that has none, or only an old one.
    pub(crate) fn update(&mut self, local: &LocalNetworks, cluster: &Cluster, kernel: &OverlayTables) {
        self.hosts.clear();
        let members = cluster.members();
        for (&vni, network) in local {
            let own_gateways: BTreeSet<IpAddr> = network.gateways().collect();
            for host in members.others().filter(|host| members.is_alive(host)) {
                let Some(record) = host.networks.get(&vni) else { continue };
                let is_merged = cluster.remote().get(&vni).is_some_and(|remote| remote.vteps.contains(&record.vtep));
                let gateway = record.gateways.first().copied().filter(|gateway| {
                    let has_family = own_gateways.iter().any(|address| address.is_ipv4() == gateway.is_ipv4());
                    is_merged && has_family && !own_gateways.contains(gateway)
                });

                let size = (network.definition.mtu + Vxlan::overhead(record.vtep)) as usize;
                let path = Path { vni, vtep: record.vtep, size, gateway: gateway.zip(kernel.bridge(vni)) };
                self.hosts.insert(path, host.record.name.clone());
            }
        }

        self.measured.retain(|path, _| self.hosts.contains_key(path));
        for &path in self.hosts.keys() {
            if !self.measured.get(&path).is_some_and(Measured::is_recent) && self.started.insert(path) {
                // Without CAP_NET_RAW, nothing can be measured.
                self.running.spawn(async move { (path, measure(path).await.unwrap_or(None)) });
            }
        }
    }

    /// Waits until a measurement ends. Returns whether any was running. Can be cancelled.
    pub(crate) async fn measured(&mut self) -> bool {
        let Some(Ok((path, fault))) = self.running.join_next().await else { return false };
        self.started.remove(&path);
        let is_repeated = self.measured.get(&path).is_some_and(|before| before.fault == fault);
        self.measured.insert(path, Measured { fault, is_repeated, time: Instant::now() });
        true
    }

    /// The hosts to which packets are too large, or do not arrive.
    pub(crate) fn problems(&self, local: &LocalNetworks) -> Vec<Problem> {
        let problems = self.measured.iter().filter_map(|(path, Measured { fault, is_repeated, .. })| {
            let fault = fault.filter(|fault| *is_repeated || matches!(fault, Fault::Mtu(_)))?;
            Some(problem(local.get(&path.vni)?, self.hosts.get(path)?, *path, fault))
        });
        problems.collect()
    }
}

impl Measured {
    fn is_recent(&self) -> bool {
        let interval = match self.fault {
            None => INTERVAL,
            Some(Fault::Mtu(_)) => TOO_LARGE_INTERVAL,
            Some(Fault::Unreachable | Fault::VxlanIsDropped) => FAILURE_INTERVAL,
        };
        self.time.elapsed() < interval
    }
}

async fn measure(Path { vtep, size, gateway, .. }: Path) -> io::Result<Option<Fault>> {
    let Some(mtu) = ping::path_mtu(vtep, size).await? else { return Ok(Some(Fault::Unreachable)) };
    if mtu < size {
        return Ok(Some(Fault::Mtu(mtu)));
    }
    let Some((address, bridge)) = gateway else { return Ok(None) };
    Ok((!ping::answers_in_overlay(address, bridge).await?).then_some(Fault::VxlanIsDropped))
}

fn problem(network: &LocalNetwork, host: &str, Path { vni, vtep, size, .. }: Path, fault: Fault) -> Problem {
    let (port, is_encrypted) = (network.definition.port, network.definition.encrypted);
    let (what, advice) = match fault {
        Fault::Unreachable => (
            format!("{host} does not answer pings at its tunnel address {vtep}, so its containers may be unreachable"),
            if is_encrypted {
                "open the UDP port of WireGuard on both hosts and between them: 4795, or the one after `port` of overlay-agent. If a \
                 firewall drops pings, accept ICMPv6 echo requests"
            } else {
                "run `cnm overlay` on that host: it may have another address, or be behind NAT. If a firewall drops pings, accept ICMP \
                 echo requests between the hosts"
            }
            .to_owned(),
        ),
        Fault::VxlanIsDropped => (
            format!("{host} answers pings at its tunnel address, but not in the network, so its containers may be unreachable"),
            if is_encrypted {
                format!("accept UDP port {port} in the firewalls of both hosts, for packets from the interface {ENCRYPTED_UNDERLAY}")
            } else {
                format!("open UDP port {port} in the firewalls of both hosts and between them")
            },
        ),
        Fault::Mtu(mtu) => (
            format!("packets to {host} may have {mtu} bytes, but those of the network have up to {size}"),
            format!(
                "increase the MTU of the interfaces and routers between the hosts to {size}, or set `mtu` to {} in the network \
                 configuration on all hosts, then recreate the containers",
                mtu.saturating_sub(Vxlan::overhead(vtep) as usize)
            ),
        ),
    };
    network_problem(vni, &network.definition.name, host, &what, advice)
}
