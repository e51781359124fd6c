//! Tests of the scripts that a make target runs before its build. Stubs replace apt and dpkg.

use cnm_tests::{Finished, Host};

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../scripts");

/// Does what the packages of services do.
const APT_GET: &str = "#!/bin/sh
test $1 != check || exit 0
/usr/sbin/policy-rc.d new start; test $? = 101 || touch /run/started
mkdir -p /etc/systemd/system/test.target.wants /etc/systemd/user/test.target.wants /etc/rc2.d /etc/cni/net.d
for link in systemd/system/test.target.wants/new.service systemd/user/test.target.wants/new.socket rc2.d/S01new; do
    ln -sf /lib/new /etc/$link
done
touch /etc/cni/net.d/87-new.conflist
exit $APT_STATUS
";

#[test]
fn an_installation_starts_and_enables_nothing_even_if_it_fails() {
    for status in [0, 100] {
        let host = Host::new();
        host.write_file("/run/stub/apt-get", APT_GET);
        host.write_file("/run/stub/dpkg-query", "#!/bin/sh\n");
        host.run("chmod -R +x /run/stub");
        host.write_file("/etc/cni/net.d/99-old.conflist", "");
        host.run("mkdir -p /etc/systemd/system/test.target.wants");
        host.run("ln -s /lib/old /etc/systemd/system/test.target.wants/old.service");
        host.run("mount -t tmpfs tmpfs /usr/sbin");

        let done = host.try_run(&format!("env PATH=/run/stub:/usr/bin APT_STATUS={status} {SCRIPTS}/apt-install new"));
        assert_eq!(done.status.success(), status == 0, "{}", done.error_text());
        assert_eq!(host.read_file("/run/started"), None);
        assert_eq!(host.list_directory("/usr/sbin"), [""; 0]);
        assert_eq!(host.list_directory("/etc/systemd/system/test.target.wants"), ["old.service"]);
        assert_eq!(host.list_directory("/etc/systemd/user/test.target.wants"), [""; 0]);
        assert_eq!(host.run("find /etc/rc2.d -name *01new").trim(), "/etc/rc2.d/K01new");
        assert_eq!(host.list_directory("/etc/cni/net.d"), ["87-new.conflist.disabled", "99-old.conflist"]);
    }
}

/// Finds a lock held in the first two calls of each command. The holder of dpkg's lock enables a service. `install`
/// needs an `update`.
const LOCKED_APT_GET: &str = "#!/bin/sh
echo $1 >>/run/calls
if test $(grep -c $1 /run/calls) -le 2; then
    test $1 != check || test -e /usr/sbin/policy-rc.d || ln -sf /lib/other /etc/systemd/system/other.service
    echo \"E: Could not get lock /lock-of-$1. It is held by process 7 (unattended-upgr)\" >&2
    exit 100
fi
test $1 != install || grep -q update /run/calls
";

#[test]
fn an_installation_waits_for_each_lock_of_apt_and_says_so() {
    let host = Host::new();
    host.write_file("/run/stub/apt-get", LOCKED_APT_GET);
    host.write_file("/run/stub/sleep", "#!/bin/sh\n");
    host.run("chmod -R +x /run/stub");
    host.run("mkdir -p /etc/systemd/system");
    host.run("mount -t tmpfs tmpfs /usr/sbin");

    let done = host.try_run(&format!("env PATH=/run/stub:/usr/bin {SCRIPTS}/apt-install new"));
    assert!(done.status.success(), "{}", done.error_text());
    let messages = ["check", "install", "update"].map(|command| {
        format!(
            "waiting until another program releases apt's lock /lock-of-{command}. It is held by process 7 \
             (unattended-upgr)"
        )
    });
    assert_eq!(Vec::from_iter(done.error_text().lines()), messages);
    assert_eq!(host.run("readlink /etc/systemd/system/other.service").trim(), "/lib/other");
}

#[track_caller]
fn assert_refused(done: &Finished, cause: &str) {
    let errors = done.error_text();
    assert!(!done.status.success() && errors.contains(cause) && errors.contains("cargo test"), "{errors}");
}

#[test]
fn only_root_with_its_capabilities_counts_as_real_root() {
    let host = Host::new();
    assert_eq!(host.run(&format!("{SCRIPTS}/privileges test")).trim(), "real-root");
    for wrapper in ["unshare --map-root-user", "setpriv --bounding-set=-sys_admin", "setpriv --bounding-set=-net_admin"]
    {
        let done = host.try_run(&format!("{wrapper} {SCRIPTS}/privileges --real-root test-more"));
        assert_refused(&done, "make test-more needs real root");
    }
}

#[test]
fn forbidden_namespaces_are_reported_with_a_command_that_works() {
    // The limit holds only in the new user namespace.
    let script = format!("echo 0 >/proc/sys/user/max_user_namespaces && {SCRIPTS}/privileges demo");
    let done = Host::new().start("unshare", &["--map-root-user", "sh", "-c", &script]).finish();
    assert_refused(&done, "make demo needs namespaces, which are forbidden here");
}
