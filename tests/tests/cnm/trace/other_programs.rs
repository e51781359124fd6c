//! `cnm status` beside the rules and containers of other programs: no false comfort, and no false alarm.

use cnm_tests::Host;
use cnm_tests::trace::Probe::{Out4, Tcp4};
use cnm_tests::trace::site::{INBOUND, OUTBOUND};

use super::bridge_site;

#[test]
fn a_port_that_another_rule_takes_is_not_open() {
    let host = Host::new();
    let site = bridge_site(&host);
    for target in ["10.80.0.2:80", "10.80.0.3:81"] {
        site.shell.run(&format!(
            "nft 'add table ip admin; add chain ip admin nat {{ type nat hook prerouting priority -150; }}
                  flush table ip admin; add rule ip admin nat tcp dport 8080 dnat to {target}'"
        ));
        assert!(site.connection(INBOUND).open().is_err());
        let status = site.shell.status();
        assert_eq!(status.probes_in_state("closed"), [Tcp4], "{status}");
        assert!(status.probes[&Tcp4]["cause"]["text"].to_string().contains("table ip admin"), "{status}");
    }
}

#[test]
fn a_source_address_to_which_no_reply_may_return_is_not_open() {
    let host = Host::new();
    let site = bridge_site(&host);
    site.shell.run(
        "nft 'add table ip admin; add chain ip admin nat { type nat hook postrouting priority 50; }
              add rule ip admin nat oifname eth0 snat to 192.0.2.99'",
    );
    assert!(site.connection(OUTBOUND).open().is_err());
    let status = site.shell.status();
    assert_eq!(status.probes_in_state("unknown"), [Out4], "{status}");
}

#[test]
fn a_container_is_probed_only_in_the_network_by_which_it_leaves() {
    let host = Host::new();
    let site = bridge_site(&host);
    site.shell.run("cnm network create --subnet 10.81.0.0/24 second; cnm connect second client");
    let route = site.client.run("ip route get 203.0.113.213");
    let text = site.shell.run("cnm status -v");
    assert_eq!(text.contains("10.81.0.2 → "), route.contains("10.81.0.1"), "{route}{text}");
    assert_eq!(text.contains("network second: its containers leave by other"), route.contains("10.80.0.1"), "{text}");
}

/// Writes a plugin of another project, whose CHECK always fails.
const FOREIGN_PLUGIN: &str = r#"mkdir /run/plugins; cat >/run/plugins/acme <<'END'
#!/bin/sh
case $CNI_COMMAND in
VERSION) echo '{"cniVersion": "1.0.0", "supportedVersions": ["1.0.0"]}' ;;
ADD) jq .prevResult ;;
CHECK) echo '{"cniVersion": "1.0.0", "code": 999, "msg": "CHECK is not implemented"}'; exit 1 ;;
esac
END
chmod +x /run/plugins/acme"#;

#[test]
fn another_projects_plugin_causes_no_problem_if_it_fails_its_check_or_is_elsewhere() {
    let host = Host::new();
    // Status warns of this machine's runtimes if they run the reference plugins.
    host.write_file("/etc/containerd/config.toml", "disabled_plugins = ['cri']");
    host.write_file("/etc/containers/containers.conf", "[network]\nnetwork_backend = 'netavark'");
    let site = bridge_site(&host);
    let bridge = r#"{"type": "bridge", "ipam": {"type": "host-local", "subnet": "10.82.0.0/24"}}"#;
    let network = format!(r#"{{"cniVersion": "1.0.0", "name": "mesh", "plugins": [{bridge}, {{"type": "acme"}}]}}"#);
    host.write_file("/run/mesh/mesh.conflist", network);
    site.shell.run(FOREIGN_PLUGIN);
    site.shell
        .run("cnm sandbox create pod; CNI_PATH=$CNI_PATH:/run/plugins NETCONFPATH=/run/mesh cnm connect mesh pod");

    let text = site.shell.run("CNI_PATH=$CNI_PATH:/run/plugins cnm status");
    assert!(text.contains("warning:") && text.contains("not implemented") && !text.contains("cnm repair"), "{text}");
    let text = site.shell.run("cnm status -v");
    assert!(text.contains("the plugin acme is not in cnm's CNI_PATH") && !text.contains("warning:"), "{text}");

    // cnm's own part of the chain is still examined.
    site.shell.run("ip -n pod address flush dev eth0");
    assert!(site.shell.status().problems.to_string().contains("cnm repair mesh"));
}
