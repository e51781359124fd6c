//! `cnm trace` with a Docker container whose DNS queries miss cnm's resolver.

use cnm_runtime_tests::Docker;
use cnm_tests::connectivity::NamedServer;
use cnm_tests::trace::{Outage, Shell};
use cnm_tests::{DnsReply, Host, OUTSIDE, Root};

#[test]
fn a_docker_container_whose_queries_miss_cnms_resolver_gets_a_remedy() {
    let docker = Docker::start(Box::new(Host::with_root(&Root::with_docker())));
    let shell = Shell::with_runner(&docker, |script| docker.try_shell(script));
    let outside = docker.outside();
    let _upstream = outside.start_dns_server_with(|_, _| DnsReply::NoName);
    docker.write_file("/etc/resolv.conf", format!("nameserver {}\n", OUTSIDE[0]));
    docker.command("network create -d cnm-overlay --ipam-driver cnm-overlay --subnet 10.94.0.0/16 shop");
    let _app = docker.run_container("app", "--stop-timeout 0 --env RES_OPTIONS=timeout:1 --network shop");
    shell.run("cnm check shop app");
    let web = docker.run_container("web", "--network shop --network-alias api");
    let _server = NamedServer::start(&web, 80, "server");
    shell.run("cnm check shop web");

    let assert_remedy_helps = |to: &str, words: &[&'static str]| {
        let lookup = || docker.try_command("exec app busybox timeout 3 busybox nslookup -type=a vip.api");
        assert!(!lookup().status.success(), "{words:?}");
        let report = shell.trace(&format!("cnm trace app {to}"));
        Outage::default().cause("name", words).assert_named_in(&report);
        shell.run(report["cause"]["advice"].as_str().expect("advice"));
        shell.run("cnm check shop app");
        let report = shell.trace(&format!("cnm trace app {to}"));
        assert_eq!(report["verdict"], "reached", "{report}");
        assert!(lookup().status.success(), "{words:?}");
    };
    assert_eq!(shell.trace("cnm trace app 127.0.0.11:53/udp")["verdict"], "reached");

    docker.container("app").run("nft delete table inet cnm-resolver");
    assert_remedy_helps("vip.api:80", &["cnm's setup has been changed", "cnm repair shop"]);
    docker.kill_processes("cnm-resolver");
    assert_remedy_helps("web:80", &["127.0.0.11 is not running", "cnm repair shop"]);
    docker.command("rm --force app web");
}
