//! Leaves the addresses at which this host's own servers listen out of a new ingress port.
//!
//! A server that starts after the port does not get its address, because any user could otherwise take a port's
//! connections by binding it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::time::Duration;

use model::{KernelError, Protocol};
use netfilter::IngressPorts;
use system::file::{self, Access, Durability};
use system::log;
use tokio::time::Instant;

use crate::problem::Problem;

/// How long an address stays with a server that has ended. It covers a restart of the server, and a boot.
const RESERVATION_TIME: Duration = Duration::from_secs(300);

/// How often the agent looks for servers, unless a port is new.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

type Port = (Protocol, u16);

/// The port and the address of a listening socket.
type Server = (Port, IpAddr);

/// This host's servers at ingress ports.
pub(super) struct Servers {
    /// The file that has the keys of `reserved`.
    path: PathBuf,
    /// The servers that keep their address, each with the time at which it was last seen.
    reserved: BTreeMap<Server, Instant>,
    /// The servers that get no connections, because they have started after the port.
    hidden: BTreeSet<Server>,
    /// The ports that are not new, each with the time at which it last had a container. A port stays here while its
    /// containers restart, so that no server can take it then.
    published: BTreeMap<Port, Instant>,
    /// The ports that have a container.
    active: BTreeSet<Port>,
    last_check: Option<Instant>,
}

impl Servers {
    /// Reads the saved servers. `published` are the ingress ports that the firewall has already.
    pub(super) fn open(path: PathBuf, published: Vec<Port>) -> Self {
        // Without the file, only a server that is not running yet loses its address.
        let saved: Vec<Server> =
            fs::read(&path).ok().and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default();
        let reserved = saved.into_iter().map(|server| (server, Instant::now())).collect();
        let published = published.into_iter().map(|port| (port, Instant::now())).collect();
        Self { path, reserved, hidden: BTreeSet::new(), published, active: BTreeSet::new(), last_check: None }
    }

    /// Sets the addresses that `ports` leave to this host's servers. `held` are the ports that local containers
    /// publish: a socket at such a port is the engine's reservation.
    pub(super) fn exempt(&mut self, ports: &mut IngressPorts, held: &BTreeSet<Port>) -> Result<(), KernelError> {
        let before = Vec::from_iter(self.reserved.keys().copied());
        let active = ports.iter().filter(|(_, port)| !port.targets.is_empty()).map(|(port, _)| *port);
        let active = BTreeSet::from_iter(active);

        self.published.retain(|port, seen| self.active.contains(port) || seen.elapsed() < RESERVATION_TIME);
        let is_due = self.last_check.is_none_or(|time| time.elapsed() >= CHECK_INTERVAL);
        if is_due || !active.is_subset(&self.active) {
            self.check(&active)?;
        }
        self.published.extend(active.union(&self.active).map(|port| (*port, Instant::now())));
        self.active = active;
        self.reserved.retain(|(port, _), seen| !held.contains(port) && seen.elapsed() < RESERVATION_TIME);
        self.hidden.retain(|(port, _)| !held.contains(port));

        for (port, address) in self.reserved.keys() {
            if let Some(port) = ports.get_mut(port) {
                port.exempt.insert(*address);
            }
        }
        if !self.reserved.keys().eq(&before) {
            self.save();
        }
        Ok(())
    }

    /// Looks for the servers at the `active` ports, and at the reserved ones.
    fn check(&mut self, active: &BTreeSet<Port>) -> Result<(), KernelError> {
        self.hidden.clear();
        for protocol in [Protocol::Tcp, Protocol::Udp] {
            if !active.iter().chain(self.reserved.keys().map(|(port, _)| port)).any(|port| port.0 == protocol) {
                continue;
            }

            for address in linux::list_listeners(protocol)? {
                let port = (protocol, address.port());
                let server = (port, address.ip());
                // No port is published at the other loopback addresses.
                let clashes =
                    active.contains(&port) && (!address.ip().is_loopback() || address.ip() == Ipv4Addr::LOCALHOST);
                if self.reserved.contains_key(&server) || (clashes && !self.published.contains_key(&port)) {
                    self.reserved.insert(server, Instant::now());
                } else if clashes {
                    self.hidden.insert(server);
                }
            }
        }
        self.last_check = Some(Instant::now());
        Ok(())
    }

    fn save(&self) {
        let json = serde_json::json!(Vec::from_iter(self.reserved.keys())).to_string();
        let temporary = self.path.with_extension("new");
        if let Err(error) = file::replace(&self.path, &temporary, json.as_bytes(), Access::Public, Durability::Synced) {
            log::warn(format!("cannot write {}: {error}", self.path.display()));
        }
    }

    /// Returns a problem for each server that clashes with an ingress port.
    pub(super) fn problems(&self) -> Vec<Problem> {
        let describe = |((protocol, port), address): &Server| {
            format!("a server of this host listens at {address} on the ingress port {port}/{protocol}")
        };
        let advice = |((_, port), _): &Server| {
            format!("publish another port, or move the server; `ss -lnp 'sport = :{port}'` shows it")
        };

        let mut problems = Vec::new();
        for server in self.reserved.keys().filter(|(port, _)| self.active.contains(port)) {
            let msg = format!("{}, so connections to that address do not reach the containers", describe(server));
            let details =
                format!("{}. The port gets the address five minutes after the server has ended", advice(server));
            problems.push(Problem::warning(msg, details));
        }
        for server in &self.hidden {
            let msg = format!("{}, and gets no connections, because the port was published first", describe(server));
            problems.push(Problem::warning(msg, advice(server)));
        }
        problems
    }
}
