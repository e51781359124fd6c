//! These tests are slow, because they run a command once for each of its calls.

use std::io::{Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;

use cnm_tests::{Fault, Firewalld, Running, Watcher, eventually, tests_in_parts, try_eventually};
use nix::sys::signal::Signal;
use serde_json::json;

use super::site::{CLOSED_NETWORK, SETTINGS, Site, override_settings, record_cnm, run_cnm};
use crate::test_host::TestHost;

tests_in_parts!(
    repair_survives_each_failed_call,
    upgrade_survives_each_failed_call,
    the_watcher_recovers_from_each_failed_call
);

/// Returns the faults that one of a test's four parts runs.
fn part_of(faults: Vec<Fault>, part: usize) -> Vec<Fault> {
    faults.into_iter().skip(part).step_by(4).collect()
}

fn repair_survives_each_failed_call(part: usize) {
    let site = Site::new();
    let faults = Fault::once_each(site.record("repair"));
    site.assert_command_survives("repair", "intact", &part_of(faults, part));
}

/// A repair reads these files several times, to notice a concurrent DEL.
#[test]
fn repair_takes_no_unreadable_container_for_a_disconnected_one() {
    let site = Site::new();
    let mut faults = site.record("repair");
    faults.retain(|fault| fault.is_single() && fault.reads(&["/var/lib/cni/results/closed-", "/run/netns/one"]));
    site.assert_command_survives("repair", "intact", &faults);
}

fn upgrade_survives_each_failed_call(part: usize) {
    let site = Site::new();
    let repair_faults = site.record("repair");
    let mut faults = Fault::once_each(site.record("upgrade"));
    // An upgrade includes a repair, whose own calls have their test. But the plugins do more in an upgrade.
    faults.retain(|fault| {
        !fault.is_single()
            || fault.is_exit()
            || !repair_faults.iter().any(|other| other.is_single() && other.is_like(fault))
    });
    site.assert_command_survives("upgrade", "intact", &part_of(faults, part));
}

#[test]
fn repair_and_upgrade_survive_each_failed_call_of_firewalld() {
    let host = TestHost::new();
    let firewalld = Firewalld::start(&host);
    let site = Site::on(host, "firewall-cmd --zone=trusted --remove-source=10.81.0.0/24");
    // Declare firewalld after the site, so that it ends before the host.
    let _firewalld = firewalld;
    for line in ["repair", "upgrade"] {
        let mut faults = site.record(line);
        faults.retain(|fault| fault.is_exit() && fault.mentions("busctl"));
        site.assert_command_survives(line, "2 connections are intact", &faults);
    }
}

#[test]
fn repair_does_not_report_an_open_port_as_intact_if_the_networks_file_cannot_be_read() {
    let site = Site::new();
    let host = &site.host;
    let close_without_repair = || {
        override_settings(host, Some(true));
        host.cnm("repair");
        assert!(site.accepts_closed_port());
        override_settings(host, None);
    };
    close_without_repair();
    let mut faults = record_cnm(host, "repair");
    faults.retain(|fault| fault.reads(&[CLOSED_NETWORK]) && fault.mentions("O_RDONLY"));

    Fault::assert_all(host, &faults, |fault| {
        close_without_repair();
        let run = run_cnm(host, &fault.injector(host), "repair");
        if run.status.success() && site.accepts_closed_port() { Err(run.text() + &run.error_text()) } else { Ok(()) }
    });
}

/// Damages the host, and returns a fault for each call of the watcher's first round. Omits the calls of the plugins,
/// which are the same as in `cnm repair`.
fn record_watcher(site: &Site) -> Vec<Fault> {
    site.damage();
    let watcher = Watcher::with_wrapper(&site.host, "/run/conf", &Fault::recorder());
    watcher.wait_for("is watching");
    drop(watcher);
    let mut faults = Fault::list(&site.host);
    faults.retain(Fault::is_single);
    Fault::once_each(faults)
}

/// Starts the watcher with a fault on the damaged host, which the watcher must restore by itself.
fn run_watcher(site: &Site, fault: &Fault) -> Result<(), String> {
    site.damage();
    let mut watcher = Watcher::with_wrapper(&site.host, "/run/conf", &fault.injector(&site.host));
    let is_watching = try_eventually(|| {
        let is_watching = watcher.log().iter().any(|line| line.contains("is watching"));
        if is_watching || !watcher.process.is_running() { Ok(is_watching) } else { Err("it does not start".to_owned()) }
    })?;
    if !is_watching {
        // The watcher has exited, so systemd would start it again.
        drop(watcher);
        watcher = Watcher::start(&site.host, "/run/conf");
    }

    let mut result = site.check_undamaged_parts().and_then(|()| site.wait_for_ports());
    // A watcher whose subscription has failed must still notice later damage.
    if result.is_ok() && fault.mentions("NETLINK") {
        site.damage();
        result = site.wait_for_ports();
    }
    let result = result.and_then(|()| try_eventually(|| site.check_intact()));
    let log = watcher.log().join("\n");
    drop(watcher);
    result.map_err(|problem| format!("{problem}\nthe log: {log}\n{}", site.repair().err().unwrap_or_default()))
}

fn the_watcher_recovers_from_each_failed_call(part: usize) {
    let site = Site::new();
    let faults = part_of(record_watcher(&site), part);
    Fault::assert_all(&site.host, &faults, |fault| run_watcher(&site, fault));
}

#[test]
fn the_watcher_recovers_from_a_failed_subscription_to_the_firewall() {
    let site = Site::new();
    let mut faults = record_watcher(&site);
    faults.retain(|fault| fault.mentions("NETLINK_NETFILTER") || fault.mentions("LISTEN_ALL_NSID"));
    Fault::assert_all(&site.host, &faults, |fault| run_watcher(&site, fault));
}

fn detach(strace: Running) {
    strace.signal(Signal::SIGTERM);
    let _ = strace.finish();
}

/// The watcher polls these files in a thread of its own.
#[test]
fn the_watcher_closes_a_port_after_each_failed_read_of_the_settings() {
    let site = Site::new();
    let host = &site.host;
    let watcher = Watcher::start(host, "/run/conf");
    let wait_until_accepted = |expected: bool| {
        try_eventually(|| if site.accepts_closed_port() == expected { Ok(()) } else { Err(watcher.log().join("\n")) })
    };
    let open = || {
        override_settings(host, Some(true));
        wait_until_accepted(true)
    };

    open().unwrap();
    let recorder = Fault::record_process(host, watcher.process.pid());
    override_settings(host, None);
    wait_until_accepted(false).unwrap();
    detach(recorder);
    let mut faults = Fault::once_each(Fault::list(host));
    faults.retain(|fault| fault.reads(&[CLOSED_NETWORK, SETTINGS]));

    Fault::assert_all(host, &faults, |fault| {
        open()?;
        let injector = fault.inject_into_process(host, watcher.process.pid());
        override_settings(host, None);
        let injected = try_eventually(|| if Fault::was_injected(host) { Ok(()) } else { Err("not injected".into()) });
        detach(injector);
        injected.and_then(|()| wait_until_accepted(false))
    });
}

#[test]
fn the_watcher_closes_a_port_that_was_opened_between_two_polls() {
    let site = Site::new();
    let host = &site.host;
    let watcher = Watcher::start(host, "/run/conf");
    watcher.process.signal(Signal::SIGSTOP);
    override_settings(host, Some(true));
    host.cnm("repair");
    assert!(site.accepts_closed_port());

    override_settings(host, None);
    watcher.process.signal(Signal::SIGCONT);
    eventually(
        "the port is closed",
        || if site.accepts_closed_port() { Err(watcher.log().join("\n")) } else { Ok(()) },
    );
}

/// Replaces the resolver by one that runs after the words in `wrapper`, and sends it queries.
fn restart_resolver(site: &Site, wrapper: &str) -> Running {
    let host = &site.host;
    host.kill_processes("cnm-resolver");
    let command = format!("exec {wrapper} {}", host.plugins().program("cnm-resolver").display());
    let resolver = host.start("sh", &["-c", &command]);
    eventually("the resolver answers or exits", || {
        let ping = host.enter(|| {
            let mut stream = UnixStream::connect("/run/cnm-dns/resolver.sock")?;
            stream.write_all(b"ready")?;
            stream.shutdown(Shutdown::Write)?;
            stream.read_to_end(&mut Vec::new())
        });
        if resolver.is_running() { ping.map(drop).map_err(|error| error.to_string()) } else { Ok(()) }
    });
    // The query that meets the fault may fail.
    let _ = site.check_names();
    resolver
}

#[test]
fn the_resolver_survives_each_failed_call() {
    let site = Site::new();
    let resolver = restart_resolver(&site, &Fault::recorder());
    site.repair().unwrap();
    drop(resolver);
    let mut faults = Fault::list(&site.host);
    faults.retain(Fault::is_single);

    Fault::assert_all(&site.host, &Fault::once_each(faults), |fault| {
        let _resolver = restart_resolver(&site, &fault.injector(&site.host));
        let after_start = site.check_undamaged_parts();
        // The fault may be in a request of this repair.
        let _ = site.host.run_cnm("repair");
        after_start.and(site.repair())
    });
}

#[test]
fn no_failed_read_removes_an_overlay_of_podman() {
    let host = TestHost::new();
    let _outside = host.outside();
    let network = json!({"name": "shop", "id": "1".repeat(64), "driver": "overlay", "network_interface": "shop0",
        "subnets": [{"subnet": "10.96.0.0/16"}], "options": {"ingress": "true", "vni": "96"}, "ipv6_enabled": false,
        "internal": false, "dns_enabled": false});
    host.write_file("/etc/containers/networks/shop.json", network.to_string());
    host.cnm("repair --ingress");
    assert_overlay_stays(&host, "repair --ingress", &["/etc/containers", "/var/lib/cnm/podman"]);
}

#[test]
fn prune_takes_no_unreadable_network_for_a_deleted_one() {
    let host = TestHost::new();
    let _outside = host.outside();
    host.cnm("network create -d overlay --disable-dns -o ingress -o vni=96 --subnet 10.96.0.0/16 shop");
    assert_overlay_stays(&host, "prune --force", &["/run/conf/zz-shop"]);
}

/// Runs the command `line` once for each time that it opens one of the `paths`, and lets that call fail. The overlay
/// with the VNI 96 must keep its link.
#[track_caller]
fn assert_overlay_stays(host: &TestHost, line: &str, paths: &[&str]) {
    let mut faults = record_cnm(host, line);
    faults.retain(|fault| fault.is_single() && fault.reads(paths) && fault.mentions("O_RDONLY"));
    host.run("ip link show vx96");

    // A link that is deleted and created again gets another index.
    let link_index = || host.try_run("ip -o link show vx96").text().split(':').next().map(str::to_owned);
    Fault::assert_all(host, &faults, |fault| {
        let index = link_index();
        let run = run_cnm(host, &fault.injector(host), line);
        if link_index() == index {
            return Ok(());
        }
        host.cnm("repair --ingress");
        Err(format!("vx96 was deleted: {}", run.error_text()))
    });
}
