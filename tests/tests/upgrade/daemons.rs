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

/// Installs `old` over the binaries under test, while containers use all daemons.
pub(super) fn assert_goes_back_to(old: &Plugins) {
    let host = host_with(&Plugins::under_test());
    let users = DaemonUsers::new(&host);
    let cnm = |line: &str| host.run(&format!("/usr/local/bin/cnm {line}"));
    let _agent = host.start("/usr/local/bin/overlay-agent", &["--config", "/etc/cni/overlay-agent.toml"]);
    eventually("the agent answers", || match host.try_run("/usr/local/bin/cnm overlay") {
        finished if finished.status.success() => Ok(()),
        finished => Err(finished.error_text()),
    });
    users.connect(cnm);
    let [before, after] = ["before", "after"].map(|name| host.sandbox(name));
    cnm("connect web before -p 8080:80");
    let _servers = [&before, &after].map(|sandbox| sandbox.echo_on(80));

    old.copy_to(&host, "/run/earlier");
    // The old version's resolver opens the sockets again, so a query of that moment can be lost.
    host.run("/run/earlier/cnm install");
    assert_eq!(
        list_daemons(&host.processes()),
        [("cnm-resolver", false), ("dhcp daemon", false), ("overlay-agent", false)]
    );

    cnm(r#"connect web after --cap {"portMappings":[{"hostPort":8081,"containerPort":80}]}"#);
    for (sandbox, port) in [(&before, 8080), (&after, 8081)] {
        assert!(host.query_tcp(("10.1.2.10", port)).is_some(), "port {port}");
        sandbox.assert_reaches("198.51.100.2");
        assert_eq!(sandbox.resolve_in_order([127, 0, 0, 11].into(), "web").map(|addresses| addresses.len()), Ok(1));
    }
    for connection in ["web before", "web after", "web web", "office office", "shop shop"] {
        cnm(&format!("check {connection}"));
        cnm(&format!("disconnect {connection}"));
    }
    assert!(!host.run("nft list ruleset").contains("808"));
    host.kill_processes("overlay-agent");
    host.kill_processes("dhcp daemon");
}
