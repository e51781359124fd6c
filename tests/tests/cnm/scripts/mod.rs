//! What scripts read: exit statuses, JSON, templates, metrics, options and keys.
//!
//! `golden/VERSION.json` has what the binaries of a release print for `commands.txt`, and `golden-two-hosts` has that
//! for `two_hosts.txt`. A later version may add keys to JSON objects and lines to lists, and may change nothing else.
//! A release replaces the files by its own: `UPDATE_GOLDEN=1 CNM_TEST_BIN=$PWD/bin make test T='test(/^scripts::/)'`

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write;
use std::path::Path;

use cnm_tests::cluster::AGENT_KEY;
use cnm_tests::{Host, Lan, eventually};
use regex_lite::Regex;
use serde_json::{Value, json};

use crate::installation::install::isolate_installation;

/// The keys of objects whose own keys are data, such as names or VNIs.
const MAPS: [&str; 10] = [
    "AuxiliaryAddresses",
    "Containers",
    "Labels",
    "Options",
    "labels",
    "linked",
    "networksToChange",
    "networksWithCnmPlugins",
    "options",
    "tunnelAddresses",
];

/// The keys whose values are texts for people, or lists of such texts. The test compares `examined` line by line.
const TEXTS: [&str; 12] = [
    "advice",
    "blind",
    "caveat",
    "detail",
    "details",
    "examined",
    "hints",
    "msg",
    "notExamined",
    "notProbed",
    "script",
    "text",
];

/// The keys whose values differ from run to run, or from release to release.
const MEASUREMENTS: [&str; 4] = ["roundTripSeconds", "silenceSeconds", "token", "version"];

/// What differs from run to run, and its replacement. MAC addresses that follow from an IP address begin with 02:42.
const RANDOM: [(&str, &str); 3] = [
    (r"20\d\d-\d\d-\d\d([T ])\d\d:\d\d:\d\d", "DATE${1}TIME"),
    (r"\b(02:42:0a|02:00:00)((?::[0-9a-f]{2}){3})\b", "${1}${2}_"),
    (r"\b([0-9a-f]{2}:){5}[0-9a-f]{2}\b", "MAC"),
];

mod smoke {
    use super::*;

    /// A user namespace may not add the rules for ingress.
    mod real_root {
        use super::*;

        #[test]
        fn what_scripts_read_from_a_release_is_unchanged() {
            let host = Host::new();
            assert_unchanged(&host, "golden", &run_commands(&host));
        }
    }

    #[test]
    fn the_golden_comparison_accepts_only_additions() {
        let count_differences = |old: Value, new: Value| {
            let mut differences = Vec::new();
            compare("", &old, &new, &mut differences);
            differences.len()
        };
        assert_eq!(count_differences(json!({"a": [{"b": 1}]}), json!({"a": [{"b": 1, "c": 2}], "d": 3})), 0);
        assert_eq!(count_differences(json!({"a": null}), json!({})), 1);
        assert_eq!(count_differences(json!({"a": "1"}), json!({"a": 1})), 1);
        assert_eq!(count_differences(json!([1]), json!([1, 2])), 1);
    }
}

#[test]
fn what_scripts_read_on_two_hosts_is_unchanged() {
    let hosts = [Host::new(), Host::new()];
    let lan = Lan::new(&hosts[0]);
    lan.connect(&hosts[1], 11);
    hosts[1].run("ip route add default via 10.1.2.1");
    for host in &hosts {
        isolate_installation(host);
        host.run("rm -f /etc/overlay-agent.toml");
        host.write_file("/etc/resolv.conf", "nameserver 127.0.0.1\n");
        link_programs(host);
        // The recorded releases open published ports without this setting.
        host.allow_accept_rules(&[]);
    }

    let mut outputs = Vec::new();
    for line in list_lines(&read("tests/cnm/scripts/two_hosts.txt")) {
        let mut script = line.replacen("2: ", "", 1);
        let host = if script == line { &hosts[0] } else { &hosts[1] };
        if script.contains("$TOKEN") {
            script = script.replace("$TOKEN", run(&hosts[0], "cnm cluster token")["stdout"][0].as_str().unwrap());
        }
        let mut output = run(host, &script);
        output["command"] = line.into();
        replace_by_types(&mut output["stdout"]);
        outputs.push(output);
    }
    assert_unchanged(&hosts[0], "golden-two-hosts", &outputs);
}

