//! Readiness and virtual addresses with Docker's health checks.

use cnm_runtime_tests::Systemd;
use cnm_tests::{Host, Root, eventually};

use crate::services::client::RESOLVER;
use crate::services::deployment;
use crate::services::host::{DNS_FILE, ServiceHost};
use crate::services::readiness::{self, Observer, wait_for_warning};

/// Starts Docker, the watcher, a client, and the healthy replicas `one` and `two`.
fn start_service(host: &Host) -> (ServiceHost<'_>, Observer<'_>) {
    let host = ServiceHost::with_docker(host);
    host.start_watcher();
    host.create_overlay("");
    let observer = Observer::new(&host);
    host.run_replica("one", "");
    host.run_replica("two", "");
    host.wait_for_health("one", "healthy");
    host.wait_for_health("two", "healthy");
    observer.assert_serving(&[(&host, "one"), (&host, "two")]);
    (host, observer)
}

#[test]
fn only_a_crash_loses_requests() {
    deployment::assert_only_a_crash_loses_requests(&Root::with_docker(), |host| ServiceHost::with_docker(host));
}

#[test]
fn names_virtual_addresses_and_ingress_use_the_most_ready_replicas() {
    readiness::assert_ranks_hold_on_two_hosts(&Root::with_docker(), |host| ServiceHost::with_docker(host));
}

#[test]
fn only_the_stop_signal_takes_a_replica_out() {
    let host = Host::with_root(&Root::with_docker());
    let _outside = host.outside();
    let (host, observer) = start_service(&host);

    // The watcher handles the events in order, so it has seen the first signal when `two` is out.
    host.command("kill --signal HUP one");
    host.set_flag("two", "linger");
    host.shell("docker stop --time 600 two >/dev/null 2>&1 &");
    observer.assert_serving(&[(&host, "one")]);
    host.command("kill two");
    host.command("start two");
    observer.assert_serving(&[(&host, "one"), (&host, "two")]);

    // The replica survives its stop signal, twice.
    for _ in 0..2 {
        host.command("kill --signal TERM two");
        observer.assert_serving(&[(&host, "one")]);
        host.cnm("drain --undo two");
        observer.assert_serving(&[(&host, "one"), (&host, "two")]);
    }
}

#[test]
fn stopping_lasts_as_long_as_the_run_that_got_the_signal() {
    let host = Host::with_root(&Root::with_docker());
    let _outside = host.outside();
    let (host, observer) = start_service(&host);

    // The watcher reads the event of the signal only when `two` runs again.
    host.shell("kill -STOP $(cat /run/watcher.pid)");
    host.command("restart --time 0 two");
    observer.client.assert_resolves(RESOLVER, "tasks.api", &[host.address("one"), host.address("two")]);
    host.shell("kill -CONT $(cat /run/watcher.pid)");
    observer.assert_serving(&[(&host, "one"), (&host, "two")]);

    host.set_flag("two", "linger");
    host.command("kill --signal TERM two");
    observer.assert_serving(&[(&host, "one")]);
    // The next watcher restores the health, which shows that it knows of the signal.
    host.kill_watcher();
    host.shell(&format!("sed -i s/!stopping// {DNS_FILE}"));
    observer.assert_serving(&[(&host, "one"), (&host, "two")]);
    host.start_watcher();
    observer.assert_serving(&[(&host, "one")]);

    // COMPAT(0.5.0): that release's watcher leaves only the health.
    host.kill_watcher();
    host.shell("rm -r /run/cnm-stop-signals");
    host.start_watcher();
    host.shell(&format!("sed -i s/!stopping// {DNS_FILE}"));
    observer.assert_serving(&[(&host, "one")]);
}

#[test]
fn replicas_are_stopping_while_dockerd_stops_them() {
    let host = Host::with_root(&Root::with_docker());
    let _outside = host.outside();
    let (host, _observer) = start_service(&host);
    for replica in ["one", "two"] {
        host.set_flag(replica, "linger");
    }

    host.shell("kill -TERM $(cat /run/docker.pid)");
    eventually("the replicas and the client are stopping", || match host.read_file(DNS_FILE).unwrap_or_default() {
        names if names.matches("!stopping").count() == 3 => Ok(()),
        names => Err(names + &host.watcher_log()),
    });
}

