//! `cnm install` on a host without systemd, while all daemons run.

use cnm_tests::daemons::{DaemonUsers, list_daemons};
use cnm_tests::dns_messages::{Transport, UpstreamServer, describe, exchange, query};
use cnm_tests::{Host, Plugins, eventually};
use simple_dns::TYPE;

/// Connects a container like rootless podman, in namespaces of a user. Its last process stays in the sandbox.
const ROOTLESS: &str = "
cd /; mount -t tmpfs tmpfs /run; mount -t tmpfs tmpfs /var/lib; ip link set lo up
export NETCONFPATH=/run/net.d
/usr/local/bin/cnm create web; /usr/local/bin/cnm sandbox create web; /usr/local/bin/cnm connect web web
exec nsenter --net=/run/netns/web sleep 600";

#[test]
fn daemons_execute_their_new_binaries() {
    assert_daemons_are_replaced(&Plugins::under_test());
}

#[test]
fn a_daemon_goes_on_until_its_new_binary_works() {
    let host = host_with(&Plugins::under_test());
    let _web = host.sandbox("web");
    host.run("/usr/local/bin/cnm create web");
    host.run("/usr/local/bin/cnm connect web web");

    host.write_file("/run/broken", "#!/bin/sh\n# /run/cnm-dns\nexit 1\n");
    for (binary, words) in [("/bin/true", "another project's file"), ("/run/broken", "the new binary does not work")] {
        host.run(&format!("install {binary} /opt/cni/bin/cnm-resolver"));
        eventually("the resolver refuses the binary", || {
            let log = host.read_file("/run/cnm-dns/resolver.log").unwrap_or_default();
            if log.contains(words) { Ok(()) } else { Err(log) }
        });
        host.run("/usr/local/bin/cnm check web web");
    }

    // Replace the binary without `cnm install`, as tar or cp would.
    host.run("install /run/old/cnm-resolver /opt/cni/bin/cnm-resolver");
    eventually("the resolver executes it", || match list_daemons(&host.processes()) {
        daemons if daemons == [("cnm-resolver", false)] => Ok(()),
        daemons => Err(format!("{daemons:?}")),
    });
    host.run("/usr/local/bin/cnm disconnect web web");
}

#[test]
fn a_query_that_waits_for_an_upstream_server_survives_an_upgrade() {
    let host = host_with(&Plugins::under_test());
    host.write_file("/etc/resolv.conf", "nameserver 127.0.0.53\n");
    let upstream = UpstreamServer::start(&host, "127.0.0.53");
    let web = host.sandbox("web");
    host.run("/usr/local/bin/cnm create web");
    host.run("/usr/local/bin/cnm connect web web");

    let wait_for_queries = |count: usize| {
        eventually(&format!("the upstream server has {count} queries"), || match upstream.clients().len() {
            received if received == count => Ok(()),
            received => Err(received.to_string()),
        });
    };
    std::thread::scope(|scope| {
        let ask = || exchange(&web, [127, 0, 0, 11].into(), Transport::Udp, &query("slow.example", TYPE::A));
        let client = scope.spawn(ask);
        wait_for_queries(1);
        host.run("install /run/old/cnm-resolver /opt/cni/bin/cnm-resolver");
        // The client sends its query only once, so the second query comes from the new resolver.
        wait_for_queries(2);
        assert_eq!(describe(&client.join().unwrap().expect("a response")), "127.0.0.53");
    });
    host.run("/usr/local/bin/cnm disconnect web web");
}

