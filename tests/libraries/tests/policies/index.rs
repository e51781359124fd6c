//! The index of a filter: what it costs with 1,000 policies, and what `cnm trace` says about it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};

use model::pod_policy::{Condition, Ruleset};
use network_policy::{Cluster, PodId, Sandbox, Translator};
use serde_json::{Value, json};

use crate::daemon::{kind_of, name_of, parse};
use crate::shop::{PORT, Shop, ingress_policy, peer, pod, with_index};

const POLICIES: u16 = 1000;
/// The number of pods on other nodes in `translate`.
const PEERS: usize = 2000;

/// Returns the peers and the ports of the policy with this number.
type Shape = fn(u16) -> (Value, Value);

/// Each shape with its name, and with the largest number of rules that a packet may pass in the pod's filter.
const SHAPES: [(&str, Shape, usize); 11] = [
    ("selectors", |number| (json!([app(number)]), json!([{"port": 80}])), 16),
    ("ports", |number| (json!([app(1)]), json!([port(number)])), 16),
    ("selectors and ports", |number| (json!([app(number)]), json!([port(number)])), 16),
    ("a common peer", |number| (json!([app(number), {"podSelector": {}}]), json!([port(number)])), 16),
    ("a common port", |number| (json!([app(number)]), json!([{"port": 80}, port(number)])), 16),
    ("ipBlocks", |number| (blocks(number), json!([{"port": 80}])), 16),
    ("named ports", |number| (json!([app(number)]), json!([{"port": "web"}, {"port": format!("p{number}")}])), 16),
    ("ipBlocks and a named port", |number| (blocks(number), json!([{"port": "web"}])), 16),
    ("no ports", |number| (json!([app(number)]), json!([])), 16),
    ("no peers", |number| (json!([]), json!([port(number)])), 16),
    // A port is in 17 aligned ranges, and each has a rule for both address families.
    ("port ranges", |number| (json!([app(number)]), json!([range(number)])), 16 + 17 * 2),
];

fn app(number: u16) -> Value {
    peer(&format!("app{number}"))
}

fn port(number: u16) -> Value {
    json!({"port": 1000 + 2 * number})
}

/// Returns a range of ports that overlaps with the ranges of all other policies.
fn range(number: u16) -> Value {
    json!({"port": 1000 + number, "endPort": 2000 + number})
}

fn blocks(number: u16) -> Value {
    let [high, low] = number.to_be_bytes();
    json!([
        {"ipBlock": {"cidr": format!("11.{high}.{low}.0/24"), "except": [format!("11.{high}.{low}.64/26")]}},
        {"ipBlock": {"cidr": format!("fd11:{number}::/32"), "except": [format!("fd11:{number}:1::/48")]}},
    ])
}

fn policy(name: &str, selector: &Value, (peers, ports): (Value, Value)) -> Value {
    let spec = json!({
        "podSelector": selector,
        "ingress": [{"from": peers, "ports": ports}],
        "egress": [{"to": peers, "ports": ports}],
    });
    json!({"kind": "NetworkPolicy", "metadata": {"namespace": "shop", "name": name}, "spec": spec})
}

fn policies(shape: Shape, selector: &Value) -> Vec<Value> {
    (0..POLICIES).map(|number| policy(&format!("policy{number}"), selector, shape(number))).collect()
}

fn containers() -> Value {
    json!([{"ports": [{"name": "web", "containerPort": PORT}]}])
}

/// Returns the lines of each chain and map in a listing of nft.
fn parse_listing(listing: &str) -> BTreeMap<&str, Vec<&str>> {
    let mut objects: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    let mut name = "";
    for line in listing.lines().filter(|line| !["", "}"].contains(&line.trim())) {
        match line.strip_prefix("\t\t") {
            Some(content) => objects.entry(name).or_default().push(content.split(" comment ").next().unwrap()),
            None => name = line.split_whitespace().nth(1).unwrap(),
        }
    }
    objects
}

/// Returns the largest number of rules that a packet with a TTL of 63 passes in a filter's chain and its index.
fn count_rules(objects: &BTreeMap<&str, Vec<&str>>, filter: &str) -> usize {
    let rules = &objects[filter];
    let Some(index) = rules[0].strip_prefix("jump index") else { return rules.len() };
    assert_eq!(rules[1..3], ["ip ttl < 75 return", "ip6 hoplimit < 75 return"]);

    let index_rules = &objects[format!("index{index}").as_str()];
    let maps = index_rules.iter().filter_map(|rule| rule.split_once("vmap @"));
    let targets = maps.flat_map(|(_, map)| &objects[map]).flat_map(|line| line.split("goto ").skip(1));
    let peer_chains = targets.map(|text| &objects[text.split([',', ' ']).next().unwrap()]);
    3 + index_rules.len() + peer_chains.map(Vec::len).max().unwrap_or(0)
}

mod slow {
    use super::*;

