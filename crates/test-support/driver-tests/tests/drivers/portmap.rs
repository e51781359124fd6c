//! Tests of `portmap` on the fake kernel.

use std::cell::RefCell;

use cni_protocol::{AddResult, Command};
use driver_tests::{CONTAINER, Case, DUAL, Tamper, TestSetup, TestedChainedPlugin, attachment, test_hosts};
use fake_kernel::{FakeKernel, Fault};
use model::{Chained, Family, IngressTarget, Kernel, Netns, Resource};
use portmap::Portmap;

use crate::common::{assert_add_returns_prev_result, golden, prepare};

#[derive(Debug, Clone)]
struct PortmapSetup;

type TestHost = driver_tests::TestHost<PortmapSetup>;

impl TestSetup for PortmapSetup {
    type Plugin = TestedChainedPlugin<Portmap>;
    const CASES: &'static [Case] = &[
        Case { name: "nftables", keys: r#""backend": "nftables""#, ..DUAL },
        Case { name: "iptables", keys: r#""backend": "iptables""#, ..DUAL },
        Case { name: "ingress", keys: r#""ingress": true"#, ..DUAL },
        Case { name: "no snat", keys: r#""snat": false"#, ..DUAL },
    ];

    /// Two ports. Their last digit is the number of the container, so that containers have different ports.
    fn runtime_config(number: u8) -> String {
        format!(
            r#""runtimeConfig": {{"portMappings": [
                {{"hostPort": 800{number}, "containerPort": 80, "protocol": "tcp"}},
                {{"hostPort": 900{number}, "containerPort": 53, "protocol": "udp", "hostIP": "192.0.2.1"}}]}}"#
        )
    }

    /// The previous plugin has given the link its addresses.
    fn prepare_sandbox(kernel: &mut FakeKernel, prev_result: &AddResult) {
        prepare::configure_eth0(kernel, prev_result, &[]);
    }

    /// The sysctl of the bridge is set for all containers, so DEL keeps it. Routes stay in the sandbox until the link
    /// is deleted.
    fn may_remain(case: &Case, line: &str) -> bool {
        // If `ingress` was removed from the configuration, its rules stay as long as the sandbox.
        let is_of_ingress = [" rule from ", " ingress addresses "].iter().any(|part| line.contains(part));
        line.contains("route_localnet")
            || (line.starts_with("sandbox") && (line.contains(" route ") || (case.name != "ingress" && is_of_ingress)))
    }

    /// With `ingress`, the sandbox has rules, too.
    fn del_needs_sandbox(case: &Case) -> bool {
        case.name == "ingress"
    }

    fn gc_needs_deleted_sandbox(case: &Case) -> bool {
        case.name == "ingress"
    }
}

driver_tests::test_chained_plugin!(PortmapSetup, concurrent: &["nftables", "iptables"]);

/// Deletes the published ports of one address family.
fn delete_ports(host: &mut TestHost, result: &AddResult, family: Family) -> bool {
    let plugin = host.plugin(Command::Check, CONTAINER, true);
    let all = plugin.adjust(&attachment(CONTAINER), result.clone(), &RefCell::new(&mut host.kernel)).unwrap().endpoint;
    all.iter().any(|resource| match resource {
        Resource::Firewall(intent @ model::Intent::Publish(published))
            if Family::of(published.target.addr()) == family =>
        {
            host.kernel.firewall_state_mut().tamper(&attachment(CONTAINER), intent)
        }
        _ => false,
    })
}

const TAMPERS: &[Tamper<PortmapSetup>] = &[
    Tamper {
        name: "the IPv4 ports are deleted",
        apply: |host, result| delete_ports(host, result, Family::V4),
        error: "to 10.1.0.",
    },
    Tamper {
        name: "the IPv6 ports are deleted",
        apply: |host, result| delete_ports(host, result, Family::V6),
        error: "to fd00:1::",
    },
    Tamper {
        name: "the redirection of ingress addresses is deleted",
        apply: |host, _| {
            let none = IngressTarget { link: "eth0".into(), addresses: Vec::new() };
            host.conf_contains("ingress") && host.kernel.set_ingress_target(&none).is_ok()
        },
        error: "DNAT rule that forwards `ingress` traffic to eth0 in the sandbox",
    },
    Tamper {
        name: "the sysctl of the bridge is reset",
        apply: |host, _| {
            !host.conf_contains("snat")
                && host.kernel.set_sysctl(Netns::Host, "net/ipv4/conf/cni0/route_localnet", "0").is_ok()
        },
        error: "sysctl net/ipv4/conf/cni0/route_localnet on the host is 0, not 1",
    },
];

driver_tests::test_tampers!(TAMPERS, permanent: &[]);

#[test]
fn the_result_is_prev_result() {
    assert_add_returns_prev_result::<PortmapSetup>();
}

#[test]
fn check_before_add_fails_and_changes_nothing() {
    for (name, mut host) in test_hosts::<PortmapSetup>() {
        let (before, prev_result) = (host.state(), host.prev_result(CONTAINER));
        assert!(host.check(CONTAINER, &prev_result).is_err(), "{name}");
        assert_eq!(host.state(), before, "{name}");
    }
}

#[test]
fn add_succeeds_if_another_container_has_the_port() {
    for (name, mut host) in test_hosts::<PortmapSetup>() {
        host.add(CONTAINER, Fault::Never).result.unwrap();
        let with_the_same_ports = host.plugin(Command::Check, CONTAINER, true);
        host.add_sandbox("two");
        let (two, prev_result) = (attachment("two"), host.prev_result("two"));
        let added = lifecycle::add_chained(&*with_the_same_ports, &mut host.kernel, &two, prev_result);
        assert!(added.is_ok(), "{name}: {added:?}");
    }
}

#[test]
fn descriptions_match_the_golden_files() {
    golden::compare_chained_plugin::<Portmap>("portmap", 48);
}

#[test]
fn del_works_with_an_invalid_configuration() {
    let cases = ["error-backend", "error-host-port-70000", "error-conditions-mixed"];
    golden::del_accepts_invalid_configurations::<Portmap>("portmap", &cases);
}
