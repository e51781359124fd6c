//! What runtimes send in ordinary work, and the reference plugin accepts.

use cnm_tests::{AddResult, Conf, Host, Outcome, Sandbox, UPLINK};
use serde_json::{Value, json};

use crate::portmap::{mapping, network, portmap, strict, wait_for_outside};

const BACKENDS: [&str; 2] = ["nftables", "iptables"];

fn at(host_ip: &str, port: u16, target: u16) -> Value {
    json!({"hostIP": host_ip, "hostPort": port, "containerPort": target, "protocol": "tcp"})
}

#[test]
fn a_taken_port_is_handed_over_when_its_first_publisher_is_deleted() {
    for (backend, host_ip) in BACKENDS.into_iter().flat_map(|backend| [(backend, ""), (backend, UPLINK[0])]) {
        let (host, web) = (Host::new(), network("web", 1));
        let outside = host.outside();
        let conf =
            |ip, target| portmap(&web, &[at(ip, 8080, target), mapping(53, target, "udp")]).with("backend", backend);
        let [(old, old_result), (new, new_result)] = ["old", "new"].map(|name| host.attach(&web, name));
        wait_for_outside(&old);
        let (old_conf, new_conf) = (conf("", 80), conf(host_ip, 81));
        host.add_chained(&old_conf, &old, &old_result).succeeds();
        host.add_chained(&strict(new_conf.clone()), &new, &new_result)
            .fails()
            .assert_contains(&["published by another container"]);
        let result = host.add_chained(&new_conf, &new, &new_result).succeeds();
        host.check(&new_conf.clone().prev_result(&result), &new).succeeds_silently();

        let answers =
            || [outside.query_tcp((UPLINK[0], 8080)), outside.query_udp((UPLINK[0], 53))].map(|it| it.is_some());
        let _newcomer = new.echo_on(81);
        assert_eq!(answers(), [false; 2], "{backend} {host_ip}: the first publisher has no server yet");
        let server = old.echo_on(80);
        assert_eq!(answers(), [true; 2], "{backend} {host_ip}");
        drop(server);

        host.del(&old_conf, &old).succeeds_silently();
        assert_eq!(answers(), [true; 2], "{backend} {host_ip}: only the newcomer has a server");
        host.check(&new_conf.clone().prev_result(&result), &new).succeeds_silently();
        host.del(&new_conf, &new).succeeds_silently();
        assert!(!host.run("nft list ruleset").contains("8080"), "{backend} {host_ip}");
    }
}

#[test]
fn the_first_publisher_keeps_its_port_when_a_waiting_container_is_deleted() {
    for backend in BACKENDS {
        let (host, web) = (Host::new(), network("web", 1));
        let outside = host.outside();
        let conf = portmap(&web, &[mapping(8080, 80, "tcp")]).with("backend", backend);
        let [publisher, waiting] = ["publisher", "waiting"].map(|name| {
            let (sandbox, result) = host.attach(&web, name);
            host.add_chained(&conf, &sandbox, &result).succeeds();
            sandbox
        });
        let _server = publisher.echo_on(80);
        host.del(&conf, &waiting).succeeds_silently();
        assert!(outside.query_tcp((UPLINK[0], 8080)).is_some(), "{backend}");
    }
}

#[test]
fn the_first_publisher_keeps_its_port_when_it_is_added_again_with_other_settings() {
    for backend in BACKENDS {
        let (host, web) = (Host::new(), network("web", 1));
        let outside = host.outside();
        let conf = portmap(&web, &[mapping(8080, 80, "tcp")]).with("backend", backend);
        let [(publisher, result), (waiting, other)] = ["publisher", "waiting"].map(|name| host.attach(&web, name));
        host.add_chained(&conf, &publisher, &result).succeeds();
        host.add_chained(&conf, &waiting, &other).succeeds();
        host.add_chained(&conf.with("masqAll", true), &publisher, &result).succeeds();
        let _server = publisher.echo_on(80);
        assert!(outside.query_tcp((UPLINK[0], 8080)).is_some(), "{backend}");
    }
}