/// Compares the `outputs` with each release's file in `directory`.
#[track_caller]
fn assert_unchanged(host: &Host, directory: &str, outputs: &[Value]) {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/cnm/scripts").join(directory);
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        let version = run(host, "cnm version --json")["stdout"]["version"].as_str().unwrap().to_owned();
        let mut file =
            File::create_new(directory.join(format!("{version}.json"))).expect("a version that is not released");
        let lines: Vec<String> = outputs.iter().map(Value::to_string).collect();
        writeln!(file, "[\n{}\n]", lines.join(",\n")).unwrap();
    }

    let mut differences = Vec::new();
    let releases: Vec<_> = fs::read_dir(&directory).unwrap().map(|entry| entry.unwrap().path()).collect();
    assert!(!releases.is_empty());
    for release in releases {
        let mut golden: Vec<Value> = serde_json::from_slice(&fs::read(&release).unwrap()).unwrap();
        require_own_plugins(&mut golden);
        assert!(golden.len() <= outputs.len(), "a command was removed from the list");
        for (old, new) in golden.iter().zip(outputs) {
            let path = format!("{}: {}", release.file_stem().unwrap().display(), old["command"]);
            compare(&path, old, new, &mut differences);
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));

    let mut keys = BTreeSet::new();
    let prints_json = |line: &str| line.contains("--json") && !line.starts_with('+');
    for output in outputs.iter().filter(|output| output["command"].as_str().is_some_and(prints_json)) {
        collect_keys(&output["stdout"], &mut keys);
    }
    assert!(keys.contains("network"), "{keys:?}");
    let page = read("../docs/reference/json.md");
    keys.retain(|key| !page.contains(&format!("`{key}`")));
    assert!(keys.is_empty(), "docs/reference/json.md lacks the keys {keys:?}");
}

/// Adds the keys of all objects in `value` to `keys`, except those that are data.
fn collect_keys(value: &Value, keys: &mut BTreeSet<String>) {
    value.as_array().into_iter().flatten().for_each(|item| collect_keys(item, keys));
    for (key, member) in value.as_object().into_iter().flatten() {
        keys.insert(key.clone());
        match member {
            Value::Object(map) if MAPS.contains(&key.as_str()) => map.values().for_each(|one| collect_keys(one, keys)),
            // The plugins have their own reference pages.
            _ if key == "Plugins" => {}
            _ => collect_keys(member, keys),
        }
    }
}

/// Replaces the values of [`TEXTS`] and [`MEASUREMENTS`] by the names of their types.
fn replace_by_types(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(replace_by_types),
        Value::Object(members) => {
            for (key, value) in members {
                let is_compared_by_type = TEXTS.contains(&key.as_str()) || MEASUREMENTS.contains(&key.as_str());
                match value {
                    Value::String(_) if is_compared_by_type => *value = "STRING".into(),
                    Value::Number(_) if is_compared_by_type => *value = "NUMBER".into(),
                    Value::Array(items) if is_compared_by_type && items.iter().all(Value::is_string) => {
                        *value = "STRINGS".into();
                    }
                    _ => replace_by_types(value),
                }
            }
        }
        _ => {}
    }
}