#[test]
fn a_release_before_the_last_is_replaced_only_without_containers() {
    let host = host_with(&Plugins::under_test());
    host.run("mkdir /run/bin");
    // A plugin that says it is cnm 0.8.0, and a command that says so, too.
    let marker = "/run/cnm.lock, /run/cnm-dns, /run/overlay-agent.sock";
    let plugin = format!("#!/bin/sh\n# {marker}\necho CNI firewall plugin v1.9.1+cnm0.8.0 >&2\n");
    host.write_file("/run/bin/cnm", "#!/bin/sh\ntest $1 = --version && echo cnm 0.8.0 || /usr/local/bin/cnm \"$@\"\n");
    host.run("chmod 755 /run/bin/cnm");
    let check = format!("PATH=/run/bin:$PATH\n{}\ncheck_upgrade", include_str!("../../../packaging/check-upgrade"));
    host.run("ip link add lan up type veth peer name lan-peer");

    let _web = host.sandbox("web");
    for options in ["", "-d macvlan -o parent=lan --subnet 10.7.0.0/24"] {
        host.run(&format!("/usr/local/bin/cnm create --disable-dns {options} web"));
        host.run("/usr/local/bin/cnm connect web web");
        host.run("rm /opt/cni/bin/firewall");
        host.write_file("/opt/cni/bin/firewall", &plugin);
        host.run("chmod 755 /opt/cni/bin/firewall");

        for refused in [host.try_run("/run/old/cnm install"), host.start("sh", &["-c", &check]).finish()] {
            let error = refused.error_text().to_lowercase();
            let names_both_ways = error.contains("stop the containers, or install cnm 0.9.0 first");
            assert!(!refused.status.success() && error.contains("cnm 0.8.0") && names_both_ways, "{error}");
        }
        assert_eq!(host.read_file("/opt/cni/bin/firewall").as_ref(), Some(&plugin));

        host.run(&format!("env CNI_PATH={} /usr/local/bin/cnm rm --force web", host.plugins().directory()));
        let _ = host.start("sh", &["-c", &check]).finish().expect_success();
        host.run("/run/old/cnm install");
        host.run("cmp /run/old/cnm-plugins /opt/cni/bin/firewall");
    }
}

/// Creates a host on which these binaries are installed.
fn host_with(binaries: &Plugins) -> Host {
    let host = Host::new();
    for directory in ["/opt", "/usr/local", "/usr/lib/cni"] {
        host.run(&format!("mount -t tmpfs -o mode=755 tmpfs {directory}"));
    }
    binaries.copy_to(&host, "/run/old");
    host.run("/run/old/cnm install");
    host.run("install -D -t /usr/local/bin /run/old/cnm /run/old/overlay-agent");
    host
}

/// Installs the binaries under test over `old`, whose daemons run: one of each for root, and a resolver for a user.
pub(super) fn assert_daemons_are_replaced(old: &Plugins) {
    let host = host_with(old);
    let users = DaemonUsers::new(&host);
    let _agent = host.start("/usr/local/bin/overlay-agent", &["--config", "/etc/cni/overlay-agent.toml"]);
    let wait_for_agent = || {
        eventually("the agent answers", || match host.try_run("/usr/local/bin/cnm overlay") {
            finished if finished.status.success() => Ok(()),
            finished => Err(finished.error_text()),
        });
    };
    wait_for_agent();
    users.connect(|line| host.run(&format!("/usr/local/bin/cnm {line}")));

    let as_user = "--reuid=1000 --regid=1000 --clear-groups unshare --user --map-root-user --net --mount sh -ec";
    let user = host.start("setpriv", &as_user.split(' ').chain([ROOTLESS]).collect::<Vec<_>>());
    let process = format!("/proc/{}", user.pid());
    eventually("the user's container runs", || {
        let name = std::fs::read_to_string(format!("{process}/comm")).unwrap_or_default();
        if name == "sleep\n" { Ok(()) } else { Err(name) }
    });
    let rootless = host.open_sandbox("rootless", &format!("{process}/ns/net"));

    host.plugins().copy_to(&host, "/run/new");
    let mut output = String::new();
    users.assert_undisturbed(&[&rootless], || {
        let installed = host.try_run("/run/new/cnm install");
        output = installed.expect_success();
        assert_eq!(installed.error_text(), "");
    });
    assert!(output.contains("3 connections are intact\n"), "{output}");
    assert!(!output.contains("replaced-by-cnm"), "an earlier version is not kept for `cnm uninstall`: {output}");
    wait_for_agent();
    assert_eq!(
        list_daemons(&host.processes()),
        [("cnm-resolver", false), ("dhcp daemon", false), ("overlay-agent", false)]
    );

    // The user's resolver runs the new binary, with no more privileges than before.
    let resolver =
        host.run(&format!("pgrep --ns {} --nslist user,mnt --uid 1000 --runstates S,R,D -x cnm-resolver", user.pid()));
    assert_eq!(host.run(&format!("readlink /proc/{}/exe", resolver.trim())), "/opt/cni/bin/cnm-resolver\n");
    host.run(&format!("kill {resolver}"));
    host.kill_processes("overlay-agent");
}
