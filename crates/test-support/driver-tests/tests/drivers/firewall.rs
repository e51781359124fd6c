//! Tests of `firewall` on the fake kernel.

use std::cell::RefCell;

use cni_protocol::Command;
use driver_tests::{
    CONTAINER, Case, DUAL, FOREIGN_VETH, Tamper, TestSetup, TestedChainedPlugin, attachment, test_hosts,
};
use firewall::Firewall;
use model::{Chained, Change, Intent, Netns, PortFlags, Resource};

use crate::common::{assert_add_returns_prev_result, golden, host_end};

#[derive(Debug, Clone)]
struct FirewallSetup;

impl TestSetup for FirewallSetup {
    type Plugin = TestedChainedPlugin<Firewall>;
    /// Every backend, with containers attached by cnm's `bridge` (the network shares the rules) and by another plugin
    /// ("foreign": each container has its own rules).
    const CASES: &'static [Case] = &[
        Case { name: "nftables", keys: r#""backend": "nftables""#, ..DUAL },
        Case {
            name: "nftables, same-bridge, foreign",
            keys: r#""backend": "nftables", "ingressPolicy": "same-bridge""#,
            ..FOREIGN_VETH
        },
        Case { name: "iptables, isolated", keys: r#""backend": "iptables", "ingressPolicy": "isolated""#, ..DUAL },
        Case { name: "default, foreign", keys: r#""backend": """#, ..FOREIGN_VETH },
        Case { name: "default, isolated", keys: r#""ingressPolicy": "isolated""#, ..DUAL },
        Case { name: "firewalld", keys: r#""backend": "firewalld""#, ..DUAL },
    ];

    /// The network keeps its shared rules. The isolation flag is removed with the bridge port, by DEL of `bridge`.
    fn may_remain(_case: &Case, line: &str) -> bool {
        line.starts_with("firewall of web ") || line.starts_with("host link veth")
    }
}

driver_tests::test_chained_plugin!(FirewallSetup, concurrent: &["nftables", "iptables, isolated", "default, foreign"]);

const TAMPERS: &[Tamper<FirewallSetup>] = &[
    Tamper {
        name: "the accept rules are removed",
        apply: |host, result| {
            let plugin = host.plugin(Command::Check, CONTAINER, true);
            let all = plugin
                .adjust(&attachment(CONTAINER), result.clone(), &RefCell::new(&mut host.kernel))
                .unwrap()
                .endpoint;
            all.iter().any(|resource| match resource {
                Resource::Firewall(intent @ Intent::Forward(_)) => {
                    host.kernel.firewall_state_mut().tamper(&attachment(CONTAINER), intent)
                }
                _ => false,
            })
        },
        error: "forward 10.1.0.",
    },
    Tamper {
        name: "the bridge port is no longer isolated",
        apply: |host, _| {
            let port = Change::Port(host_end(), PortFlags::default());
            host.conf_contains("isolated") && host.change(Netns::Host, port)
        },
        error: "on the host is not isolated",
    },
];

driver_tests::test_tampers!(TAMPERS, permanent: &[]);

#[test]
fn the_result_is_prev_result() {
    assert_add_returns_prev_result::<FirewallSetup>();
}

/// CHECK before ADD succeeds only if another container of the network already has the shared rules. The bridge port's
/// isolation flag is not shared.
#[test]
fn check_before_add_fails_and_changes_nothing() {
    for (name, mut host) in test_hosts::<FirewallSetup>() {
        let before = host.state();
        let prev_result = host.prev_result(CONTAINER);
        let checked = host.check(CONTAINER, &prev_result);
        let shared = before.iter().any(|line| line.starts_with("firewall of web ")) && !name.contains("isolated");
        assert_eq!(checked.is_ok(), shared, "{name}: {checked:?}");
        assert_eq!(host.state(), before, "{name}");
    }
}

#[test]
fn descriptions_match_the_golden_files() {
    golden::compare_chained_plugin::<Firewall>("firewall", 15);
}

#[test]
fn del_works_with_an_invalid_configuration() {
    let cases = ["error-backend", "error-policy", "error-admin-chain"];
    golden::del_accepts_invalid_configurations::<Firewall>("firewall", &cases);
}