fn read(path: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(path);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn list_lines(file: &str) -> impl Iterator<Item = &str> {
    file.lines().filter(|line| !line.is_empty() && !line.starts_with('#'))
}

/// Makes the binaries under test available in `/run/bin`.
fn link_programs(host: &Host) {
    host.run("mkdir /run/bin");
    for program in ["cnm", "overlay-agent"] {
        host.run(&format!("ln -s {} /run/bin", host.plugins().program(program).display()));
    }
}

/// A created network's file calls `tuning` by its second name, so other plugins cannot run it. cnm's outputs keep the
/// first name.
fn require_own_plugins(golden: &mut [Value]) {
    let ignoring = Regex::new(r"would ignore the keys that isolate (\w+) \(.*\)").unwrap();
    for output in golden.iter_mut().filter_map(|output| output["stdout"].as_object_mut()) {
        for plugin in output.get_mut("plugins").and_then(Value::as_array_mut).into_iter().flatten() {
            if plugin["type"] == "tuning" {
                plugin["type"] = json!("cnm-tuning");
            }
        }
        for warning in output.get_mut("warnings").and_then(Value::as_array_mut).into_iter().flatten() {
            if let Some(Value::String(msg)) = warning.get_mut("msg") {
                *msg = ignoring.replace(msg, "cannot start containers in $1").into_owned();
            }
        }
    }
}

/// Runs all commands on a host with `overlay-agent`.
fn run_commands(host: &Host) -> Vec<Value> {
    // The golden files of the releases have this name.
    let _outside = host.outside_at("uplink");
    let settings = "name = \"one\"\naddress = \"198.51.100.1\"\nport = 4794\nseeds = [\"198.51.100.1\"]\ninsecure = false\n\
                    metrics = \"127.0.0.1:9794\"";
    host.write_file("/run/agent.toml", format!("{settings}\nkey = \"{AGENT_KEY}\"\n"));
    host.write_file("/run/other.toml", "");
    host.run("chmod 600 /run/agent.toml /run/other.toml");
    link_programs(host);
    let _agent = host.start("/run/bin/overlay-agent", &["--config", "/run/agent.toml"]);
    eventually("the agent answers", || match run(host, "? cnm overlay") {
        output if output["status"] == 0 => Ok(()),
        output => Err(output.to_string()),
    });

    let lines = list_lines(include_str!("commands.txt"));
    let mut outputs: Vec<Value> = lines.map(|line| run(host, line)).collect();
    for version in outputs.iter_mut().filter_map(|output| output.pointer_mut("/stdout/version")) {
        *version = "VERSION".into();
    }
    outputs
}

/// Runs a line of `commands.txt`. Returns the line, its exit status, and the part of its output that is compared.
fn run(host: &Host, line: &str) -> Value {
    let plugins = format!("CNI_PATH={}", host.plugins().directory());
    let script = line.trim_start_matches(['?', '+']);
    let arguments =
        ["PATH=/run/bin:/usr/sbin:/usr/bin:/sbin:/bin", "LC_ALL=C", &plugins, "timeout", "100", "sh", "-c", script];
    let finished = host.start("env", &arguments).finish();

    let mut text = finished.text();
    for (pattern, replacement) in RANDOM {
        text = Regex::new(pattern).unwrap().replace_all(&text, replacement).into_owned();
    }
    let stdout = match line.chars().next() {
        Some('?') => Value::Null,
        Some('+') => text.lines().map(|line| (line, true)).collect(),
        _ => serde_json::from_str(&text).unwrap_or_else(|_| json!(text.split('\n').collect::<Vec<_>>())),
    };
    json!({"command": line, "status": finished.status.code(), "stdout": stdout})
}

/// Lists the differences between `old` and `new`. Additional keys in the objects of `new` are allowed.
fn compare(path: &str, old: &Value, new: &Value, differences: &mut Vec<String>) {
    match (old, new) {
        (Value::Object(old), Value::Object(new)) => {
            for (key, old) in old {
                match new.get(key) {
                    Some(new) => compare(&format!("{path}.{key}"), old, new, differences),
                    None => differences.push(format!("{path}.{key} is missing")),
                }
            }
        }
        (Value::Array(old), Value::Array(new)) if old.len() == new.len() => {
            for (index, (old, new)) in old.iter().zip(new).enumerate() {
                compare(&format!("{path}[{index}]"), old, new, differences);
            }
        }
        _ if old == new => {}
        _ => differences.push(format!("{path} was {old}, and is {new}")),
    }
}
