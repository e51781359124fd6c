//! The daemon without its files, without space for them, and without file descriptors.

use std::collections::BTreeSet;

use cnm_tests::eventually;

use super::scripted::{LEASES, Scripted, T1, wait_for_routes};
use super::{daemons, kill_daemon};
use crate::dhcp::network;
use crate::dhcp::server::{DISCOVER, RELEASE, REQUEST};

#[test]
fn a_damaged_file_is_named_and_its_lease_is_requested_again() {
    let site = Scripted::new();
    site.server.change(|server| server.set_seconds(T1, 1800));
    let (one, conf) = site.attach("one");
    let file = site.lease_file();
    let (two, intact) = site.attach("two");
    kill_daemon(&site.host);
    site.host.write_file(&file, "");

    site.server.change(|server| server.is_silent = true);
    site.host.check(&conf, &one).fails_with(100, &["there is no lease for eth0 of one", &file]);
    site.wait_for_log(&file);
    site.host.check(&intact, &two).succeeds_silently();

    // The watcher does not wait for the server, and the container keeps its address meanwhile.
    site.repair_host(&conf, &one).fails_with(100, &["the lease of 10.1.2.100 was lost"]);
    assert_eq!(site.server.wait_for(DISCOVER, 1)[0].options[&50], [10, 1, 2, 100]);
    one.assert_reaches("198.51.100.2");
    site.server.change(|server| server.is_silent = false);
    site.wait_until_intact(&conf, &one);

    // Unlike the watcher, `cnm repair` waits for the server.
    kill_daemon(&site.host);
    site.host.write_file(&file, "{\"network\":");
    one.run("ip link set eth0 down");
    site.host.call("REPAIR", &conf, &one).run().succeeds_silently();
    site.host.check(&conf, &one).succeeds_silently();

    kill_daemon(&site.host);
    site.host.write_file(&file, "\0\0\0");
    site.host.del(&conf, &one).succeeds_silently();
    assert_eq!(site.host.read_file(&file), None);
}

#[test]
fn the_check_of_the_watcher_starts_a_killed_daemon() {
    let site = Scripted::new();
    let (one, conf) = site.attach("one");
    kill_daemon(&site.host);
    site.server.change(|_| {});
    site.host.check(&conf.with("cnm.dev/host-only", true), &one).succeeds_silently();
    site.server.wait_for(REQUEST, 2);
}

#[test]
fn check_and_del_do_not_wait_for_an_exchange() {
    let site = Scripted::new();
    // The daemon's timeout is longer than a plugin waits for the daemon.
    let _daemon = site.start_daemon("", "-timeout 10m");
    let (one, conf) = site.attach("one");
    site.server.change(|server| server.is_silent = true);
    site.server.wait_for(REQUEST, 1);

    site.host.check(&conf, &one).succeeds_silently();
    site.repair_host(&conf, &one).succeeds_silently();
    site.host.del(&conf, &one).succeeds_silently();
    site.server.wait_for(RELEASE, 1);
}

#[test]
fn leases_are_renewed_and_released_on_a_full_disk() {
    let site = Scripted::new();
    site.host.run("mkdir -p /run/cni");
    site.host.run("mount -t tmpfs -o size=64k,nr_inodes=32 tmpfs /run/cni");
    let [(one, first), (two, second), (three, third)] = ["one", "two", "three"].map(|name| site.attach(name));
    let fill = || site.host.try_run("dd if=/dev/zero of=/run/cni/full oflag=append conv=notrunc");
    assert!(fill().error_text().contains("No space left"));

    site.server.change(|server| drop(server.options.insert(3, vec![10, 1, 2, 20])));
    let subnet = "10.1.2.0/24 dev eth0 proto kernel scope link src 10.1.2.100";
    wait_for_routes(&one, "main", &["default via 10.1.2.20 dev eth0", subnet]);
    site.host.del(&first, &one).succeeds_silently();
    kill_daemon(&site.host);
    fill();
    site.host.del(&second, &two).succeeds_silently();
    site.server.wait_for(RELEASE, 2);

    // Without a free inode, no daemon starts.
    kill_daemon(&site.host);
    site.host.run("rm /run/cni/dhcp.sock /run/cni/dhcp.sock.log");
    let names: Vec<String> = (0..32).map(|number| format!("/run/cni/{number}")).collect();
    site.host.try_run(&format!("touch {}", names.join(" ")));
    site.host.del(&third, &three).succeeds_silently();
    assert!(daemons(&site.host).is_empty() && !three.has_link("eth0"));
    assert!(site.host.list_directory(LEASES).iter().all(|name| name.ends_with(".new")));
}

#[test]
fn a_failed_save_is_reported_and_repeated() {
    let site = Scripted::new();
    let _one = site.attach("one");
    let file = site.lease_file();
    eventually("the temporary file is blocked", || {
        let created = site.host.try_run(&format!("mkdir {file}.new"));
        if created.status.success() { Ok(()) } else { Err(created.error_text()) }
    });
    site.wait_for_log(&format!("cannot save the lease in {file}"));
    site.host.run(&format!("rmdir {file}.new"));
    site.wait_for_log("the lease is applied and saved");
}

#[test]
fn more_leases_than_file_descriptors_are_renewed() {
    const COUNT: usize = 40;
    let site = Scripted::new();
    site.server.change(|server| server.set_seconds(T1, 1800));
    let sandboxes = site.host.sandboxes(COUNT);
    site.host.run_in_parallel("ADD", &network(), &sandboxes).iter().for_each(|outcome| drop(outcome.result()));
    kill_daemon(&site.host);

    // All leases are due at once.
    site.server.change(|_| {});
    let _daemon = site.start_daemon("prlimit --nofile=36:36 unshare --time --boottime 2000 --fork --kill-child", "");
    eventually("all leases are renewed", || {
        let renewed: BTreeSet<_> = site.server.received(REQUEST).iter().map(|request| request.address).collect();
        if renewed.len() == COUNT { Ok(()) } else { Err(format!("{renewed:?}")) }
    });
    assert!(site.server.received(RELEASE).is_empty());
    site.host.del(&network(), &sandboxes[COUNT - 1]).succeeds_silently();
    site.server.wait_for(RELEASE, 1);
}

#[test]
fn a_daemon_without_a_free_file_descriptor_keeps_its_leases() {
    let site = Scripted::new();
    let (one, conf) = site.attach("one");
    let daemon = daemons(&site.host)[0];
    site.host.run(&format!("prlimit --pid {daemon} --nofile=3:"));
    site.wait_for_log("os error 24");

    site.server.change(|_| {});
    site.host.run(&format!("prlimit --pid {daemon} --nofile=1024:"));
    site.server.wait_for(REQUEST, 1);
    site.host.check(&conf, &one).succeeds_silently();
}
