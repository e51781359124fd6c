//! Readiness and virtual addresses with podman's health checks.

use cnm_runtime_tests::{RootlessPodman, Systemd};
use cnm_tests::{Host, Root, eventually};

use crate::services::client::RESOLVER;
use crate::services::deployment;
use crate::services::host::{DNS_FILE, ServiceHost};
use crate::services::readiness::{self, Observer};

#[test]
fn only_a_crash_loses_requests() {
    deployment::assert_only_a_crash_loses_requests(&Root::with_podman(), |host| ServiceHost::with_podman(host));
}

#[test]
fn names_virtual_addresses_and_ingress_use_the_most_ready_replicas() {
    readiness::assert_ranks_hold_on_two_hosts(&Root::with_podman(), |host| ServiceHost::with_podman(host));
}

#[test]
fn a_bridge_network_follows_the_health_without_events() {
    let host = Host::with_root(&Root::with_podman());
    let host = ServiceHost::with_polled_podman(&host);
    host.start_watcher();
    host.command("network create -d cnm-bridge shop");
    let observer = Observer::new(&host);
    readiness::assert_ranks(&observer, &host, &host, "");
    readiness::assert_the_watcher_catches_up(&observer, &host);
}

/// podman's defaults: systemd's timers run the checks, and the events are in the journal.
#[test]
fn the_watcher_follows_the_checks_that_systemd_runs() {
    let host = Host::with_root(&Root::with_podman());
    host.plugins().copy_to(&host, "/root/cnm");
    let host = Systemd::with_engines(host, "h1");
    host.run("/root/cnm/cnm install");
    host.run("systemctl start cnm-repair");
    host.run(&format!("podman import {} busybox", host.image()));
    host.run("podman network create -d cnm-bridge --subnet 10.89.70.0/24 shop");
    let run = "podman run -d --pull=never --network shop --network-alias api";
    host.run(&format!("{run} --name one --ip 10.89.70.11 busybox sleep 600"));
    let health = "--health-cmd sh</tmp/check --health-interval 1s --health-retries 1";
    host.run(&format!("{run} --name two --ip 10.89.70.12 {health} busybox sleep 600"));
    let pid = host.run("podman inspect --format {{.State.Pid}} one");
    let client = host.sandbox_of_process("one", pid.trim().parse().expect("a process id"));
    let [one, two] = [11, 12].map(|last| [10, 89, 70, last].into());

    client.assert_resolves(RESOLVER, "api", &[one]);
    host.run("podman exec two busybox touch /tmp/check");
    client.assert_resolves(RESOLVER, "api", &[one, two]);
    host.run("podman exec two busybox rm /tmp/check");
    client.assert_resolves(RESOLVER, "api", &[one]);
    let service = host.run("systemctl status --full cnm-repair");
    assert!(service.contains("--events-backend journald events"), "{service}");
    host.run("podman rm --force --time 0 one two");
}

/// podman reports no stop signal, so the replica must be out before it gets one.
#[test]
fn a_shutdown_marks_all_containers_as_stopping_before_it_stops_one() {
    let host = Host::with_root(&Root::with_podman());
    host.plugins().copy_to(&host, "/root/cnm");
    host.write_file("/root/api/serve", "trap 'cp /dns/networks/shop /srv/at-signal; exit' TERM\nsleep 600 &\nwait\n");
    let host = Systemd::with_engines(host, "h1");
    host.run("/root/cnm/cnm install");
    host.run("systemctl start cnm-repair cnm-shutdown podman-restart");
    host.run(&format!("podman import {} busybox", host.image()));
    host.run("podman network create -d cnm-bridge shop");
    host.run("cnm sandbox create plain");
    host.run("cnm connect shop plain");
    let volumes = "-v /root/api:/srv -v /run/cnm-dns:/dns:ro";
    host.run(&format!("podman run -d --pull=never --restart always --network shop {volumes} busybox sh /srv/serve"));
    let names = || host.run(&format!("cat {DNS_FILE}"));
    eventually("the replica is ready", || if names().contains('!') { Err(names()) } else { Ok(()) });

    // Outside of tests, podman starts each container in such a scope.
    let order = host.run("systemd-run --scope --unit libpod-1 systemctl show --property Before libpod-1.scope");
    assert!(order.contains("cnm-shutdown.service"), "{order}");

    // An upgrade restarts the units.
    host.run("systemctl restart cnm-repair cnm-shutdown");
    assert!(!names().contains('!'), "{}", names());

    let names = host.shut_down().read_file("/root/api/at-signal").expect("the replica has got its signal");
    assert_eq!(names.matches("!stopping").count(), 2, "{names}");
}

#[test]
fn a_replica_stays_ready_without_its_pid_file() {
    let host = Host::with_root(&Root::with_podman());
    let host = ServiceHost::with_polled_podman(&host);
    host.start_watcher();
    host.command("network create -d cnm-bridge shop");
    let observer = Observer::new(&host);
    host.run_replica("one", "--pidfile /run/one.pid");
    host.run_replica("two", "");
    host.wait_for_health("one", "healthy");
    observer.assert_serving(&[(&host, "one")]);

    host.run("rm /run/one.pid");
    host.command("pause one");
    host.command("unpause one");
    host.wait_for_health("two", "healthy");
    observer.assert_serving(&[(&host, "one"), (&host, "two")]);
}