    #[test]
    fn a_connection_passes_few_rules_with_1000_policies_of_any_shape() {
        let mut shop = Shop::new(1);
        shop.server.object["spec"]["containers"] = containers();
        shop.cluster.apply(&shop.server.object);
        let objects = shop.cluster.objects.clone();
        for (name, shape, max_rules) in SHAPES {
            shop.cluster.objects = [objects.clone(), policies(shape, &peer("server")["podSelector"])].concat();
            shop.cluster.restart_daemon(0);
            shop.assert_access([true, false]);

            let listing = shop.cluster.nodes[0].host.run("nft list table inet cnm-policy");
            let listed = parse_listing(&listing);
            for prefix in ["ingress_", "egress_"] {
                let filter = listed.keys().find(|name| name.starts_with(prefix) && !name.ends_with("filters")).unwrap();
                let count = count_rules(&listed, filter);
                eprintln!("{name}: {count} rules in {filter}");
                assert!(count <= max_rules, "{name}: a packet passes {count} rules in {filter}");
            }
        }
    }

    #[test]
    fn the_index_of_one_shape_copies_few_addresses() {
        assert_few_copies(&SHAPES[..1]);
    }

    #[test]
    fn the_indexes_of_the_other_shapes_copy_few_addresses() {
        assert_few_copies(&SHAPES[1..]);
    }

    fn assert_few_copies(shapes: &[(&str, Shape, usize)]) {
        for &(name, shape, _) in shapes {
            let mut objects = policies(shape, &json!({}));
            // Give each local pod a filter of its own.
            for number in 0..20 {
                let selector = json!({"matchLabels": {"app": format!("local{number}")}});
                let rule = (json!([peer(&format!("local{}", number + 1))]), shape(number).1);
                objects.push(policy(&format!("local{number}"), &selector, rule));
            }
            let ruleset = translate(&objects, 20);
            assert!(ruleset.filters.keys().all(|filter| filter.index.is_some()), "{name}");

            let copies = count_copies(&ruleset);
            eprintln!("{name}: {copies} copies");
            // A range of 1,000 ports consists of about ten aligned ranges.
            let max_copies = if name == "port ranges" { 20 * PEERS } else { 3 * PEERS };
            assert!(copies <= max_copies, "{name}: {copies} addresses are in unions");
        }
    }
}

/// Returns the ruleset of a node with `local_count` pods, among `PEERS` pods of other nodes.
fn translate(policies: &[Value], local_count: usize) -> Ruleset {
    let mut cluster = Cluster::new("node0");
    let mut sandboxes = BTreeMap::new();
    let mut objects = policies.to_vec();
    for number in 0..local_count {
        let mut object = pod(&format!("local{number}"));
        object["spec"] = json!({"nodeName": "node0", "containers": containers()});
        let pod = PodId { name: name_of(&object), uid: String::new() };
        sandboxes.insert(format!("veth{number}"), Sandbox { pod, addresses: Vec::new() });
        objects.push(object);
    }
    for number in 0..PEERS {
        let mut object = pod(&format!("remote{number}"));
        object["metadata"]["labels"]["app"] = format!("app{}", number % usize::from(POLICIES)).into();
        object["spec"] = json!({"nodeName": "node1", "containers": containers()});
        object["status"]["podIPs"] = json!([{"ip": Ipv4Addr::from(0x0b00_0000 + 100 * number as u32)}]);
        objects.push(object);
    }

    for object in &objects {
        cluster.set(kind_of(object), &name_of(object), Some(&*parse(object)));
    }
    cluster.set_sandboxes(sandboxes);
    Translator::new(&cluster).ruleset().clone()
}

/// Returns the number of members in all unions.
fn count_copies(ruleset: &Ruleset) -> usize {
    let unions = ruleset.members.iter().filter(|(condition, _)| matches!(condition, Condition::Union(_)));
    unions.map(|(_, members)| members).map(BTreeSet::len).sum()
}

#[test]
fn cnm_trace_names_the_policies_and_the_first_allowing_rule_of_an_index() {
    let mut shop = Shop::new(0);
    let mut second = ingress_policy("server", json!([peer("client")]));
    second["metadata"]["name"] = "spare".into();
    shop.cluster.apply(&with_index(second));

    let host = &shop.cluster.nodes[0].host;
    let isolated = "the server is isolated by NetworkPolicy shop/server-ingress, shop/spare";
    for address in shop.server.addresses {
        for (client, decision) in [
            (&shop.client, "; allowed by ingress rule 1 of NetworkPolicy shop/server-ingress"),
            (&shop.stranger, ", and no ingress rule allows the connection"),
        ] {
            let cnm = host.plugins().program("cnm");
            let server = SocketAddr::new(address, PORT);
            let output = host.try_run(&format!("{} trace {} {server}", cnm.display(), client.sandbox.path())).text();
            assert!(output.contains(&format!("{isolated}{decision}")), "{output}");
            assert_eq!(output.matches(isolated).count(), 1, "{output}");
        }
    }
}
