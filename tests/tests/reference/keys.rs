//! Every reference plugin, and every key of its configuration, exists in cnm.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use cnm_tests::{Host, Plugins};

/// Names in all programs of the reference plugins that belong to the protocol or to values that the runtime passes.
const PROTOCOL: &[&str] = &["args", "cni", "ignoreunknown", "ip", "ipam", "ips", "prevResult", "runtimeConfig", "type"];

/// Names that are no keys of a plugin's configuration: the plugin, why, and the names.
const OTHER_NAMES: &[(&str, &str, &[&str])] = &[
    ("bandwidth", "the capability, whose values are also keys", &["bandwidth"]),
    ("bridge", "in the objects of vlanTrunk", &["id", "maxID", "minID"]),
    (
        "bridge",
        "the language of the program nft",
        &[
            "add",
            "addr",
            "bytes",
            "chain",
            "comment",
            "counter",
            "delete",
            "dnat",
            "expr",
            "family",
            "field",
            "flags",
            "flush",
            "goto",
            "handle",
            "hook",
            "index",
            "json_schema_version",
            "jump",
            "left",
            "masquerade",
            "match",
            "metainfo",
            "nftables",
            "op",
            "packets",
            "payload",
            "policy",
            "port",
            "prio",
            "protocol",
            "redirect",
            "release_name",
            "right",
            "rule",
            "snat",
            "table",
            "target",
        ],
    ),
    ("dhcp", "in the objects of provide and request", &["fromArg", "option", "skipDefault", "value"]),
    ("host-device", "the capability", &["deviceID"]),
    ("host-local", "the capability", &["ipRanges"]),
    ("portmap", "the capability and its values", &["containerPort", "hostIP", "hostPort", "portMappings", "protocol"]),
];

#[test]
fn all_plugins_and_keys_of_the_reference_exist() {
    compare(&Plugins::reference());
}

/// Compares the plugins under test with the plugins in the directory of `reference`.
#[track_caller]
pub(crate) fn compare(reference: &Plugins) {
    let (host, ours) = (Host::new(), Plugins::under_test());
    let directory = fs::read_dir(reference.directory()).expect("read the directory of the reference plugins");
    let mut kinds: Vec<String> =
        directory.map(|entry| entry.expect("read the directory").file_name().into_string().expect("UTF-8")).collect();
    // Debian's containerd installs this plugin of its own tests in the same directory.
    kinds.retain(|kind| kind != "cni-bridge-fp");
    kinds.sort();
    // The plugin `loopback` has no keys of its own: all names in its binary come from the library that all plugins
    // share.
    let common = names_in(&reference.program("loopback"));
    assert!(common.contains("cniVersion"), "no names were found in the reference's loopback: {common:?}");
    let mut missing = Vec::new();
    for kind in kinds {
        let program = Path::new(ours.directory()).join(&kind);
        if !program.exists() {
            missing.push(format!("the plugin {kind}"));
            continue;
        }
        let keys = if ours.is_reference() {
            names_in(&program)
        } else {
            host.run(&format!("{} --keys", program.display())).lines().map(str::to_owned).collect()
        };
        let others = OTHER_NAMES.iter().filter(|(plugin, _, _)| *plugin == kind).flat_map(|(_, _, names)| *names);
        let others: BTreeSet<&str> = others.chain(PROTOCOL).copied().collect();
        for tag in names_in(&reference.program(&kind)).difference(&common) {
            let key = tag.split(',').next().unwrap_or_default();
            if !others.contains(key) && !keys.iter().any(|ours| ours.split(',').next() == Some(key)) {
                missing.push(format!("{kind}: {key}"));
            }
        }
    }
    assert!(missing.is_empty(), "only the reference plugins have:\n{}", missing.join("\n"));
}

/// Returns the names of JSON keys in a Go program. The binary contains them as struct tags: `json:"mtu,omitempty"`.
/// What follows the comma stays, since it tells apart keys of different types.
#[track_caller]
pub(crate) fn names_in(program: &Path) -> BTreeSet<String> {
    const START: &[u8] = b"json:\"";
    let bytes = fs::read(program).unwrap_or_else(|error| panic!("read {}: {error}", program.display()));
    let starts = bytes.windows(START.len()).enumerate().filter(|(_, window)| *window == START);
    let names = starts.filter_map(|(at, _)| {
        let rest = &bytes[at + START.len()..];
        let length = rest.iter().take(100).position(|byte| *byte == b'"')?;
        let name = str::from_utf8(&rest[..length]).ok()?;
        name.starts_with(|first: char| first.is_ascii_alphabetic()).then(|| name.to_owned())
    });
    names.collect()
}
