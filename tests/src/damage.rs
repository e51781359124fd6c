//! Lists the objects of a firewall, so that a test can delete each of them in turn.

use std::collections::HashSet;

use serde_json::{Value, json};

use crate::Namespace;

/// A table, chain, rule, set or element.
#[derive(Debug)]
pub struct Object {
    /// A description that stays the same when a repair creates the object again.
    pub description: String,
    /// The command that deletes the object, and whatever refers to it.
    command: String,
    /// The content of the file that `command` reads.
    input: String,
}

impl Object {
    /// Deletes the object.
    #[track_caller]
    pub fn delete(&self, namespace: &Namespace) {
        namespace.write_file("/run/deletion", &self.input);
        namespace.run(&format!("{} /run/deletion", self.command));
    }
}

/// Lists the nftables tables with this name, and the objects in them.
///
/// # Panics
/// If nft(8) fails.
#[must_use]
pub fn list_nftables(namespace: &Namespace, table: &str) -> Vec<Object> {
    let mut listed = Vec::new();
    for entry in namespace.json("nft -j --stateless list ruleset")["nftables"].as_array().expect("a list") {
        let (kind, body) = entry.as_object().and_then(|entry| entry.iter().next()).expect("an object");
        if body[if kind == "table" { "name" } else { "table" }] != table {
            continue;
        }
        let (family, name) = (&body["family"], &body["name"]);
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let place = format!("{} {table} {kind}", text(family));
        match kind.as_str() {
            "table" => listed.push((place.clone(), json!({ "table": { "family": family, "name": name } }))),
            "rule" => {
                let rule =
                    json!({ "family": family, "table": table, "chain": body["chain"], "handle": body["handle"] });
                listed
                    .push((format!("{place} in {}: {}", text(&body["chain"]), body["expr"]), json!({ "rule": rule })));
            }
            _ => {
                let object = json!({ kind: { "family": family, "table": table, "name": name } });
                listed.push((format!("{place} {}", text(name)), object));
            }
        }
        // The elements of a set with a timeout disappear by themselves.
        for element in body["elem"].as_array().into_iter().flatten().filter(|_| body["timeout"].is_null()) {
            let key = if kind == "map" { &element[0] } else { element };
            let key = key.pointer("/elem/val").unwrap_or(key);
            let deletion = json!({ "element": { "family": family, "table": table, "name": name, "elem": [key] } });
            listed.push((format!("{place} {}: {element}", text(name)), deletion));
        }
    }

    let with_references = |(description, object): &(String, Value)| {
        let set = object.pointer("/set/name").or(object.pointer("/map/name")).and_then(Value::as_str);
        let chain = object.pointer("/chain/name");
        let reference = set.map(|name| format!("\"@{name}\"")).or(chain.map(|name| format!("{{\"target\":{name}}}")));
        let referring = listed.iter().filter(|(other, _)| reference.as_ref().is_some_and(|text| other.contains(text)));
        let objects = referring.map(|(_, other)| other).chain([object]);
        let commands = Vec::from_iter(objects.map(|object| json!({ "delete": object })));
        let input = json!({ "nftables": commands }).to_string();
        Object { description: description.clone(), command: "nft -j -f".into(), input }
    };
    listed.iter().map(with_references).collect()
}

/// Lists the rules and user-defined chains of `iptables` or `ip6tables`.
#[must_use]
pub fn list_iptables(namespace: &Namespace, program: &str) -> Vec<Object> {
    let mut objects = Vec::new();
    for section in namespace.run(&format!("{program}-save")).split("\n*").skip(1) {
        let table = section.lines().next().unwrap_or_default();
        let rules = Vec::from_iter(section.lines().filter_map(|line| line.strip_prefix("-A ")));
        let mut add = |description: String, commands: String| {
            objects.push(Object {
                description: format!("{program} {table} {description}"),
                command: format!("{program}-restore --noflush"),
                input: format!("*{table}\n{commands}COMMIT\n"),
            });
        };
        for rule in &rules {
            add(format!("rule in {rule}"), format!("-D {rule}\n"));
        }
        for (chain, _) in section.lines().filter_map(|line| line.strip_prefix(':')?.split_once(" - ")) {
            let jumps = rules.iter().filter(|rule| rule.ends_with(&format!(" {chain}")));
            let jumps: String = jumps.map(|jump| format!("-D {jump}\n")).collect();
            add(format!("chain {chain}"), format!("{jumps}-F {chain}\n-X {chain}\n"));
        }
    }
    objects
}

/// Returns an object's description without the numbers in names like `ingress_7` and `peers4-3`, which a repair may
/// change.
fn without_numbers(object: &Object) -> String {
    let parts = object.description.split_inclusive(['_', '-']);
    parts.map(|part| part.trim_start_matches(|character: char| character.is_ascii_digit())).collect()
}

/// Damages the table `inet TABLE`, which has a single owner, in every way: deletes each of its objects, makes it
/// dormant, and gives each base chain another rule and another policy. Each time, `repair` must notice the damage and
/// restore the table. It returns whether it has noticed any.
///
/// # Panics
/// If damage is not noticed, or the table differs after the repair.
#[track_caller]
pub fn assert_table_is_restored(namespace: &Namespace, table: &str, mut repair: impl FnMut() -> bool) {
    let list = || {
        let mut descriptions = Vec::from_iter(list_nftables(namespace, table).iter().map(without_numbers));
        descriptions.sort();
        descriptions
    };
    let intact = list();
    assert!(intact.len() > 2, "{table} is empty");
    assert!(!repair(), "{table} is not intact");
    let mut assert_restored = |damage: &str| {
        assert!(repair(), "not noticed: {damage}");
        assert_eq!(list(), intact, "not restored: {damage}");
        assert!(!repair(), "still reported: {damage}");
    };

    // List the objects again each time, because a repair changes their handles.
    let mut tested = HashSet::new();
    let mut is_next = |object: &Object| {
        // Of a chain's rules that differ only in addresses or ports, one is enough.
        let is_rule = object.description.contains(" rule in ");
        tested.insert(without_numbers(object).replace(|character: char| is_rule && character.is_ascii_digit(), ""))
    };
    while let Some(object) = list_nftables(namespace, table).into_iter().find(&mut is_next) {
        object.delete(namespace);
        assert_restored(&object.description);
    }

    namespace.run(&format!("nft add table inet {table} {{ flags dormant ; }}"));
    assert_restored("the flag dormant");

    for entry in namespace.json(&format!("nft -j list table inet {table}"))["nftables"].as_array().expect("a list") {
        let Some(chain) = entry["chain"]["name"].as_str().filter(|_| entry["chain"]["hook"].is_string()) else {
            continue;
        };
        for damage in [
            format!("nft insert rule inet {table} {chain} accept"),
            format!("nft chain inet {table} {chain} {{ policy drop ; }}"),
        ] {
            namespace.run(&damage);
            assert_restored(&damage);
        }
    }
}
