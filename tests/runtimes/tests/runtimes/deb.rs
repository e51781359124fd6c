//! The Debian package of `make dist`, installed on Debian 12 and 13.

mod upgrade;

use std::collections::BTreeSet;

use cnm_runtime_tests::{Machine, Systemd};
use cnm_tests::{Host, Lan, Root, eventually};
use serde_json::Value;

use crate::dist::{VERSION, architecture, read_release_file};

/// Where tests copy the package to.
const PACKAGE: &str = "/root/cnm.deb";

/// Creates hosts with Debian 12 and 13, to which the package was copied.
fn hosts() -> impl Iterator<Item = Host> {
    let content = read_release_file(&format!("cnm_{VERSION}-1_{}.deb", architecture()));
    [Root::debian_12(), Root::debian_13()].into_iter().map(move |root| {
        let host = Host::with_root(&root);
        host.write_file(PACKAGE, &content);
        host
    })
}

/// Creates hosts on which the package is installed.
fn hosts_with_package() -> impl Iterator<Item = Host> {
    hosts().inspect(|host| {
        host.run(&format!("apt-get install --yes {PACKAGE}"));
    })
}

/// Path, type and target of everything in the directories to which the package writes.
fn list_files(host: &Host) -> BTreeSet<String> {
    host.run("find /etc /usr /var/lib/systemd -printf %p:%y:%l\\n").lines().map(String::from).collect()
}

/// Checks that the files are the same as `before`, and that Debian's plugins are complete.
#[track_caller]
fn assert_restored(host: &Host, before: &BTreeSet<String>) {
    let changes: Vec<String> = list_files(host).symmetric_difference(before).cloned().collect();
    assert!(changes.is_empty(), "{changes:?}");
    assert_eq!(host.run("dpkg --verify containernetworking-plugins"), "");
}

#[test]
fn the_demonstration_succeeds_with_the_installed_programs() {
    for host in hosts_with_package() {
        // The temporary directory is visible on the host.
        let copy = tempfile::tempdir().expect("a temporary directory");
        let copy = copy.path().display();
        let project = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
        let copied = Host::new().try_run(&format!("cp -R {project}/demo {project}/conf-examples {copy}"));
        let _ = copied.expect_success();
        host.run(&format!("mkdir {copy}/bin"));
        host.run(&format!("cp -P --symbolic-link --recursive /usr/lib/cni/. /usr/bin/cnm {copy}/bin"));
        let output = host.run(&format!("env BIN={copy}/bin {copy}/demo/plugins"));
        assert!(output.contains("all checks passed"), "{output}");
    }
}

#[test]
fn containers_are_connected_without_any_setting() {
    for host in hosts_with_package() {
        host.run("cnm network create web");
        host.run("cnm sandbox create one");
        host.run("cnm connect web one");
        host.run("ip netns exec one ping -c 1 -W 2 10.80.0.1");
        host.run("cnm disconnect web one");
        host.run("cnm network rm web");
        host.run("cnm sandbox rm one");
    }
}

#[test]
fn an_upgrade_repairs_the_rules_of_running_containers() {
    for host in hosts_with_package() {
        host.run("cnm network create web");
        host.run("cnm sandbox create one");
        host.run("cnm connect web one");
        // A table that is created again is listed last.
        let chains = || host.run("nft list chains inet").lines().map(String::from).collect::<BTreeSet<_>>();
        let before = chains();
        host.run("nft delete table inet cnm");
        host.run(&format!("dpkg --install {PACKAGE}"));
        assert_eq!(chains(), before);
    }
}

#[test]
fn the_package_has_the_version_of_the_binaries() {
    let host = hosts_with_package().next().expect("Debian 12");
    let version = env!("CARGO_PKG_VERSION");
    assert_eq!(host.run("dpkg-query --show cnm"), format!("cnm\t{version}-1\n"));
    for program in ["cnm", "overlay-agent", "/usr/lib/cni/bridge", "/usr/lib/cni/cnm-resolver"] {
        assert!(host.run(&format!("{program} --version")).contains(version), "{program}");
    }
}