#[test]
fn replicas_keep_their_health_while_podman_hangs() {
    let host = Host::with_root(&Root::with_podman());
    let host = ServiceHost::with_polled_podman(&host);
    host.start_watcher();
    host.command("network create -d cnm-bridge shop");
    let observer = Observer::new(&host);
    host.run_replica("one", "");
    host.run_replica("two", "");
    host.wait_for_health("one", "healthy");
    observer.assert_serving(&[(&host, "one")]);
    let one = host.address("one");

    host.write_file("/root/hung", "#!/bin/sh\nexec sleep 600\n");
    host.shell("chmod +x /root/hung; mv /usr/bin/podman /root/podman; mv /root/hung /usr/bin/podman");
    readiness::wait_for_warning("podman", true, || host.try_cnm(&[], "status").text());
    assert_eq!(observer.client.resolve(RESOLVER, "api"), Ok(vec![one]));

    host.shell("mv /root/podman /usr/bin/podman");
    host.wait_for_health("two", "healthy");
    observer.assert_serving(&[(&host, "one"), (&host, "two")]);
    readiness::wait_for_warning("podman", false, || host.try_cnm(&[], "status").text());
}

/// A script stands for the later podman. It refuses options of conmon's exit command in the words of podman 5 and 6.
#[test]
fn health_is_followed_after_an_upgrade_to_a_podman_with_fewer_options() {
    const LATER_PODMAN: &str = r#"#!/bin/sh
case "$*" in
*--db-backend*) echo 'Error: unknown flag: --db-backend' >&2; exit 125 ;;
*--transient-store*) echo 'Error: unknown flag: --transient-store' >&2; exit 125 ;;
*--network-backend*) echo 'Error: unsupported network backend "cni", only netavark is supported' >&2; exit 125 ;;
esac
exec /opt/podman "$@""#;
    let host = Host::with_root(&Root::with_podman());
    let host = ServiceHost::with_podman(&host);
    host.command("network create -d cnm-bridge shop");
    let observer = Observer::new(&host);
    host.run_replica("one", "");
    host.run_replica("two", "");
    host.write_file("/root/later", LATER_PODMAN);
    host.shell("chmod +x /root/later; mv /usr/bin/podman /opt; mv /root/later /usr/bin/podman");

    host.start_watcher();
    host.wait_for_health("one", "healthy");
    host.wait_for_health("two", "healthy");
    observer.assert_serving(&[(&host, "one"), (&host, "two")]);
    host.set_flag("two", "sick");
    host.wait_for_health("two", "unhealthy");
    observer.assert_serving(&[(&host, "one")]);
    eventually("the watcher gets podman's events", || match host.processes() {
        processes if format!("{processes:?}").contains("events --format json") => Ok(()),
        processes => Err(format!("{processes:?}")),
    });
}

#[test]
fn endpoint_mode_vip_gives_aliases_their_virtual_address() {
    let host = Host::with_root(&Root::with_podman());
    let host = ServiceHost::with_podman(&host);
    let _outside = host.outside();
    for driver in ["cnm-bridge", "overlay --subnet 10.94.0.0/16"] {
        host.command(&format!("network create -d {driver} -o endpoint_mode=vip shop"));
        readiness::assert_aliases_have_virtual_addresses(&host);
        host.command("rm --force --time 0 client one two");
        host.command("network rm shop");
    }
}

#[test]
fn a_user_has_virtual_addresses_and_drains_a_replica() {
    let podman = RootlessPodman::new();
    let _outside = podman.outside();
    podman.command("network create -d cnm-bridge shop");
    podman.command("run -d --name client --network shop local/busybox sleep 1000");
    for name in ["one", "two"] {
        let options = format!("--name {name} --hostname {name} --network shop --network-alias api");
        podman.command(&format!("run -d {options} local/busybox httpd -f -p 80 -h /etc"));
    }
    let assert_serving = |expected: &[&str]| {
        let urls = "http://api.vip.internal/hostname ".repeat(30);
        eventually(&format!("{expected:?} respond"), || {
            let finished = podman.try_command(&format!("exec client wget -q -O - {urls}"));
            let text = finished.text();
            let names = Vec::from_iter(["one", "two"].into_iter().filter(|name| text.contains(name)));
            if finished.status.success() && names == expected { Ok(()) } else { Err(text + &finished.error_text()) }
        });
    };

    assert_serving(&["one", "two"]);
    let _ = podman.try_run_as_user("/opt/cni/bin/cnm drain two").expect_success();
    assert_serving(&["one"]);
    let _ = podman.try_run_as_user("/opt/cni/bin/cnm drain --undo two").expect_success();
    assert_serving(&["one", "two"]);
    podman.command("rm --force --time 0 client one two");
}
