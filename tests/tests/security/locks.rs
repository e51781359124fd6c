//! File locks of other processes.

use cnm_tests::{Conf, Host, Running, eventually};

use super::V4;

/// Starts a process without privileges that locks a file, if it can open it.
fn unprivileged_lock(host: &Host, path: &str) -> Running {
    host.start(
        "setpriv",
        &["--reuid=65534", "--regid=65534", "--clear-groups", "flock", "--no-fork", path, "sleep", "60"],
    )
}

#[test]
fn users_without_privileges_cannot_block_add() {
    let host = Host::new();
    let web = Conf::bridge("web").subnet(V4).with_nat();
    host.prepare_network(&web);
    let sandbox = host.sandbox("one");
    let files =
        ["/proc/self/ns/net", "/run/netns/one", "/run/netns", "/run/cnm.lock", "/var/lib/cni/networks/web/lock"];
    let attacks = files.map(|path| unprivileged_lock(&host, path));
    eventually("the namespace is not locked", || {
        let locks = host.run("cat /proc/locks");
        let inode = format!(":{} ", host.id().1);
        if locks.lines().any(|line| line.contains(&inode)) { Ok(()) } else { Err(locks) }
    });
    let result = host.add(&web, &sandbox).succeeds();
    host.del(&web.prev_result(&result), &sandbox).succeeds_silently();
    drop(attacks);
}

#[test]
fn add_fails_and_names_the_process_that_holds_the_lock() {
    let host = Host::new();
    let web = Conf::bridge("web").subnet(V4).with_nat();
    host.prepare_network(&web);
    let locker = host.start("flock", &["--no-fork", "/run/cnm.lock", "sleep", "100"]);
    eventually("the host lock is taken", || {
        if host.try_run("flock --nonblock /run/cnm.lock true").status.success() { Err("free".into()) } else { Ok(()) }
    });
    let sandbox = host.sandbox("one");
    let before = host.snapshot();
    host.add(&web, &sandbox)
        .fails_with(999, &["lock /run/cnm.lock: process", "(sleep) has had the lock for 30 seconds"]);
    host.assert_unchanged(&before);
    drop(locker);
}

/// `/run` can be read-only if the plugins run in a container, for example.
#[test]
fn a_read_only_run_directory_is_a_warning() {
    let host = Host::new();
    let web = Conf::bridge("web").subnet("10.1.2.0/24").with_nat();
    let one = host.sandbox("one");
    host.run("mount -o remount,ro /run");
    let added = host.add(&web, &one);
    let result = added.result();
    assert!(added.stderr.contains("/run is read-only"), "{}", added.stderr);
    let attached = web.clone().prev_result(&result);
    host.check(&attached, &one).succeeds_silently();
    host.del(&attached, &one).succeeds_silently();
    host.gc(&web.version("1.1.0").valid_attachments(&[])).succeeds_silently();
    host.run("mount -o remount,rw /run");
    assert_eq!(host.ruleset().mentions("net: web"), Vec::<String>::new());
}
