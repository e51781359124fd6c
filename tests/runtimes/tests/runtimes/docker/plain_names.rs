//! Containers without `--dns`: `cnm-resolver` takes their queries first, and passes the unknown names on to Docker.

use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use cnm_runtime_tests::Docker;
use cnm_tests::daemons::list_daemons;
use cnm_tests::dns_messages::{TRANSPORTS, UpstreamServer, describe, exchange, query};
use cnm_tests::{DnsReply, Host, OUTSIDE, Root, Sandbox, eventually, try_eventually};
use simple_dns::TYPE;

use super::{CREATE, DNS, address};
use crate::services::client::{ClientPrograms, RESOLVER};
use crate::services::host::ServiceHost;

/// The host's DNS server, which responds to most names with its own address.
const UPSTREAM: &str = "127.0.0.53";

/// Checks the response to one query by UDP and to one by TCP.
#[track_caller]
fn assert_response(client: &Sandbox, name: &str, expected: &str) {
    for transport in TRANSPORTS {
        let response = exchange(client, RESOLVER, transport, &query(name, TYPE::A)).expect("a response");
        assert_eq!(describe(&response), expected, "{} asks for {name} by {transport:?}", client.label());
    }
}

fn start_upstream_server(host: &Host) -> UpstreamServer {
    host.write_file("/etc/resolv.conf", format!("nameserver {UPSTREAM}\n"));
    UpstreamServer::start(host, UPSTREAM)
}

/// Runs `db` in the overlay, and returns its address once the resolver knows it.
fn run_db(docker: &Docker, client: &Sandbox) -> String {
    drop(docker.run_container("db", "--network shop --network-alias store"));
    client.assert_resolves(RESOLVER, "tasks.db", &[address(docker, "db")]);
    address(docker, "db").to_string()
}

#[test]
fn dockers_other_names_still_work() {
    let docker = Docker::start(Box::new(Host::with_root(&Root::with_docker())));
    let _outside = docker.outside();
    let _upstream = start_upstream_server(&docker);
    docker.command(CREATE);
    docker.command("network create --subnet 10.71.0.0/24 local");
    let app = docker.run_container("app", "--network shop --stop-timeout 0");
    let db = run_db(&docker, &app);
    drop(docker.run_container("cache", "--network local --ip 10.71.0.9 --network-alias store"));
    let assert_only_overlay = |app: &Sandbox| {
        for (name, expected) in [("db", &*db), ("store", &db), ("cache", UPSTREAM), ("www.example.com", UPSTREAM)] {
            assert_response(app, name, expected);
        }
        assert_response(app, "nxdomain.example.com", "NameError");
    };
    assert_only_overlay(&app);

    // The bridge network's `store` wins over the overlay's.
    let assert_both_networks = |app: &Sandbox| {
        app.assert_resolves(RESOLVER, "store", &[[10, 71, 0, 9].into()]);
        for (name, expected) in [("db", &*db), ("tasks.db", &db), ("store", "10.71.0.9"), ("cache", "10.71.0.9")] {
            assert_response(app, name, expected);
        }
        assert_response(app, "www.example.com", UPSTREAM);
        assert_eq!(app.resolve_address(RESOLVER, [10, 71, 0, 9].into()), Ok(vec!["cache.local".to_owned()]));
    };
    docker.command("network connect local app");
    assert_both_networks(&app);
    drop(app);
    docker.command("restart app");
    let app = docker.container("app");
    assert_both_networks(&app);

    docker.command("network disconnect shop app");
    assert_response(&app, "cache", "10.71.0.9");
    assert_response(&app, "tasks.db", UPSTREAM);
    eventually("nothing of the resolver is left", || {
        let state = ["nft list tables", "ip route", "ss -Hlntup"].map(|command| app.run(command)).concat();
        if ["cnm", DNS].iter().any(|text| state.contains(text)) { Err(state) } else { Ok(()) }
    });
    docker.command("network connect shop app");
    assert_both_networks(&app);
    docker.command("network disconnect local app");
    assert_only_overlay(&app);

    drop(app);
    docker.command("rm --force app db");
    eventually("the resolver has ended", || {
        let left = (list_daemons(&docker.processes()), docker.try_run("find /run/cnm-dns -type f -size +0").text());
        if left.0.is_empty() && left.1.is_empty() { Ok(()) } else { Err(format!("{left:?}")) }
    });
}

#[test]
fn a_late_dockerd_does_not_turn_its_name_into_the_overlays() {
    let docker = Docker::start(Box::new(Host::with_root(&Root::with_docker())));
    let _outside = docker.outside();
    // An upstream server that never responds makes Docker silent about each name that it does not have.
    docker.write_file("/etc/resolv.conf", format!("nameserver {UPSTREAM}\n"));
    let _silent = docker.enter(|| UdpSocket::bind((UPSTREAM, 53))).unwrap();
    docker.command(CREATE);
    docker.command("network create --subnet 10.71.0.0/24 local");
    let app = docker.run_container("app", "--network shop --stop-timeout 0");
    docker.command("network connect local app");
    let db = run_db(&docker, &app);
    drop(docker.run_container("cache", "--network local --ip 10.71.0.9 --network-alias store"));
    let ask =
        |name: &str| describe(&exchange(&app, RESOLVER, TRANSPORTS[0], &query(name, TYPE::A)).expect("a response"));
    assert_eq!(ask("db"), db);

    docker.shell("kill -STOP $(cat /run/docker.pid)");
    // The other threads still answer until the one that got the signal is scheduled.
    eventually("all threads of dockerd have stopped", || {
        let states = docker.shell("grep -h ^State: /proc/$(cat /run/docker.pid)/task/*/status");
        if states.lines().all(|state| state.contains("stopped")) { Ok(()) } else { Err(states) }
    });
    let while_late = ["store", "db", "tasks.db"].map(ask);
    docker.shell("kill -CONT $(cat /run/docker.pid)");
    assert_eq!(while_late, ["ServerFailure", &db, &db]);
    assert_eq!(ask("store"), "10.71.0.9");
}