fn add_as_nerdctl(host: &Host, conf: &Conf, (sandbox, result): &(Sandbox, AddResult)) -> Outcome {
    let previous = json!({"cniVersion": "1.0.0", "ips": [{"address": result.addresses()[0]}]});
    let conf = conf.clone().version("1.0.0").prev_result(&previous);
    host.call("ADD", &conf, sandbox).args("IgnoreUnknown=1;NERDCTL_CNI_DHCP_HOSTNAME=web").run()
}

#[test]
fn nerdctl_finds_its_automatic_ports_in_iptables_and_takes_no_port_away() {
    let (host, web) = (Host::new(), network("web", 1));
    let [one, two, three] = ["one", "two", "three"].map(|name| host.attach(&web, name));
    add_as_nerdctl(&host, &portmap(&web, &[at("0.0.0.0", 49153, 80)]), &one).succeeds();
    add_as_nerdctl(&host, &portmap(&web, &[at("0.0.0.0", 8080, 80)]), &two).succeeds();
    let rules = host.run("iptables -t nat -S CNI-HOSTPORT-DNAT");
    assert!(rules.contains("--dports 49153") && !rules.contains("8080"), "{rules}");

    // The gateway modes and later containers find the port in nftables.
    assert!(host.run("nft list map inet cnm published4").contains("49153"));

    for ports in [&[at("0.0.0.0", 8080, 80)][..], &[at("0.0.0.0", 49154, 81), at("0.0.0.0", 8080, 80)]] {
        add_as_nerdctl(&host, &portmap(&web, ports), &three).fails().assert_contains(&["8080/tcp is published by"]);
    }
}

#[test]
fn a_port_at_the_ipv6_loopback_address_answers_a_client_with_another_source_address() {
    for backend in BACKENDS {
        let (host, web) = (Host::new(), network("web", 1));
        let outside = host.outside();
        let (pod, result) = host.attach(&web, "pod");
        wait_for_outside(&pod);
        let _server = pod.echo_on(80);
        let conf = portmap(&web, &[at("::1", 8080, 80)]).with("backend", backend);
        host.add_chained(&strict(conf.clone()), &pod, &result).fails().assert_contains(&["use 127.0.0.1"]);
        host.add_chained(&conf, &pod, &result).succeeds();
        host.run(&format!("ip -6 route replace local ::1 dev lo table local src {} metric 0", UPLINK[1]));
        host.run("ip -6 route delete local ::1 dev lo table local proto kernel");
        assert_eq!(host.query_tcp(("::1", 8080)), UPLINK[1].parse().ok(), "{backend}");
        assert_eq!(outside.query_tcp((UPLINK[1], 8080)), None, "{backend}");
    }
}

#[test]
fn ports_that_a_network_cannot_have_are_left_out_with_a_warning() {
    let (host, web) = (Host::new(), Conf::bridge("web").subnet("10.1.1.0/24").with_nat());
    let outside = host.outside();
    let (pod, result) = host.attach(&web, "pod");
    let _server = pod.echo_on(80);
    let ports = [at("", 8080, 80), at("0.0.0.0", 8080, 81), at("2001:db8:51::1", 8081, 80), at("::", 8082, 80)];
    let added = host.add_chained(&portmap(&web, &ports), &pod, &result);
    added.succeeds();
    assert_eq!(added.stderr.matches("warning: not published").count(), 3, "{}", added.stderr);
    assert_eq!([8080, 8081, 8082].map(|port| outside.query_tcp((UPLINK[0], port)).is_some()), [true, false, false]);
}

#[test]
fn a_warning_that_cannot_be_written_does_not_stop_the_add() {
    let (host, web) = (Host::new(), Conf::bridge("web").subnet("10.1.1.0/24").with_nat());
    let outside = host.outside();
    let (pod, result) = host.attach(&web, "pod");
    let _server = pod.echo_on(80);
    host.write_file("/run/full-stderr", "exec \"$@\" 2>/dev/full");
    let conf = portmap(&web, &[at("::", 8082, 80), at("", 8080, 80)]).prev_result(&result);

    host.call("ADD", &conf, &pod).with_wrapper("/bin/sh /run/full-stderr").run().succeeds();

    assert!(outside.query_tcp((UPLINK[0], 8080)).is_some());
}