#[test]
fn a_renamed_replica_keeps_its_health() {
    let host = Host::with_root(&Root::with_docker());
    let _outside = host.outside();
    let (host, observer) = start_service(&host);
    host.set_flag("two", "sick");
    observer.assert_serving(&[(&host, "one")]);

    host.command("rename two other");
    observer.client.assert_resolves(RESOLVER, "tasks.other", &[host.address("other")]);
    assert_eq!(observer.client.resolve(RESOLVER, "api"), Ok(vec![host.address("one")]));
    host.clear_flag("two", "sick");
    observer.client.assert_resolves(RESOLVER, "api", &[host.address("one"), host.address("other")]);

    // No event reports this name.
    host.kill_watcher();
    host.command("rename other third");
    host.start_watcher();
    observer.client.assert_resolves(RESOLVER, "tasks.third", &[host.address("third")]);
}

#[test]
fn replicas_keep_their_health_while_dockerd_hangs() {
    let host = Host::with_root(&Root::with_docker());
    let _outside = host.outside();
    let (host, observer) = start_service(&host);
    let [one, two] = ["one", "two"].map(|name| host.address(name));
    host.set_flag("two", "sick");
    observer.assert_serving(&[(&host, "one")]);

    host.shell("kill -STOP $(cat /run/docker.pid)");
    wait_for_warning("Docker", true, || host.try_cnm(&[], "status").text());
    assert_eq!(observer.client.resolve(RESOLVER, "api"), Ok(vec![one]));
    assert_eq!(observer.client.resolve(RESOLVER, "two"), Ok(vec![two]));
    assert_eq!(observer.client.resolve(RESOLVER, "vip.one").map(|addresses| addresses.len()), Ok(1));

    host.clear_flag("two", "sick");
    host.shell("kill -CONT $(cat /run/docker.pid)");
    observer.assert_serving(&[(&host, "one"), (&host, "two")]);
    wait_for_warning("Docker", false, || host.try_cnm(&[], "status").text());
}

#[test]
fn the_watcher_catches_up_at_its_start() {
    let host = Host::with_root(&Root::with_docker());
    let _outside = host.outside();
    let (host, observer) = start_service(&host);
    readiness::assert_the_watcher_catches_up(&observer, &host);
}

#[test]
fn endpoint_mode_vip_gives_aliases_their_virtual_address() {
    let host = Host::with_root(&Root::with_docker());
    let _outside = host.outside();
    let host = ServiceHost::with_docker(&host);
    host.create_overlay("-o endpoint_mode=vip");
    readiness::assert_aliases_have_virtual_addresses(&host);
}

/// With `live-restore`, the containers outlive dockerd, so the watcher keeps looking for it.
#[test]
fn the_watcher_does_not_start_a_stopped_docker() {
    let host = Host::with_root(&Root::with_docker());
    let _outside = host.outside();
    host.plugins().copy_to(&host, "/root/cnm");
    host.write_file("/etc/default/docker", "DOCKER_OPTS=--live-restore\n");
    let host = Systemd::with_engines(host, "h1");
    host.run("/root/cnm/cnm install");
    host.run("systemctl start docker cnm-repair");
    host.run(&format!("docker import {} busybox", host.image()));
    host.run(&format!("docker {}", super::CREATE));
    host.run("docker run -d --name web --network shop busybox sleep 600");
    let status = || host.try_run("cnm status").text();
    wait_for_warning("Docker", false, status);

    host.run("systemctl stop docker.service");
    wait_for_warning("Docker", true, status);
    host.run("systemctl restart cnm-repair");
    eventually("both watchers have looked for dockerd", || match host.run("journalctl -u cnm-repair") {
        log if log.matches("dockerd is not running").count() == 2 => Ok(()),
        log => Err(log),
    });
    assert_eq!(host.try_run("systemctl is-active docker.socket docker.service").text(), "active\ninactive\n");
    let names = host.run(&format!("cat {DNS_FILE}"));
    assert!(names.contains("web") && !names.contains('!'), "the container goes on, and stays ready: {names}");

    host.run("systemctl start docker");
    wait_for_warning("Docker", false, status);
}