#[test]
fn unit_manual_and_completion_are_valid() {
    for host in hosts_with_package() {
        let verified =
            host.try_run("systemd-analyze verify cnm-repair.service cnm-shutdown.service overlay-agent.service cnm-overlay.socket cnm-overlay@one.service cnm-ingress.service cnm-ingress.path");
        assert_eq!(verified.expect_success(), "");
        // systemd 252 has neither `PollLimitIntervalSec` nor the limit that it configures.
        let is_problem = |line: &&str| !line.contains("'PollLimitIntervalSec'");
        assert_eq!(verified.error_text().lines().find(is_problem), None);
        host.run("bash -n /usr/share/bash-completion/completions/cnm");
        for page in host.list_directory("/usr/share/man/man1").iter().filter(|page| page.starts_with("cnm")) {
            let shown =
                host.try_run(&format!("env LC_ALL=C.UTF-8 man --warnings --local-file /usr/share/man/man1/{page}"));
            assert!(shown.expect_success().contains("SYNOPSIS"), "{page}: {}", shown.text());
            assert_eq!(shown.error_text(), "", "{page}");
        }
    }
}

#[test]
fn the_licences_of_linked_libraries_are_installed() {
    let host = hosts_with_package().next().expect("Debian 12");
    let crates = host.run("gzip --decompress --stdout /usr/share/doc/cnm/licences/crates.gz");
    for crate_name in ["chitchat", "clap", "nix", "serde_json", "tokio"] {
        assert!(crates.lines().any(|line| line.starts_with(&format!("{crate_name} v"))), "{crate_name}");
    }
    assert!(crates.contains("Permission is hereby granted, free of charge"), "{crates}");
}

#[test]
fn podman_5_finds_the_drivers() {
    let host = hosts_with_package().last().expect("Debian 13");
    host.run("podman --storage-driver vfs network create -d overlay --subnet 10.94.0.0/16 shop");
    let text = host.run("podman --storage-driver vfs network inspect shop");
    let network: Value = serde_json::from_str(&text).expect("JSON of podman");
    assert_eq!(
        (&network[0]["driver"], &network[0]["subnets"][0]["subnet"]),
        (&"overlay".into(), &"10.94.0.0/16".into())
    );
}

#[test]
fn removal_restores_debians_plugins() {
    for host in hosts() {
        let before = list_files(&host);
        host.run(&format!("apt-get install --yes {PACKAGE}"));
        assert!(host.run("/usr/lib/cni/bridge --version").contains("cnm"));
        // An upgrade to the same version.
        host.run(&format!("dpkg --install {PACKAGE}"));
        host.run("/usr/lib/cni/bridge.distrib --version");
        assert!(host.run("/usr/lib/cni/bridge --version").contains("cnm"));
        host.run("apt-get purge --yes cnm");
        assert_restored(&host, &before);
    }
}

#[test]
fn removal_reverts_containers_to_the_reference_plugins_and_names_the_exceptions() {
    let host = hosts_with_package().last().expect("Debian 13");
    let outside = host.outside();
    let [plain, _named] = ["plain", "named"].map(|name| host.sandbox(name));
    host.run("cp /usr/share/doc/cnm/conf-examples/87-podman-bridge.conflist /etc/cni");
    host.run("env NETCONFPATH=/etc/cni cnm connect podman plain -p 8080:80");
    host.run("cnm network create web");
    host.run("cnm connect web named");
    host.run("cp /usr/bin/cnm /root/cnm");
    let _server = plain.echo_on(80);

    let printed = host.run("apt-get remove --yes cnm");
    assert!(printed.contains("handed over plain (eth0) in podman"), "{printed}");
    assert!(printed.contains("warning: these containers") && printed.contains("  named (eth0) in web"), "{printed}");
    assert!(printed.contains("change these networks") && printed.contains("Install the package again"), "{printed}");
    assert!(outside.query_tcp(("198.51.100.1", 8080)).is_some());
    assert!(!host.run("nft list table inet cnm").contains("8080"));
    host.run("/root/cnm disconnect podman plain");
    assert!(!host.run("nft list ruleset").contains("8080"));
    host.kill_processes("cnm-resolver");
}