#[test]
fn the_option_dns_still_chooses_the_upstream_server() {
    let docker = Docker::start(Box::new(Host::with_root(&Root::with_docker())));
    let outside = docker.outside();
    let _upstream = start_upstream_server(&docker);
    let _own_server = outside.start_dns_server_with(|_, _| DnsReply::Address(Ipv4Addr::new(192, 0, 2, 80)));
    docker.command(CREATE);
    let own = docker.run_container("own", &format!("--network shop --dns {}", OUTSIDE[0]));
    let former = docker.run_container("former", &format!("--network shop --dns {DNS}"));
    let db = run_db(&docker, &own);

    assert_response(&own, "db", &db);
    assert_eq!(own.resolve_in_order(RESOLVER, "www.example.com"), Ok(vec![[192, 0, 2, 80].into()]));
    // Docker sends these queries back to the resolver, which must not pass them on to Docker again.
    for (name, expected) in [("db", &*db), ("www.example.com", UPSTREAM), ("nxdomain.example.com", "NameError")] {
        assert_response(&former, name, expected);
    }
}

#[test]
fn an_upgrade_of_the_resolver_loses_no_query() {
    let docker = Docker::start(Box::new(Host::with_root(&Root::with_docker())));
    let _outside = docker.outside();
    let _upstream = start_upstream_server(&docker);
    docker.plugins().copy_to(&docker, "/root/cnm");
    for plugin in ["dnsname", "firewall", "host-local", "portmap", "tuning", "vxlan-overlay"] {
        docker.run(&format!("ln /root/cnm/cnm-plugins /root/cnm/{plugin}"));
    }
    docker.replace_driver("/root/cnm/cnm");
    docker.command(CREATE);
    let app = docker.run_container("app", "--network shop");
    let db = run_db(&docker, &app);

    let is_done = AtomicBool::new(false);
    let upgrade = || {
        docker.shell("cd /root/cnm; cp cnm-resolver new; mv new cnm-resolver");
        try_eventually(|| match list_daemons(&docker.processes()) {
            daemons if daemons == [("cnm-resolver", false)] => Ok(()),
            daemons => Err(format!("{daemons:?}")),
        })
    };
    thread::scope(|scope| {
        for (name, expected) in [("db", &*db), ("www.example.com", UPSTREAM)] {
            let (app, is_done) = (&app, &is_done);
            scope.spawn(move || {
                while !is_done.load(Ordering::Relaxed) {
                    assert_response(app, name, expected);
                }
            });
        }
        let upgraded = (0..3).try_for_each(|_| upgrade());
        is_done.store(true, Ordering::Relaxed);
        upgraded.expect("the resolver executes its new binary");
    });
    let binaries = docker.shell("readlink /proc/[0-9]*/exe || true");
    assert!(binaries.lines().any(|binary| binary == "/root/cnm/cnm-resolver"), "{binaries}");
}

#[test]
fn one_retry_is_enough_after_a_crash_of_the_resolver() {
    let host = Host::with_root(&Root::with_docker());
    let _outside = host.outside();
    let _upstream = start_upstream_server(&host);
    let host = ServiceHost::with_docker(&host);
    host.start_watcher();
    host.create_overlay("");
    let app = host.run_client("app");
    let own: IpAddr = host.address("app");
    app.assert_resolves(RESOLVER, "tasks.app", &[own]);

    // By default, glibc sends a query twice. `use-vc` selects TCP.
    let programs = ClientPrograms::new(&app);
    for options in ["attempts:2", "use-vc"] {
        host.kill_processes("cnm-resolver");
        let lookups =
            [("tasks.app", own.to_string()), ("www.example.com", UPSTREAM.to_owned())].map(|(name, expected)| {
                (programs.start(&format!("env RES_OPTIONS={options} getent ahostsv4 {name}")), expected)
            });
        for (lookup, expected) in lookups {
            let addresses = lookup.finish().expect_success();
            assert!(addresses.starts_with(&expected), "{options}: {addresses}");
        }
    }
}

#[test]
fn a_container_that_leaves_the_overlay_after_a_crash_of_the_resolver_has_dockers_dns() {
    let docker = Docker::start(Box::new(Host::with_root(&Root::with_docker())));
    let _outside = docker.outside();
    docker.command(CREATE);
    docker.command("network create --subnet 10.71.0.0/24 local");
    let app = docker.run_container("app", "--network local --ip 10.71.0.9 --stop-timeout 0");
    docker.command("network connect shop app");
    app.assert_resolves(RESOLVER, "tasks.app", &[address(&docker, "app")]);
    assert!(app.resolve(RESOLVER, "vip.app").is_ok_and(|addresses| !addresses.is_empty()));

    docker.kill_processes("cnm-resolver");
    docker.command("network disconnect shop app");
    let tables = app.run("nft list tables");
    assert!(!tables.contains("cnm"), "{tables}");
    assert_response(&app, "app", "10.71.0.9");
}
