//! Deletes each rule, chain, set element and table in turn. CHECK must report the loss, and a repair must restore the
//! traffic.

use std::cell::RefCell;
use std::collections::HashSet;
use std::rc::Rc;

use cnm_tests::{Host, Plugins};
use serde_json::{Value, json};

use super::Setup;
use super::site::Site;

/// Parts of the descriptions of the objects whose loss CHECK does not report, and why. The traffic must not change.
const UNREPORTED: &[(&str, &str)] = &[
    (LAYOUT_CHAIN, "it is empty, and only names the table's version"),
    ("bridge cnm", "the filter for router advertisements is optional, because some kernels lack it"),
];
const LAYOUT_CHAIN: &str = "chain layout-";

/// An object of the firewall.
struct Object {
    /// A description that stays the same when a repair creates the object again.
    description: String,
    deletion: Deletion,
}

enum Deletion {
    /// Objects in the JSON of nft(8). The last is the object itself, and the others refer to it.
    Nftables(Vec<Value>),
    /// A binary like `iptables-restore`, and its input.
    Iptables(String, String),
}

impl Object {
    fn delete(&self, host: &Host) {
        let (command, input) = match &self.deletion {
            Deletion::Nftables(objects) => {
                let commands = Vec::from_iter(objects.iter().map(|object| json!({ "delete": object })));
                ("nft -j -f".to_owned(), json!({ "nftables": commands }).to_string())
            }
            Deletion::Iptables(program, script) => (format!("{program} --noflush"), script.clone()),
        };
        host.write_file("/run/deletion", input);
        host.run(&format!("{command} /run/deletion"));
    }
}

/// Lists the objects in cnm's own tables.
fn list_nftables(host: &Host) -> Vec<Object> {
    let mut listed = Vec::new();
    for entry in host.json("nft -j list ruleset")["nftables"].as_array().expect("a list") {
        let (kind, body) = entry.as_object().and_then(|entry| entry.iter().next()).expect("an object");
        let table = if kind == "table" { &body["name"] } else { &body["table"] };
        if table != "cnm" {
            continue;
        }
        let (family, name) = (&body["family"], &body["name"]);
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let place = format!("{} cnm {kind}", text(family));
        match kind.as_str() {
            "table" => listed.push((place, json!({ "table": { "family": family, "name": name } }))),
            "chain" => {
                let chain = json!({ "chain": { "family": family, "table": table, "name": name } });
                listed.push((format!("{place} {}", text(name)), chain));
            }
            "rule" => {
                let rule =
                    json!({ "family": family, "table": table, "chain": body["chain"], "handle": body["handle"] });
                listed
                    .push((format!("{place} in {}: {}", text(&body["chain"]), body["expr"]), json!({ "rule": rule })));
            }
            _ => {
                for element in body["elem"].as_array().into_iter().flatten() {
                    let key = if kind == "map" { &element[0] } else { element };
                    let key = key.pointer("/elem/val").unwrap_or(key);
                    let deletion =
                        json!({ "element": { "family": family, "table": table, "name": name, "elem": [key] } });
                    listed.push((format!("{place} {}: {element}", text(name)), deletion));
                }
            }
        }
    }

    let with_references = |(description, object): &(String, Value)| {
        let mut objects = Vec::new();
        if let Some(name) = object.pointer("/chain/name") {
            let reference = format!("{{\"target\":{name}}}");
            objects
                .extend(listed.iter().filter(|(other, _)| other.contains(&reference)).map(|(_, other)| other.clone()));
        }
        objects.push(object.clone());
        Object { description: description.clone(), deletion: Deletion::Nftables(objects) }
    };
    listed.iter().map(with_references).collect()
}

/// Lists the rules and user-defined chains of `iptables` or `ip6tables`.
fn list_iptables(host: &Host, program: &str) -> Vec<Object> {
    let mut objects = Vec::new();
    for section in host.run(&format!("{program}-save")).split("\n*").skip(1) {
        let table = section.lines().next().unwrap_or_default();
        let rules = Vec::from_iter(section.lines().filter_map(|line| line.strip_prefix("-A ")));
        let mut add = |description: String, commands: String| {
            let deletion = Deletion::Iptables(format!("{program}-restore"), format!("*{table}\n{commands}COMMIT\n"));
            objects.push(Object { description: format!("{program} {table} {description}"), deletion });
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

/// Deletes the objects that are not in `tested`, one after another. Returns a message for each failure.
fn delete_each(site: &Site, traffic: &str, tested: &mut HashSet<(usize, String)>) -> Vec<String> {
    let listings: [&dyn Fn() -> Vec<Object>; 3] =
        [&|| list_nftables(&site.host), &|| list_iptables(&site.host, "iptables"), &|| {
            list_iptables(&site.host, "ip6tables")
        }];
    let mut failures = Vec::new();
    for list in listings {
        // List the objects again each time, because a repair changes their handles. The number of interfaces shows
        // roughly who shares an object.
        while let Some(object) =
            list().into_iter().find(|object| tested.insert((site.interface_count(), object.description.clone())))
        {
            let description = &object.description;
            object.delete(&site.host);
            match site.repair() {
                Err(error) => return [failures, vec![format!("{description}: {error}")]].concat(),
                Ok(reports) if reports.is_empty() && !UNREPORTED.iter().any(|(part, _)| description.contains(part)) => {
                    failures.push(format!("{description}: CHECK succeeds"));
                }
                Ok(_) => {}
            }
            // Stop at wrong traffic, which all later objects would be blamed for.
            if let Some(failure) = site.unexpected_traffic(traffic).first() {
                return [failures, vec![format!("{description}: after the repair: {failure}")]].concat();
            }
            // Without this chain, the table counts as an earlier release's, in which CHECK tolerates all differences.
            if description.contains(LAYOUT_CHAIN) {
                site.host.run(&format!("nft add chain {}", description.replace(" chain ", " ")));
            }
        }
    }
    failures
}

fn assert_each_object_is_restored(setup: Setup, situations: &[fn(&mut Site)]) {
    let tested = Rc::new(RefCell::new(HashSet::new()));
    for situation in situations {
        let mut site = Site::new(setup);
        let tested = Rc::clone(&tested);
        site.examination = Some(Box::new(move |site, traffic| {
            let failures = delete_each(site, traffic, &mut tested.borrow_mut());
            assert!(failures.is_empty(), "{}", failures.join("\n"));
        }));
        situation(&mut site);
        site.disconnect_all(&Plugins::under_test());
    }
}

/// The first situation has the most objects, and so gets tests of its own.
mod slow {
    use super::super::{IPTABLES, NFTABLES, SITUATIONS, Setup};
    use super::assert_each_object_is_restored;

    #[test]
    fn first_situation_with_nftables() {
        assert_each_object_is_restored(Setup::uniform(NFTABLES), &SITUATIONS[..1]);
    }

    #[test]
    fn first_situation_with_iptables() {
        assert_each_object_is_restored(Setup::uniform(IPTABLES), &SITUATIONS[..1]);
    }

    #[test]
    fn first_situation_with_legacy_iptables() {
        assert_each_object_is_restored(Setup::uniform(IPTABLES).legacy(), &SITUATIONS[..1]);
    }

    #[test]
    fn other_situations_with_nftables() {
        assert_each_object_is_restored(Setup::uniform(NFTABLES), &SITUATIONS[1..]);
    }

    #[test]
    fn other_situations_with_iptables() {
        assert_each_object_is_restored(Setup::uniform(IPTABLES), &SITUATIONS[1..]);
    }
}