#[test]
fn daemons_run_after_a_removal_and_an_installation_and_a_purge_says_what_stays() {
    let host = hosts_with_package().last().expect("Debian 13");
    let _lan = Lan::new(&host);
    let systemd = Systemd::start(Machine::new(Box::new(host), &[]));
    systemd.run("cnm cluster init");
    systemd.run("dpkg --remove cnm");
    systemd.run("install /bin/false /usr/local/bin/overlay-agent");
    let installed = systemd.try_run(&format!("dpkg --install {PACKAGE}"));
    assert!(
        installed.error_text().contains("/usr/local/bin/overlay-agent is from another"),
        "{}",
        installed.error_text()
    );
    assert_eq!(systemd.run("systemctl is-active overlay-agent cnm-repair cnm-overlay.socket"), "active\n".repeat(3));

    let printed = systemd.run("dpkg --purge cnm");
    assert!(printed.contains("/etc/overlay-agent.toml, with the key"), "{printed}");
    assert_eq!(systemd.run("find /etc/systemd -name cnm* -o -name overlay-agent*"), "");
}

/// The test of `cnm install` does the same for preinst and postrm, which need no systemd.
#[test]
fn postinst_and_prerm_can_be_repeated_after_a_failure_at_any_step() {
    let host = hosts_with_package().last().expect("Debian 13");
    let wrapper = "#!/bin/sh\necho >>/root/calls; test $(wc -l </root/calls) != $FAIL || exit 1\n\
                   PATH=${PATH#*:} exec ${0##*/} \"$@\"\n";
    for command in ["deb-systemd-helper", "deb-systemd-invoke", "systemctl"] {
        host.write_file(&format!("/root/wrappers/{command}"), wrapper);
    }
    host.run("chmod -R 755 /root/wrappers");
    let systemd = Systemd::start(Machine::new(Box::new(host), &[]));
    // Returns whether the script has reached the step that is made to fail.
    let run_with_fault = |script: &str, step: usize| {
        systemd.run("truncate --size 0 /root/calls");
        let variables = format!("FAIL={step} PATH=/root/wrappers:/usr/sbin:/usr/bin DPKG_MAINTSCRIPT_PACKAGE=cnm");
        let _ = systemd.try_run(&format!("env {variables} /var/lib/dpkg/info/cnm.{script}"));
        systemd.run("cat /root/calls").lines().count() >= step
    };

    let mut steps = 0;
    for step in 1..30 {
        let mut has_step = false;
        for (script, state) in [("prerm remove", "inactive\n"), ("postinst configure", "active\n")] {
            has_step |= run_with_fault(script, step);
            systemd.run(&format!("env DPKG_MAINTSCRIPT_PACKAGE=cnm /var/lib/dpkg/info/cnm.{script}"));
            let units = "cnm-repair.service cnm-overlay.socket";
            let states = systemd.run(&format!("systemctl show --value --property ActiveState {units}"));
            assert_eq!(states.replace("\n\n", "\n"), state.repeat(2), "step {step} of {script}");
            assert_eq!(systemd.run(&format!("systemctl is-enabled {units}")), "enabled\n".repeat(2));
            // systemd limits the rate of starts.
            systemd.run("systemctl reset-failed");
        }
        if !has_step {
            break;
        }
        steps = step;
    }
    assert!((6..29).contains(&steps), "the scripts have {steps} steps");
}

