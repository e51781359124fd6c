//! Compares the incremental translation with one from scratch, and its evaluation with the specification. This needs no
//! kernel.

use std::collections::BTreeMap;

use model::Protocol;
use model::pod_policy::PodConnection;
use network_policy::{Cluster, Evaluator, PodId, Sandbox, Translator};
use serde_json::{Value, json};

use crate::cluster::{node_addresses, pod_addresses};
use crate::daemon::{kind_of, name_of, parse};
use crate::generator::{Generator, NAMESPACES, PORTS, PROTOCOLS};
use crate::specification::{Connection, Party};

#[test]
fn an_update_equals_a_new_translation_and_reports_each_change() {
    for seed in 0..30 {
        let mut generator = if seed < 20 { Generator::new(seed) } else { Generator::with_many_rules(seed) };
        let mut cluster = Cluster::new("node0");
        let mut sandboxes = BTreeMap::new();
        let mut translator = Translator::default();
        for step in 0..100 {
            for _ in 0..=generator.random.below(3) {
                change(&mut cluster, &mut sandboxes, &mut generator);
            }
            let mut previous = translator.ruleset().clone();
            let changes = translator.update(&mut cluster);
            let ruleset = translator.ruleset();
            assert_eq!(ruleset, Translator::new(&cluster).ruleset(), "seed {seed}, step {step}");

            assert_eq!(changes.have_filters_changed, previous.filters != ruleset.filters);
            let permits = previous.filters.keys().flat_map(|filter| &filter.permits);
            let mut used = Vec::from_iter(permits.flat_map(|permit| &permit.conditions));
            used.extend(previous.filters.keys().flat_map(|filter| &filter.index).flat_map(|index| &index.conditions));
            assert!(previous.members.keys().all(|condition| used.contains(&condition)), "a group has no set");
            for (condition, member) in &changes.removed {
                assert!(previous.members.get_mut(condition).unwrap().remove(member));
            }
            for (condition, member) in &changes.added {
                assert!(previous.members.get_mut(condition).unwrap().insert(*member));
            }
            for (condition, members) in &previous.members {
                assert!(ruleset.members.get(condition).is_none_or(|new| new == members), "seed {seed}, step {step}");
            }
        }
    }
}

#[test]
fn the_evaluator_allows_what_the_specification_allows() {
    for seed in 0..100 {
        let mut generator = Generator::new(seed);
        let mut objects = Vec::from(NAMESPACES.map(|name| generator.namespace(name)));
        for number in 0..4 {
            let mut policy = generator.policy();
            policy["metadata"]["name"] = format!("policy{number}").into();
            objects.push(policy);
        }
        let mut sandboxes = BTreeMap::new();
        let [client, server] = [2, 3].map(|last| {
            let mut pod = generator.pod(&format!("pod{last}"));
            pod["spec"]["nodeName"] = "node0".into();
            let id = PodId { name: name_of(&pod), uid: String::new() };
            sandboxes.insert(format!("veth{last}"), Sandbox { pod: id, addresses: pod_addresses(0, last).into() });
            pod
        });
        let mut cluster = Cluster::new("node0");
        for object in objects.iter().chain([&client, &server]) {
            cluster.set(kind_of(object), &name_of(object), Some(&*parse(object)));
        }
        cluster.set_sandboxes(sandboxes);
        let translator = Translator::new(&cluster);
        let evaluator = Evaluator::new(&cluster, translator.ruleset());

        for (from, to) in pod_addresses(0, 2).into_iter().zip(pod_addresses(0, 3)) {
            for (name, protocol) in PROTOCOLS.into_iter().zip([Protocol::Tcp, Protocol::Udp, Protocol::Sctp]) {
                for port in PORTS {
                    let expected = Connection {
                        client: Party { pod: Some(&client), addresses: vec![from] },
                        server: Party { pod: Some(&server), addresses: vec![to] },
                        protocol: name,
                        port,
                    };
                    let connection = PodConnection {
                        protocol: protocol.number(),
                        client: (from, 1).into(),
                        server: (to, port).into(),
                    };
                    assert_eq!(
                        evaluator.allows(connection),
                        expected.is_allowed(&objects),
                        "seed {seed}: {connection:?}"
                    );
                }
            }
        }
    }
}

fn change(cluster: &mut Cluster, sandboxes: &mut BTreeMap<String, Sandbox>, generator: &mut Generator) {
    let object = match generator.random.below(10) {
        0 => {
            let gateways = pod_addresses(generator.random.below(2), 1).into_iter();
            let pairs = gateways.zip(node_addresses(generator.random.below(2)));
            return cluster.set_gateways(pairs.map(|(gateway, address)| (gateway, vec![address])).collect());
        }
        1 | 2 => {
            let last = 2 + generator.random.below(4);
            let pod = PodId { name: name_of(&random_pod(generator)), uid: generator.random.choose(&["", "a"]).into() };
            let addresses = pod_addresses(0, last)[..generator.random.below(3)].to_vec();
            sandboxes.remove(&format!("veth{}", generator.random.below(12)));
            sandboxes.insert(format!("veth{last}"), Sandbox { pod, addresses });
            return cluster.set_sandboxes(sandboxes.clone());
        }
        3 => {
            let name = generator.random.choose(&NAMESPACES);
            generator.namespace(name)
        }
        4 | 5 => generator.policy(),
        _ => random_pod(generator),
    };
    let content = if generator.random.below(5) == 0 { None } else { Some(parse(&object)) };
    cluster.set(kind_of(&object), &name_of(&object), content.as_deref());
}

/// Returns a pod that often has the name or the addresses of another one.
fn random_pod(generator: &mut Generator) -> Value {
    let name = generator.random.choose(&["one", "two", "three"]);
    let mut pod = generator.pod(name);
    let random = &mut generator.random;
    let node = random.below(2);
    pod["metadata"]["uid"] = random.choose(&["a", "a", "b"]).into();
    pod["spec"]["nodeName"] = format!("node{node}").into();
    pod["status"]["phase"] = random.choose(&["Pending", "Running", "Running", "Failed"]).into();
    if pod["status"]["phase"] != "Pending" {
        pod["status"]["podIPs"] = json!(pod_addresses(node, 2 + random.below(3)).map(|ip| json!({"ip": ip})));
    }
    pod
}
