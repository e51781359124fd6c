//! The firewall rules of earlier releases, and the way back to them.

use cnm_tests::{Conf, Host, OUTSIDE, Plugins, Sandbox, UPLINK};
use serde_json::json;

/// Connects a container with `bridge`, `portmap` and `firewall`. Returns it with the configurations for CHECK.
fn connect(host: &Host, plugins: &Plugins, number: u8) -> (Sandbox, [Conf; 3]) {
    let name = format!("net{number}");
    let sandbox = host.sandbox(&name);
    let bridge = Conf::bridge(&name).version("1.0.0").subnet(&format!("10.1.{number}.0/24")).with_nat();
    let bridge = bridge.with("ipMasq", true).with("macspoofchk", true).with("icc", false);
    let result = host.call("ADD", &bridge, &sandbox).with_plugins(plugins).run().result();

    let ports =
        json!({"portMappings": [{"hostPort": 8000 + u16::from(number), "containerPort": 80, "protocol": "tcp"}]});
    let portmap = Conf::new("portmap", &name).version("1.0.0").with("runtimeConfig", ports);
    let firewall = Conf::new("firewall", &name).version("1.0.0").with("ingressPolicy", "same-bridge");
    let confs = [bridge, portmap, firewall].map(|conf| conf.prev_result(&result));
    for conf in &confs[1..] {
        host.call("ADD", conf, &sandbox).with_plugins(plugins).run().succeeds();
    }
    (sandbox, confs)
}

#[test]
fn the_upgrade_leaves_no_iptables_extension_on_a_host_that_does_not_use_iptables() {
    let host = Host::new();
    let _outside = host.outside();
    let (old, confs) = connect(&host, &Plugins::released("0.4.0"), 1);
    // `--debug=netlink` shows each extension as `match name …`.
    let extensions = || host.run("nft --debug=netlink list table ip filter").matches("match name").count();
    assert_eq!(extensions(), 4);

    let _new = connect(&host, &Plugins::under_test(), 2);
    assert_eq!(extensions(), 0);
    confs.iter().for_each(|conf| host.check(conf, &old).succeeds_silently());
    host.run("iptables -P FORWARD DROP");
    old.assert_reaches(OUTSIDE[0]);
}

/// 0.4.0 rewrites the chain `firewall-forward` if that chain has fewer rules than 0.4.0 expects.
#[test]
fn a_gateway_mode_stays_in_force_after_an_add_of_0_4_0() {
    let host = Host::new();
    let outside = host.outside();
    outside.run(&format!("ip route add 10.1.9.0/24 via {}", UPLINK[0]));
    let closed = Conf::bridge("closed").subnet("10.1.9.0/24").with("isDefaultGateway", true);
    let (container, result) = host.attach(&closed.with("gatewayModeIPv4", "nat"), "closed");

    let _other = connect(&host, &Plugins::released("0.4.0"), 1);
    container.assert_reaches(OUTSIDE[0]);
    outside.assert_cannot_reach(result.ip());
}

#[test]
fn check_of_earlier_releases_accepts_the_current_rules_and_the_other_way_round() {
    for version in ["0.3.0", "0.4.0"] {
        let (released, current) = (Plugins::released(version), Plugins::under_test());
        let host = Host::new();
        let _outside = host.outside();
        let containers = [connect(&host, &current, 1), connect(&host, &released, 2)];
        for (sandbox, confs) in &containers {
            for conf in confs {
                host.call("CHECK", conf, sandbox).with_plugins(&released).run().succeeds_silently();
                host.call("CHECK", conf, sandbox).with_plugins(&current).run().succeeds_silently();
            }
            sandbox.assert_reaches(OUTSIDE[0]);
        }
    }
}

#[test]
fn a_repair_of_0_5_0_takes_over_the_standby_rules_and_its_del_leaves_none() {
    assert_release_takes_over_the_standby_rules("0.5.0");
}

#[test]
fn a_repair_of_0_6_0_takes_over_the_standby_rules_and_its_del_leaves_none() {
    assert_release_takes_over_the_standby_rules("0.6.0");
}

#[test]
fn a_repair_of_0_7_0_takes_over_the_standby_rules_and_its_del_leaves_none() {
    assert_release_takes_over_the_standby_rules("0.7.0");
}

#[test]
fn a_repair_of_0_8_0_takes_over_the_standby_rules_and_its_del_leaves_none() {
    assert_release_takes_over_the_standby_rules("0.8.0");
}

fn assert_release_takes_over_the_standby_rules(version: &str) {
    let released = Plugins::released(version);
    let host = Host::new();
    let _outside = host.outside();
    let (sandbox, confs) = connect(&host, &Plugins::under_test(), 1);
    for command in ["REPAIR", "CHECK"] {
        confs
            .iter()
            .for_each(|conf| host.call(command, conf, &sandbox).with_plugins(&released).run().succeeds_silently());
    }
    confs.iter().for_each(|conf| host.check(conf, &sandbox).succeeds_silently());

    for conf in confs.iter().rev() {
        host.call("DEL", conf, &sandbox).with_plugins(&released).run().succeeds_silently();
    }
    assert_eq!(host.ruleset().mentions("10.1.1."), [""; 0]);
}
