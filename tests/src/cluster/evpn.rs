//! BGP EVPN on the hosts of a cluster, by FRR with the files of `conf-examples/overlay-evpn`.

use std::collections::BTreeMap;

use serde_json::Value;

use super::daemon::Daemon;
use super::{Cluster, Family, Node};
use crate::eventually;

/// The hosts that are route reflectors. Their addresses are in the example files.
const REFLECTORS: [usize; 2] = [1, 2];

const HOST_CONF: &str = include_str!("../../../conf-examples/overlay-evpn/host/frr.conf");
const REFLECTOR_CONF: &str = include_str!("../../../conf-examples/overlay-evpn/reflector/frr.conf");

/// A script that runs FRR's daemons until its standard input is closed.
const START: &str = "
install -d -o frr -g frr /run/frr
/usr/lib/frr/zebra -P 0 -s 90000000 --log file:/run/frr/zebra.log &
# If bgpd does not find zebra, it tries again after 10 seconds, and forgets a part of its configuration.
until ss -Hx state listening | grep -q /run/frr/zserv.api; do sleep 0.02; done
/usr/lib/frr/bfdd -P 0 --log file:/run/frr/bfdd.log &
/usr/lib/frr/bgpd -P 0 --log file:/run/frr/bgpd.log &
read -r _
";

/// FRR on all hosts of a cluster. The first two hosts are also route reflectors.
///
/// The cluster needs [`Plan::loopback`](super::Plan::loopback): the example files use these tunnel addresses. Drop this
/// value before the cluster. If the test is killed, the daemons end, too.
#[derive(Debug)]
pub struct Evpn {
    hosts: BTreeMap<usize, Daemon>,
}

impl Evpn {
    /// Starts FRR on all hosts and waits until they are connected with the reflectors.
    ///
    /// # Panics
    /// If FRR is not installed, or a host is not connected within 30 seconds.
    #[must_use]
    #[track_caller]
    pub fn start(cluster: &Cluster) -> Self {
        let mut evpn = Self { hosts: BTreeMap::new() };
        for host in cluster.hosts() {
            evpn.hosts.insert(host.number(), Daemon::start(host, START));
        }
        for host in cluster.hosts() {
            configure(host);
        }
        evpn.wait_until_connected(cluster);
        evpn
    }

    /// Starts FRR on a host again, and does not wait until it is connected.
    ///
    /// # Panics
    /// If FRR does not accept its configuration.
    #[track_caller]
    pub fn restart(&mut self, host: &Node) {
        self.kill(host);
        self.hosts.insert(host.number(), Daemon::start(host, START));
        configure(host);
    }

    /// Kills FRR on a host. What it has written to the kernel stays.
    pub fn kill(&mut self, host: &Node) {
        self.hosts.remove(&host.number());
        // Otherwise the next start would find the old sockets.
        host.run("rm -rf /run/frr");
    }

    /// Waits until every running host is connected to every running route reflector.
    ///
    /// # Panics
    /// If a BGP session is still down after 30 seconds.
    #[track_caller]
    pub fn wait_until_connected(&self, cluster: &Cluster) {
        let running = |number: &usize| cluster.hosts().any(|host| host.number() == *number);
        for host in cluster.hosts() {
            let wanted: Vec<String> = REFLECTORS
                .into_iter()
                .filter(|number| *number != host.number() && running(number))
                .map(|number| cluster.host(number).vtep(Family::V4).to_string())
                .collect();
            eventually(&format!("{} is connected with the reflectors", host.label()), || {
                let peers = &show(host, "show bgp l2vpn evpn summary json")["peers"];
                let is_connected = |peer: &String| peers[peer]["state"] == "Established";
                if wanted.iter().all(is_connected) { Ok(()) } else { Err(peers.to_string()) }
            });
        }
    }
}

/// Gives FRR its configuration as soon as both daemons listen.
#[track_caller]
fn configure(host: &Node) {
    eventually(&format!("FRR runs on {}; install it with: apt-get install frr", host.label()), || {
        // The file of a socket exists a moment before the daemon listens.
        let sockets = host.run("ss -Hx state listening");
        let listens = |daemon: &str| sockets.contains(&format!("/run/frr/{daemon}.vty"));
        if ["zebra", "bgpd", "bfdd"].into_iter().all(listens) { Ok(()) } else { Err(sockets) }
    });
    host.write_file("/run/frr/frr.conf", conf(host));
    host.run("vtysh -f /run/frr/frr.conf");
}

/// Returns the example file with the addresses of this host.
fn conf(host: &Node) -> String {
    let own = host.vtep(Family::V4);
    match host.number() {
        1 => REFLECTOR_CONF.to_owned(),
        // The second reflector uses the first reflector's file, with their two addresses swapped.
        2 => {
            let swap = |line: &str| match line {
                _ if line.contains("router-id") => format!(" bgp router-id {own}\n"),
                _ => line.replace("neighbor 192.0.2.2", "neighbor 192.0.2.1") + "\n",
            };
            REFLECTOR_CONF.lines().map(swap).collect()
        }
        _ => HOST_CONF.replace("router-id 192.0.2.3", &format!("router-id {own}")),
    }
}

/// Returns the answer of a `show` command that prints JSON.
#[track_caller]
fn show(host: &Node, command: &str) -> Value {
    let output = host.start("vtysh", &["-c", command]).finish().expect_success();
    serde_json::from_str(&output).unwrap_or_else(|error| panic!("`{command}` prints no JSON: {error}: {output}"))
}
