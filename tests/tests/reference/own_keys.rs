//! Every key of cnm's plugins is a key of the reference plugin, or is declared with `only_cnm`.

use std::path::Path;

use cnm_tests::{Host, Plugins};
use serde_json::json;

use crate::keys::names_in;

/// The plugins whose names no other project uses.
const OWN_PLUGINS: [&str; 5] = ["cnm-tuning", "host", "host-local-ipam", "none", "vxlan-overlay"];

/// The keys of other projects' plugins that are not found in the binaries of Debian 12. Most are from later versions.
const OTHER_KEYS: &[(&str, &[&str])] = &[
    ("bandwidth", &["shapedSubnets", "unshapedSubnets"]),
    ("bridge", &["disableContainerInterface", "ipMasqBackend", "portIsolation", "preserveDefaultVlan", "vlanTrunk"]),
    ("dhcp", &["priority"]),
    ("dnsname", &["domainName"]),
    ("host-device", &["DPDKMode", "useInterfaceNetwork"]),
    ("ipvlan", &["linkInContainer"]),
    ("macvlan", &["bcqueuelen", "linkInContainer"]),
    ("portmap", &["backend", "masqAll"]),
    ("ptp", &["ipMasqBackend"]),
    ("sbr", &["addSourceHints", "gateways", "table", "useOriginatingIf"]),
    ("tap", &["bridge", "group", "mac", "mtu", "multiQueue", "owner", "selinuxContext"]),
    ("tuning", &["txQLen"]),
    ("vlan", &["linkInContainer"]),
];

/// Returns the keys of the reference plugin `kind`.
fn reference_keys(kind: &str) -> Vec<String> {
    let listed = OTHER_KEYS.iter().filter(|(plugin, _)| *plugin == kind).flat_map(|(_, keys)| *keys);
    let mut keys: Vec<String> = listed.map(ToString::to_string).collect();
    let program = Path::new(Plugins::reference().directory()).join(kind);
    if program.exists() {
        keys.extend(names_in(&program).iter().filter_map(|tag| tag.split(',').next()).map(str::to_owned));
    }
    keys
}

/// The reference plugins do not list their keys.
mod cnm_only {
    use super::*;

    #[test]
    fn another_projects_plugin_is_refused_for_exactly_the_keys_that_it_lacks() {
        let host = Host::new();
        let directory = host.plugins().directory();
        let kinds = host.run(&format!("{directory}/bridge --plugins"));
        let status = format!("env NETCONFPATH=/run/conf CNI_PATH=/run/other {directory}/cnm status net");

        for kind in kinds.split_whitespace().filter(|kind| !OWN_PLUGINS.contains(kind)) {
            host.write_file(&format!("/run/other/{kind}"), "another project's plugin");
            let reference_keys = reference_keys(kind);
            for key in host.run(&format!("{directory}/{kind} --keys")).lines() {
                let conflist = json!({"cniVersion": "1.0.0", "name": "net", "plugins": [{"type": kind, key: 7}]});
                host.write_file("/run/conf/net.conflist", conflist.to_string());

                let is_refused = host.try_run(&status).error_text().contains(&format!("ignores {key}"));
                let is_own = reference_keys.iter().all(|known| known != key);
                assert_eq!(is_refused, is_own, "{kind}: {key} must be either the reference plugin's or `only_cnm`");
            }
        }
    }
}
