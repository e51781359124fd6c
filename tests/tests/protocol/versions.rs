//! Versions of configurations and results.

use cnm_tests::{Conf, Host};
use serde_json::{Value, json};

use crate::{VERSIONS, call, network};

/// Returns the versions that the plugins under test support. Debian's reference plugins have no 1.1.0.
fn supported(host: &Host) -> &'static [&'static str] {
    if host.plugins().is_reference() { &VERSIONS[..6] } else { &VERSIONS }
}

#[test]
fn version_prints_the_supported_versions() {
    let host = Host::new();
    for kind in ["bridge", "loopback", "host-local"] {
        let outcome = host.call_plugin(kind, "VERSION").netns("dummy").ifname("dummy").env("CNI_PATH", "dummy").run();
        let answer = outcome.succeeds();
        let newest = supported(&host).last().expect("there are versions");
        assert_eq!(answer, json!({ "cniVersion": newest, "supportedVersions": supported(&host) }), "{kind}");
        assert_eq!(outcome.stdout.lines().count(), 1, "one line");
    }
}

#[test]
fn without_a_command_plugins_print_their_name_and_versions() {
    let host = Host::new();
    for kind in ["bridge", "loopback", "host-local"] {
        let outcome = host.call_plugin(kind, "").run();
        outcome.succeeds_silently();
        let about = outcome.stderr;
        assert!(about.starts_with(&format!("CNI {kind} plugin ")), "{about}");
        let list = supported(&host).join(", ");
        assert!(about.contains(&format!("CNI protocol versions supported: {list}")), "{about}");
    }
}

#[test]
fn each_version_has_its_own_form_of_result() {
    let host = Host::new();
    for version in supported(&host) {
        let (sandbox, result) = host.attach(&network().version(version), &format!("s-{version}"));
        assert_eq!(result["cniVersion"], *version);
        let old = matches!(*version, "0.1.0" | "0.2.0");
        assert_eq!(result["ip4"].is_object(), old, "{version}: {result:?}");
        assert_eq!(result["interfaces"].is_array(), !old, "{version}: {result:?}");
        let has_family = matches!(*version, "0.3.0" | "0.3.1" | "0.4.0");
        let family = if has_family { json!("4") } else { Value::Null };
        assert_eq!(result["ips"][0]["version"], family, "{version}: {result:?}");
        if old {
            assert_eq!(result["ip4"]["gateway"], "10.1.2.1");
        }
        host.del(&network().version(version).prev_result(&result), &sandbox).succeeds_silently();
    }
}

#[test]
fn the_default_version_is_0_1_0() {
    let host = Host::new();
    let (_one, result) = host.attach(&network().without("cniVersion"), "one");
    assert_eq!(result["cniVersion"], "0.1.0");
    let (_two, result) = host.attach(&network().version(""), "two");
    assert_eq!(result["cniVersion"], "0.1.0");
}

#[test]
fn an_unknown_version_is_refused() {
    let host = Host::new();
    for version in ["9.9.9", "1.0", "0.3"] {
        for verb in ["ADD", "DEL"] {
            let failure =
                call(&host, verb).conf(&network().version(version)).run().fails_with(1, &["incompatible CNI versions"]);
            failure.assert_contains(&[version, "plugin supports"]);
        }
    }
}

#[test]
fn results_before_1_0_0_have_ipv4_and_ipv6_addresses() {
    let host = Host::new();
    let dual = network().subnet("fd00::/64");
    let (_one, result) = host.attach(&dual.clone().version("0.2.0"), "one");
    assert_eq!(result["ip4"]["ip"], "10.1.2.2/24");
    assert_eq!(result["ip6"]["ip"], "fd00::2/64");
    let (_two, result) = host.attach(&dual.version("0.4.0"), "two");
    assert_eq!(result["ips"][1]["version"], "6");
}

#[test]
fn del_and_check_accept_a_prev_result_of_their_version() {
    let host = Host::new();
    for version in ["0.4.0", "1.0.0"] {
        let conf = network().version(version);
        let (sandbox, result) = host.attach(&conf, &format!("s-{version}"));
        let conf: Conf = conf.prev_result(&result);
        host.check(&conf, &sandbox).succeeds_silently();
        host.del(&conf, &sandbox).succeeds_silently();
    }
}
