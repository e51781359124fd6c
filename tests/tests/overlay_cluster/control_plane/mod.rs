//! Overlays with a control plane that advertises the containers: `overlay-agent`, or BGP EVPN with the real FRR.

mod agent;
mod allow_lists;
mod chaos;
mod containers;
mod definitions;
mod disturbances;
mod frr;
mod hosts;
pub(super) mod ingress;
mod limits;
pub(crate) mod members;
mod monitoring;
mod names;
mod random;
mod released;
mod scale;
mod services;
mod soak;
mod status;
mod trace;

use std::net::IpAddr;
use std::panic::resume_unwind;
use std::thread::{self, ScopedJoinHandle};

use cnm_tests::cluster::{Agents, Cluster, Evpn, Node, Overlay, Plan};
use cnm_tests::{AddResult, Conf, Sandbox};
use serde_json::{Value, json};

/// Makes a test of each of these functions for each control plane.
macro_rules! test_with_each_control_plane {
    ($($name:ident),* $(,)?) => {
        mod overlay_agent {
            $(#[test]
            fn $name() {
                super::$name::<cnm_tests::cluster::Agents>();
            })*
        }

        mod evpn {
            $(#[test]
            fn $name() {
                super::$name::<cnm_tests::cluster::Evpn>();
            })*
        }
    };
}
use test_with_each_control_plane;

/// A daemon that advertises to all hosts where containers are.
trait ControlPlane {
    const NAME: &'static str;
    /// The network's configuration, the same on all hosts.
    const CONF: &'static str;
    /// Whether a container can move before all hosts have forgotten its old place. FRR then deletes its new neighbour
    /// entry, which `cnm repair` restores ([FRR #21472](https://github.com/FRRouting/frr/issues/21472)).
    const MOVES_AT_ONCE: bool;

    /// Starts the control plane on all hosts.
    fn start(cluster: &Cluster) -> Self;
}

impl ControlPlane for Agents {
    const NAME: &'static str = "overlay-agent";
    const CONF: &'static str = include_str!("../../../../conf-examples/overlay.conflist");
    const MOVES_AT_ONCE: bool = true;

    fn start(cluster: &Cluster) -> Self {
        Self::start(cluster)
    }
}

impl ControlPlane for Evpn {
    const NAME: &'static str = "FRR";
    const CONF: &'static str = include_str!("../../../../conf-examples/overlay-evpn/overlay.conflist");
    const MOVES_AT_ONCE: bool = false;

    fn start(cluster: &Cluster) -> Self {
        Self::start(cluster)
    }
}

/// A cluster whose hosts run a control plane and have an overlay network.
struct Fabric<P> {
    // Must be before `cluster`, because the control plane runs in the hosts' namespaces.
    plane: P,
    cluster: Cluster,
    conf: Conf,
    /// The names of the network's devices.
    network: Overlay,
}

/// A container in the overlay network.
struct Container {
    sandbox: Sandbox,
    result: AddResult,
    ip: IpAddr,
    mac: String,
}

impl<P: ControlPlane> Fabric<P> {
    #[track_caller]
    fn with_hosts(hosts: usize) -> Self {
        let cluster = Cluster::build(Plan::hosts(hosts).loopback());
        let plane = P::start(&cluster);
        let list: Value = serde_json::from_str(P::CONF).expect("an example in JSON");
        let plugin = list["plugins"][0].as_object().expect("a plugin");
        let conf = plugin.iter().fold(Conf::new("", "overlay"), |conf, (key, value)| conf.with(key, value.clone()));
        // The tunnel addresses are on `lo`.
        let conf = conf.with("underlay", "lo");
        let network = Overlay::new("overlay", 94).with("bridge", "ov94");
        Self { plane, cluster, conf, network }
    }

    #[track_caller]
    fn attach(&self, host: usize, name: &str) -> Container {
        Container::new(self.host(host).attach(&self.conf, name))
    }

    /// Attaches a container on each host, and waits until all hosts know all of them. Each host needs a second for its
    /// first container, so all do it at the same time.
    #[track_caller]
    fn attach_everywhere(&self) -> Vec<Container> {
        let hosts: Vec<usize> = self.cluster.hosts().map(Node::number).collect();
        let (cluster, conf) = (&self.cluster, &self.conf);
        let containers = thread::scope(|scope| {
            let attach = |host: &usize| {
                let host = cluster.host(*host);
                scope.spawn(move || Container::new(host.attach(conf, &format!("web{}", host.number()))))
            };
            let started: Vec<_> = hosts.iter().map(attach).collect();
            let join = |attached: ScopedJoinHandle<'_, _>| attached.join().unwrap_or_else(|panic| resume_unwind(panic));
            started.into_iter().map(join).collect()
        });
        self.assert_tables_exact(&hosts);
        containers
    }

    /// Attaches a container that had this address on another host.
    #[track_caller]
    fn attach_with_address(&self, host: usize, name: &str, address: IpAddr) -> Container {
        let conf = self.conf.clone().with("runtimeConfig", json!({ "ips": [address] }));
        let container = Container::new(self.host(host).attach(&conf, name));
        assert_eq!(container.ip, address);
        container
    }

    #[track_caller]
    fn delete(&self, host: usize, container: Container) {
        let conf = self.conf.clone().prev_result(&container.result);
        self.host(host).del(&conf, &container.sandbox).succeeds_silently();
        container.sandbox.delete();
    }

    /// Deletes a container that moves to another host. `hosts` are the hosts with other containers.
    #[track_caller]
    fn delete_to_move(&self, host: usize, container: Container, hosts: &[usize]) {
        self.delete(host, container);
        if !P::MOVES_AT_ONCE {
            self.assert_tables_exact(hosts);
        }
    }

    #[track_caller]
    fn host(&self, number: usize) -> &Node {
        self.cluster.host(number)
    }

    /// Returns the host's own address in the network.
    #[track_caller]
    fn gateway(&self, host: usize) -> IpAddr {
        self.host(host).addresses(self.network.bridge())[0].address.addr()
    }

    /// Checks that these hosts know the endpoints of each other, and no others.
    #[track_caller]
    fn assert_tables_exact(&self, hosts: &[usize]) {
        self.cluster.assert_tables_exact(&self.network, hosts);
    }
}

impl Container {
    #[track_caller]
    fn new((sandbox, result): (Sandbox, AddResult)) -> Self {
        let (ip, mac) = (result.ip(), result.mac("eth0").expect("a MAC address"));
        Self { sandbox, result, ip, mac }
    }
}