#[test]
fn a_failed_installation_keeps_debians_plugins() {
    for host in hosts() {
        // dpkg refuses to overwrite files of other packages.
        let list = "/var/lib/dpkg/info/iproute2.list";
        host.write_file(list, host.read_file(list).expect("a list of files") + "/usr/bin/cnm\n");
        host.write_file("/usr/bin/cnm", "");
        let before = list_files(&host);
        assert!(!host.try_run(&format!("dpkg --install {PACKAGE}")).status.success());
        assert_restored(&host, &before);
    }
}

#[test]
fn systemd_runs_overlay_agent() {
    for (host, has_podman) in hosts_with_package().zip([false, true]) {
        let example = host.read_file("/usr/share/doc/cnm/conf-examples/overlay-agent.toml").expect("an example");
        let key = host.run("overlay-agent --new-key");
        host.write_file("/etc/overlay-agent.toml", example.replace("key = \"\"", &format!("key = \"{}\"", key.trim())));
        let _outside = host.outside();
        let systemd = Systemd::start(Machine::new(Box::new(host), &[]));
        assert!(
            !systemd.try_run("systemctl is-enabled overlay-agent").status.success(),
            "it needs a configuration first"
        );
        systemd.run("systemctl enable --now overlay-agent");
        systemd.run("cnm network create -d overlay --subnet 10.94.0.0/16 shop");
        systemd.run("cnm sandbox create web");
        systemd.run("cnm connect shop web");
        eventually("overlay-agent knows the container", || {
            let text = systemd.run("cnm overlay");
            if text.contains("10.94.") { Ok(()) } else { Err(text) }
        });
        // After a restart of the host, a network without containers has no links.
        systemd.run("cnm network create -d overlay -o ingress -o vni=95 --subnet 10.95.0.0/16 front");
        systemd.run("ip link delete vx95");
        systemd.run("ip link delete ov95");
        for command in ["reload", "restart", "is-active"] {
            systemd.run(&format!("systemctl {command} overlay-agent"));
        }
        eventually("the host is in the network with ingress again", || {
            match systemd.try_run("cnm overlay --verbose").text() {
                text if text.contains("10.95.") && systemd.try_run("ip link show vx95").status.success() => Ok(()),
                text => Err(text),
            }
        });
        if has_podman {
            assert_follows_podman(&systemd);
        }
        systemd.run("cnm disconnect shop web");
        systemd.run("apt-get purge --yes cnm");
        assert!(!systemd.try_run("systemctl is-active overlay-agent").status.success(), "it runs after its removal");
    }
}

/// Checks that the host joins and leaves podman's overlay with `ingress`, by the watcher and by the path unit.
fn assert_follows_podman(systemd: &Systemd) {
    let wait_for_link = |exists: bool| {
        eventually("the host follows podman", || match systemd.try_run("ip link show vx96").status.success() {
            found if found == exists => Ok(()),
            _ => Err(systemd.try_run("systemctl status cnm-ingress.path cnm-ingress.service cnm-repair").text()),
        });
    };
    let podman = "podman --storage-driver vfs network";
    systemd.run("systemctl start cnm-repair");
    systemd.run(&format!("{podman} create -d overlay -o ingress -o vni=96 --subnet 10.96.0.0/16 pods"));
    wait_for_link(true);

    // Without the watcher, the path unit reliably notices only a single change that is made while it waits.
    systemd.run("systemctl stop cnm-repair");
    let (saved, moved) = ("/etc/containers/networks/pods.json", "/etc/containers/pods.json");
    for (from, to) in [(saved, moved), (moved, saved)] {
        eventually("the path unit waits", || match systemd.run("systemctl show -P SubState cnm-ingress.path") {
            state if state == "waiting\n" => Ok(()),
            state => Err(state),
        });
        systemd.run(&format!("mv {from} {to}"));
        wait_for_link(to == saved);
    }

    systemd.run("systemctl start cnm-repair");
    systemd.run(&format!("{podman} rm pods"));
    wait_for_link(false);
}

