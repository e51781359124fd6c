//! Changes a random cluster step by step, and compares real connections with the specification.
//!
//! `CNM_SEED` is the first seed, and `CNM_SEED_COUNT` the number of seeds.

use std::ops::Range;

use cnm_kubernetes::policy::Enforcer;
use cnm_tests::{Namespace, Random};
use pod_routes::Mode;

use crate::cluster::{Addresses, Cluster, Pod, node_addresses, outside_addresses, pod_addresses};
use crate::generator::{Generator, NAMESPACES, PORTS, PROTOCOLS};
use crate::probes::{Probe, assert_probes};
use crate::specification::{Connection, Party};

const PODS: usize = 5;
const STEPS: usize = 6;

#[test]
fn random_policies_allow_what_the_specification_allows() {
    for seed in seeds() {
        run_seed(seed, [Mode::Direct, Mode::Vxlan][seed as usize % 2]);
    }
}

#[test]
fn random_policies_allow_the_same_through_an_index() {
    for seed in seeds() {
        eprintln!("CNM_SEED={seed}");
        run(Generator::with_many_rules(seed), Mode::Direct);
    }
}

fn seeds() -> Range<u64> {
    let variable = |name, default: u64| std::env::var(name).map_or(default, |text| text.parse().unwrap());
    let first = variable("CNM_SEED", 1);
    first..first + variable("CNM_SEED_COUNT", 3)
}

pub(crate) fn run_seed(seed: u64, mode: Mode) {
    eprintln!("CNM_SEED={seed}");
    run(Generator::new(seed), mode);
}

fn run(mut generator: Generator, mode: Mode) {
    let mut cluster = Cluster::new(mode);
    for name in NAMESPACES {
        cluster.apply(&generator.namespace(name));
    }
    let mut pods = Vec::new();
    for index in 0..PODS {
        pods.push(start_pod(&mut cluster, &mut generator, index));
        cluster.apply(&generator.policy());
    }
    compare(&cluster, &pods, &mut generator.random);

    for _ in 0..STEPS {
        let node = generator.random.below(2);
        match generator.random.below(7) {
            0 => {
                eprintln!("restart the daemon of node{node}, which misses a change");
                cluster.nodes[node].daemon = None;
                change_object(&mut cluster, &mut pods, &mut generator);
                cluster.restart_daemon(node);
            }
            1 => {
                eprintln!("flush the ruleset of node{node}");
                cluster.nodes[node].host.run("nft flush ruleset");
                cluster.nodes[node].synchronize_routes();
                cluster.nodes[node].with_enforcer(Enforcer::maintain);
            }
            2 => {
                let index = generator.random.below(PODS);
                eprintln!("replace pod{index}");
                cluster.delete_pod(&pods[index]);
                pods[index] = start_pod(&mut cluster, &mut generator, index);
            }
            _ => {}
        }
        change_object(&mut cluster, &mut pods, &mut generator);
        compare(&cluster, &pods, &mut generator.random);
    }
}

fn start_pod(cluster: &mut Cluster, generator: &mut Generator, index: usize) -> Pod {
    cluster.start_pod(generator.pod(&format!("pod{index}")), index % 2, 2 + index)
}

fn change_object(cluster: &mut Cluster, pods: &mut [Pod], generator: &mut Generator) {
    match generator.random.below(6) {
        0 => cluster.delete(&generator.policy()),
        1 | 2 => cluster.apply(&generator.policy()),
        3 => {
            let name = generator.random.choose(&NAMESPACES);
            cluster.apply(&generator.namespace(name));
        }
        _ => {
            let pod = &mut pods[generator.random.below(PODS)];
            pod.object["metadata"]["labels"] = generator.labels();
            cluster.apply(&pod.object);
        }
    }
}

#[derive(Clone, Copy)]
enum Peer<'a> {
    Pod(&'a Pod),
    Node(usize),
    Outside,
}

impl<'a> Peer<'a> {
    fn namespace(self, cluster: &'a Cluster) -> &'a Namespace {
        match self {
            Self::Pod(pod) => &pod.sandbox,
            Self::Node(node) => &cluster.nodes[node].host,
            Self::Outside => &cluster.lan.station,
        }
    }

    fn addresses(self) -> Addresses {
        match self {
            Self::Pod(pod) => pod.addresses,
            Self::Node(node) => node_addresses(node),
            Self::Outside => outside_addresses(),
        }
    }

    fn as_server(self, family: usize) -> Party<'a> {
        let pod = if let Self::Pod(pod) = self { Some(&pod.object) } else { None };
        Party { pod, addresses: vec![self.addresses()[family]] }
    }

    fn as_client(self, family: usize) -> Party<'a> {
        let mut party = self.as_server(family);
        if let Self::Node(node) = self {
            party.addresses.push(pod_addresses(node, 1)[family]);
        }
        party
    }
}

/// Probes a random port for each pair of peers, each address family and each protocol.
fn compare(cluster: &Cluster, pods: &[Pod], random: &mut Random) {
    let mut peers = vec![Peer::Node(0), Peer::Node(1), Peer::Outside];
    peers.extend(pods.iter().map(Peer::Pod));

    let mut probes = Vec::new();
    for (client, server) in peers.iter().flat_map(|client| peers.iter().map(|server| (*client, *server))) {
        if client.addresses() == server.addresses() {
            continue;
        }
        let is_own_node = matches!((client, server), (Peer::Node(node), Peer::Pod(pod)) if pod.node == node);
        for (family, address) in server.addresses().into_iter().enumerate() {
            for protocol in PROTOCOLS {
                let port = random.choose(&PORTS);
                let connection =
                    Connection { client: client.as_client(family), server: server.as_server(family), protocol, port };
                let is_allowed = is_own_node || connection.is_allowed(&cluster.objects);
                let target = (address, port).into();
                probes.push(Probe { client: client.namespace(cluster), target, protocol, is_allowed });
            }
        }
    }
    eprintln!("{} of {} probes are allowed", probes.iter().filter(|probe| probe.is_allowed).count(), probes.len());
    assert_probes(&Vec::from_iter(peers.iter().map(|peer| peer.namespace(cluster))), &probes);
}
