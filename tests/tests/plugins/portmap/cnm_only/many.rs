//! Ranges of many ports. `make bench` measures their speed.

use cnm_tests::{Conf, Host, KillPoint, Sandbox, SystemCalls, UPLINK};
use serde_json::Value;

use crate::portmap::{mapping, network, portmap, strict, wait_for_outside};

const BACKENDS: [&str; 2] = ["nftables", "iptables"];
const FIRST: u16 = 20_000;

/// `count` ports that lead to the same ports of the container.
fn range(count: u16) -> Vec<Value> {
    (FIRST..FIRST + count).map(|port| mapping(port, port, "tcp")).collect()
}

/// Attaches a container, and creates the rules that all containers share. Returns a configuration with `count` ports.
fn attach_with_ports(host: &Host, backend: &str, count: u16) -> (Sandbox, Conf) {
    let web = network("web", 2);
    let (one, first) = host.attach(&web, "one");
    let conf = |mappings: &[Value]| portmap(&web, mappings).with("backend", backend).prev_result(&first);
    host.add(&conf(&[mapping(1, 1, "tcp")]), &one).succeeds();
    host.del(&conf(&[]), &one).succeeds_silently();
    (one, conf(&range(count)))
}

#[test]
fn check_names_a_missing_port_and_add_restores_it() {
    let host = Host::new();
    let (one, conf) = attach_with_ports(&host, "nftables", 2_000);
    host.add(&conf, &one).succeeds();
    host.run("nft delete element inet cnm ports4 { tcp . 21000 }");
    host.check(&conf, &one).fails_with(100, &["element tcp . 21000 of map ports4"]);
    host.add(&conf, &one).succeeds();
    host.check(&conf, &one).succeeds_silently();
}

#[test]
fn a_range_with_a_used_port_is_refused() {
    for backend in BACKENDS {
        let host = Host::new();
        let (one, conf) = attach_with_ports(&host, backend, 2_000);
        let (two, second) = host.attach(&network("web", 2), "two");
        let taken = portmap(&network("web", 2), &[mapping(21_000, 80, "tcp")]).with("backend", backend);
        host.add_chained(&taken, &two, &second).succeeds();
        let before = host.snapshot();
        host.add(&strict(conf), &one).fails_with(999, &["port 21000/tcp of the host", "two"]);
        host.assert_unchanged(&before);
    }
}

/// ADD and DEL of many ports need several nftables transactions.
#[test]
fn del_removes_the_ports_that_a_killed_add_or_del_has_left() {
    let host = Host::new();
    let (one, conf) = attach_with_ports(&host, "nftables", 500);
    let before = host.snapshot();
    let (calls_of_add, outcome) = SystemCalls::count(host.call("ADD", &conf, &one));
    outcome.succeeds();
    let (calls_of_del, outcome) = SystemCalls::count(host.call("DEL", &conf, &one));
    outcome.succeeds_silently();
    host.assert_unchanged(&before);
    let mut partial = 0;
    for (verb, calls) in [("ADD", calls_of_add), ("DEL", calls_of_del)] {
        for part in 1..6 {
            if verb == "DEL" {
                host.add(&conf, &one).succeeds();
            }
            let point = KillPoint { system_call: "sendto".into(), number: calls.0["sendto"] * part / 6 };
            let outcome = point.kill(host.call(verb, &conf, &one));
            assert_eq!(outcome.status.code(), None, "{verb} is killed at {point:?}");
            let left = |map: &str| host.run(&format!("nft list map inet cnm {map}")).matches("tcp . ").count();
            partial += usize::from((1..1_000).contains(&(left("ports4") + left("ports6"))));
            if verb == "ADD" {
                // A second ADD completes the first.
                host.add(&conf, &one).succeeds();
                host.check(&conf, &one).succeeds_silently();
            }
            host.del(&conf, &one).succeeds_silently();
            host.assert_unchanged(&before);
        }
    }
    assert!(partial >= 8, "only {partial} of 10 calls were killed between two transactions");
}

/// Thousands of ports with each backend.
mod slow {
    use super::*;

    #[test]
    fn all_ports_of_a_range_are_reachable_until_del() {
        for backend in BACKENDS {
            let host = Host::new();
            let outside = host.outside();
            let (one, conf) = attach_with_ports(&host, backend, 10_000);
            wait_for_outside(&one);
            let before = host.snapshot();
            host.add(&conf, &one).succeeds();
            host.check(&conf, &one).succeeds_silently();
            let ports = [FIRST, FIRST + 5_000, FIRST + 9_999];
            for port in ports {
                let echo = one.echo_on(port);
                for server in UPLINK {
                    assert!(outside.query_tcp((server, port)).is_some(), "{backend}: {server}, port {port}");
                    assert_eq!(outside.query_tcp((server, port ^ 1)), None, "{backend}: another port of the container");
                }
                drop(echo);
            }
            host.del(&conf, &one).succeeds_silently();
            let _echoes = ports.map(|port| one.echo_on(port));
            for port in ports {
                assert_eq!(outside.query_tcp((UPLINK[0], port)), None, "{backend}: port {port} after DEL");
            }
            host.assert_unchanged(&before);
        }
    }

    #[test]
    fn the_number_of_system_calls_is_proportional_to_the_number_of_ports() {
        for backend in BACKENDS {
            let host = Host::new();
            let counts = [1_000, 2_000].map(|count| {
                let (one, conf) = attach_with_ports(&host, backend, count);
                let counts = ["ADD", "CHECK", "DEL"].map(|verb| {
                    let (calls, outcome) = SystemCalls::count(host.call(verb, &conf, &one));
                    outcome.succeeds();
                    calls.0.values().sum::<usize>()
                });
                host.del(&network("web", 2), &one).succeeds_silently();
                one.delete();
                counts
            });
            for ((half, whole), verb) in counts[0].into_iter().zip(counts[1]).zip(["ADD", "CHECK", "DEL"]) {
                assert!(
                    whole * 10 <= half * 22,
                    "{backend}: {verb} makes {half} calls for 1,000 ports, {whole} for 2,000"
                );
            }
        }
    }
}