/// Makes more calls at the same time than systemd accepts by default.
const BURST: &str = r"
import socket
calls = [socket.socket(socket.AF_UNIX) for _ in range(300)]
for call in calls:
    call.connect('/run/docker/plugins/cnm-overlay.sock')
for call in calls:
    call.sendall(b'POST /NetworkDriver.GetCapabilities HTTP/1.1\r\n\r\n')
for call in calls:
    answer = call.recv(1000)
    assert b'local' in answer, answer
";

/// Docker's own service on Debian 13, with the socket of the package.
#[test]
fn systemd_starts_the_driver_for_each_call_of_docker() {
    let host = hosts_with_package().last().expect("Debian 13");
    let _outside = host.outside();
    host.write_file("/root/burst.py", BURST);
    host.run("install -D /bin/busybox /root/image/bin/sleep");
    host.run("tar -C /root/image -cf /root/image.tar .");
    let systemd = Systemd::start(Machine::new(Box::new(host), &[]));
    assert_eq!(systemd.run("systemctl is-enabled cnm-overlay.socket").trim(), "enabled");
    systemd.run("systemctl start cnm-overlay.socket");
    for _ in 0..2 {
        systemd.run("python3 /root/burst.py");
    }
    systemd.run("systemctl start docker");
    systemd.run("docker import /root/image.tar busybox");
    systemd.run("docker network create -d cnm-overlay --ipam-driver cnm-overlay --subnet 10.94.0.0/16 shop");
    systemd.run("docker run --detach --name one --network shop busybox sleep 100000");
    eventually("cnm knows the container", || {
        let graph = systemd.run("cnm graph shop");
        if graph.contains("one") { Ok(()) } else { Err(graph) }
    });
    systemd.run("docker rm --force one");

    systemd.run("docker run --detach --stop-timeout 0 --network shop busybox sleep 100000");
    let results = "find /var/lib/cni/results -type f";
    assert_ne!(systemd.run(results), "");
    assert_eq!(systemd.shut_down().run(results), "", "Docker reaches the driver while the host shuts down");
}

#[test]
fn systemd_starts_a_killed_resolver_again() {
    for host in hosts_with_package() {
        let systemd = Systemd::start(Machine::new(Box::new(host), &[]));
        for command in ["network create web", "sandbox create one", "connect web one"] {
            systemd.run(&format!("cnm {command}"));
        }
        let unit = systemd.run("systemctl list-units --plain --no-legend cnm-resolver-*.service");
        let unit = unit.split_whitespace().next().expect("a service").to_owned();
        systemd.run("cnm check web one");
        systemd.run(&format!("systemctl kill --signal=KILL {unit}"));
        eventually("the resolver answers again", || {
            let checked = systemd.try_run("cnm check web one");
            if checked.status.success() { Ok(()) } else { Err(checked.error_text()) }
        });
        systemd.run("cnm disconnect web one");
        // A regular exit of the resolver is no failure, so systemd does not restart it, and forgets the service.
        eventually("the service ends", || {
            let units = systemd.run("systemctl list-units --all --plain --no-legend cnm-resolver-*.service");
            if units.is_empty() { Ok(()) } else { Err(units) }
        });
    }
}

/// Debian 12 has a plugin `dnsname` for podman 4.
#[test]
fn debians_dnsname_is_restored() {
    let host = hosts().next().expect("Debian 12");
    let verify = || host.run("dpkg --verify golang-github-containernetworking-plugin-dnsname");
    assert_eq!(verify(), "");
    host.run(&format!("apt-get install --yes {PACKAGE}"));
    assert!(host.run("/usr/lib/cni/dnsname --help").contains("cnm-resolver"));
    host.run("apt-get purge --yes cnm");
    assert_eq!(verify(), "");
}
