//! `podman run --dns`, and `dns_servers` in `containers.conf`.

use std::fs;
use std::net::Ipv4Addr;
use std::sync::mpsc;

use cnm_runtime_tests::{LOOKUP_VOLUME, Machine, Podman, RootlessPodman, install_lookup_programs};
use cnm_tests::{DnsReply, Host, Lan, Root, eventually};

use super::engine::Engine;

/// Each container asks as soon as it starts.
fn assert_first_queries_reach_the_containers_server(machine: &Machine, podman: &dyn Fn(&str) -> String) {
    let lan = Lan::new(machine);
    let _of_network = lan.router.start_dns_server(Ipv4Addr::new(192, 0, 2, 1));
    let _of_container = lan.station.start_dns_server(Ipv4Addr::new(192, 0, 2, 20));
    podman("network create -d cnm-bridge --subnet 10.94.0.0/24 --dns 10.1.2.1 front");
    podman("network create -d cnm-bridge back");
    let ask = "nslookup -type=a www.example.";
    let assert_prints = |line: &str, address: &str| {
        let printed = podman(line);
        assert!(printed.contains(address), "{line}: {printed}");
    };

    podman("run -d --name app --network front --dns 10.1.2.20 local/busybox sleep 1000");
    for (option, address) in [
        ("--dns 10.1.2.20", "192.0.2.20"),
        ("", "192.0.2.1"),
        ("--dns 127.0.0.11", "192.0.2.1"),
        ("--dns=10.94.0.1", "192.0.2.1"),
    ] {
        assert_prints(&format!("run --rm --network front,back {option} local/busybox {ask}"), address);
    }
    podman(&format!("create --name later --network back --dns 10.1.2.20 local/busybox {ask}"));
    assert_prints("start --attach later", "192.0.2.20");

    assert_prints("exec app nslookup -type=a app.", "10.94.0.");
    for change in ["network reload app", "network connect back app", "network disconnect front app"] {
        podman(change);
        assert_prints(&format!("exec app {ask}"), "192.0.2.20");
    }
    podman("rm --force --time 0 app later");
}

#[test]
fn a_container_has_its_own_server() {
    let podman = Podman::with_netavark(Box::new(Host::with_root(&Root::with_podman())));
    let group = format!("--cgroup-parent={} local/busybox", podman.control_group());
    assert_first_queries_reach_the_containers_server(&podman, &|line| {
        podman.command(&line.replace("local/busybox", &group))
    });
    assert_eq!(podman.list_directory("/run/cnm-dns/servers"), [""; 0]);
    podman.assert_no_processes(&[]);
}

#[test]
fn podman_may_have_another_name() {
    for creation in ["ln -s", "cp"] {
        let podman = Podman::with_netavark(Box::new(Host::with_root(&Root::with_podman())));
        podman.run(&format!("{creation} /usr/bin/podman /usr/local/bin/engine"));
        let function = podman.shell_function().replace(" podman --root", " /usr/local/bin/engine --root");
        let group = format!("--cgroup-parent={} local/busybox", podman.control_group());
        assert_first_queries_reach_the_containers_server(&podman, &|line| {
            podman.shell(&format!("{function}; podman {}", line.replace("local/busybox", &group)))
        });
    }
}

#[test]
fn rootless_podman_may_have_another_name() {
    let podman = RootlessPodman::new();
    podman.run("ln -s /usr/bin/podman /usr/local/bin/docker");
    assert_first_queries_reach_the_containers_server(&podman, &|line| {
        podman.try_run_as_user(&format!("/usr/local/bin/docker {line}")).expect_success()
    });
}

#[test]
fn a_rootless_container_has_its_own_server() {
    let podman = RootlessPodman::new();
    assert_first_queries_reach_the_containers_server(&podman, &|line| podman.command(line));
}

fn assert_containers_conf_names_the_server(podman: &Engine, file: &str) {
    let lan = Lan::new(podman);
    let _of_network = lan.router.start_dns_server(Ipv4Addr::new(192, 0, 2, 1));
    let _of_container = lan.station.start_dns_server(Ipv4Addr::new(192, 0, 2, 20));
    podman.command("network create -d cnm-bridge --dns 10.1.2.1 front");
    let container =
        format!("{} --network front local/busybox nslookup -type=a www.example.", podman.control_group_option());
    let assert_asks_station = |line: &str| {
        let printed = podman.command(line);
        assert!(printed.contains("192.0.2.20"), "{line}: {printed}");
    };

    podman.write_file("/srv/module.conf", "[containers]\ndns_servers = ['10.1.2.20']\n");
    assert_asks_station(&format!("--module /srv/module.conf run --rm {container}"));

    // podman reads the file at each start.
    podman.command(&format!("create --name later {container}"));
    let earlier = fs::read_to_string(file).unwrap_or_default();
    let setting = "[containers]\ndns_servers = [\n  \"10.1.2.20\",\n]\n";
    podman
        .write_file(file, if earlier.is_empty() { setting.into() } else { earlier.replace("[containers]\n", setting) });
    assert_asks_station("start --attach later");
    assert_asks_station(&format!("run --rm {container}"));
    assert_asks_station(&format!("run --rm --dns 10.1.2.1 {container}"));
}

#[test]
fn containers_conf_names_the_server() {
    let podman = Engine::root();
    assert_containers_conf_names_the_server(&podman, &podman.file("containers.conf"));
}

#[test]
fn containers_conf_names_a_rootless_containers_server() {
    assert_containers_conf_names_the_server(&Engine::rootless(), "/etc/containers/containers.conf.d/cnm-test.conf");
}

/// podman 5 and 6 read different files, in different orders. So podman's own bridge says which server is right.
fn assert_the_same_files_count_as_for_podmans_bridge(machine: &Machine, home: &str, podman: &dyn Fn(&str) -> String) {
    let lan = Lan::new(machine);
    let _first = lan.router.start_dns_server(Ipv4Addr::new(192, 0, 2, 1));
    let _second = lan.station.start_dns_server(Ipv4Addr::new(192, 0, 2, 20));
    podman("network create --disable-dns own");
    podman("network create -d cnm-bridge front");
    machine.shell("cd /etc/containers; mkdir -p containers.conf.d; mv containers.conf containers.conf.d/00-test.conf");
    let asks_second = |network: &str| {
        podman(&format!("run --rm --network {network} local/busybox nslookup -type=a www.example."))
            .contains("192.0.2.20")
    };

    let personal = format!("{home}/.config/containers");
    for (directory, file, setting) in [
        ("/usr/share/containers", "containers.conf.d/10-vendor.conf", "dns_servers = ['10.1.2.1']"),
        ("/etc/containers", "containers.conf", "DNS_Servers = ['10.1.2.20']"),
        ("/etc/containers", "containers.conf.d/10-vendor.conf", ""),
        (&personal, "containers.conf", "dns_servers = ['10.1.2.1']"),
        ("/etc/containers", "containers.conf.d/50-system.conf", "dns_servers = ['10.1.2.20']"),
        (&personal, "containers.conf.d/20-user.conf", "dns_servers = ['10.1.2.1']"),
        ("/etc/containers", "containers.rootful.conf.d/60-root.conf", "dns_servers = ['10.1.2.1']"),
        ("/etc/containers", "containers.rootless.conf.d/1000/60-user.conf", "dns_servers = ['10.1.2.1']"),
        (&personal, "containers.conf.d/70-user.conf", "dns_servers = ['10.1.2.20', {append = true}]"),
    ] {
        machine.write_file(&format!("{directory}/{file}"), format!("[containers]\n{setting}\n"));
        // Without a setting, the host has no server.
        if !directory.starts_with("/usr") {
            assert_eq!(asks_second("front"), asks_second("own"), "after {directory}/{file}");
        }
    }
}

/// As in a systemd service, podman has no variable `HOME`.
#[test]
fn the_same_files_count_as_for_podmans_bridge() {
    let podman = Podman::with_netavark(Box::new(Host::with_root(&Root::with_podman())));
    podman.run(&format!("cp {} /etc/containers/containers.conf", podman.file("containers.conf")));
    let function = podman.shell_function().replace("env CONTAINERS_CONF=", "env -u HOME UNUSED=");
    let group = format!("--cgroup-parent={} local/busybox", podman.control_group());
    assert_the_same_files_count_as_for_podmans_bridge(&podman, "/root", &|line| {
        podman.shell(&format!("{function}; podman {}", line.replace("local/busybox", &group)))
    });
}

#[test]
fn the_same_files_count_as_for_rootless_podmans_bridge() {
    let podman = RootlessPodman::new();
    assert_the_same_files_count_as_for_podmans_bridge(&podman, "/home/joe", &|line| podman.command(line));
}

/// Debian has neither podman 5.7 nor 5.8, so a script reports the version. That podman itself reads none of the files.
#[test]
fn the_files_for_rootless_users_count_from_podman_5_7_on() {
    let podman = RootlessPodman::new();
    let lan = Lan::new(&podman);
    let _first = lan.router.start_dns_server(Ipv4Addr::new(192, 0, 2, 1));
    let _second = lan.station.start_dns_server(Ipv4Addr::new(192, 0, 2, 20));
    podman.command("network create -d cnm-bridge front");
    podman.run("cp /usr/bin/podman /opt");
    let assert_asks = |version: &str, server: u8| {
        let answer = format!("test \"$1\" != --version || exec echo podman version {version}");
        podman.run("rm /usr/bin/podman");
        podman.write_file("/usr/bin/podman", format!("#!/bin/sh\n{answer}\nexec /opt/podman \"$@\""));
        podman.run("chmod 755 /usr/bin/podman");
        let printed = podman.command("run --rm --network front local/busybox nslookup -type=a www.example.");
        assert!(printed.contains(&format!("192.0.2.{server}\n")), "{version}: {printed}");
    };

    for (file, server) in [
        ("/etc/containers/containers.conf.d/90-system.conf", 1),
        ("/etc/containers/containers.rootless.conf", 20),
        ("/etc/containers/containers.rootless.conf.d/50-rootless.conf", 1),
        ("/etc/containers/containers.rootless.conf.d/1000/10-user.conf", 20),
        ("/home/joe/.config/containers/containers.conf.d/00-own.conf", 1),
    ] {
        podman.write_file(file, format!("[containers]\ndns_servers = ['10.1.2.{server}']\n"));
        assert_asks("5.7.0", server);
        assert_asks("5.6.2", 1);
    }
}

/// podman runs a hook while it holds the container's lock. The first one delays the container's process, and the second
/// one only the inspection.
#[test]
fn the_server_holds_after_a_slow_start() {
    let podman = Engine::root();
    install_lookup_programs(&podman);
    let lan = Lan::new(&podman);
    let _of_network = lan.router.start_dns_server(Ipv4Addr::new(192, 0, 2, 1));
    let _of_container = lan.station.start_dns_server(Ipv4Addr::new(192, 0, 2, 20));
    podman.command("network create -d cnm-bridge --dns 10.1.2.1 front");
    for (stage, seconds) in [("prestart", 25), ("poststart", 6)] {
        let hook = serde_json::json!({
            "version": "1.0.0",
            "hook": {"path": "/bin/sleep", "args": ["sleep", seconds.to_string()]},
            "when": {"always": true},
            "stages": [stage],
        });
        podman.write_file(&format!("/srv/hooks/{stage}.json"), hook.to_string());
    }
    let options = format!("{} {LOOKUP_VOLUME} --network front --dns 10.1.2.20", podman.control_group_option());
    let line = format!("--hooks-dir /srv/hooks run --name app {options} local/busybox /lookup/glibc www.example");
    assert_eq!(podman.command(&line), "www.example=192.0.2.20\n");
}

/// A script holds the inspection back, as the lock of podman's storage does during a long `podman commit`.
#[test]
fn no_other_server_gets_a_containers_queries_while_podman_is_locked() {
    const LOCKED_PODMAN: &str = r#"#!/bin/sh
case "$*" in *inspect*) for i in $(seq 1200); do test -e /srv/lock || break; sleep 0.1; done ;; esac
exec /opt/podman "$@""#;
    let podman = Engine::root();
    install_lookup_programs(&podman);
    let lan = Lan::new(&podman);
    let (queries, leaked_queries) = mpsc::channel();
    let _of_network = lan.router.start_dns_server_with(move |name, _| {
        queries.send(name.to_owned()).expect("the test runs");
        DnsReply::NoName
    });
    let _of_container = lan.station.start_dns_server(Ipv4Addr::new(192, 0, 2, 20));
    podman.command("network create -d cnm-bridge --dns 10.1.2.1 front");
    podman.run("cp /usr/bin/podman /opt");
    podman.write_file("/usr/bin/podman", LOCKED_PODMAN);
    podman.write_file("/srv/lock", "");

    let options = format!("{} {LOOKUP_VOLUME} --network front --dns 10.1.2.20", podman.control_group_option());
    podman.command(&format!("run -d --name run {options} local/busybox sleep 1000"));
    podman.command(&format!("create --name started {options} local/busybox sleep 1000"));
    podman.command("start started");
    let look_up = |container: &str| podman.command(&format!("exec {container} /lookup/musl www.example"));
    assert_eq!(look_up("run"), "www.example=192.0.2.20\n");
    // The lookups outlast the time after which an inspection without a sign of life is given up.
    for _ in 0..5 {
        assert!(!look_up("started").contains("192.0.2"));
    }

    podman.run("rm /srv/lock");
    eventually("the container's server answers", || match look_up("started") {
        found if found == "www.example=192.0.2.20\n" => Ok(()),
        found => Err(found),
    });
    assert_eq!(Vec::from_iter(leaked_queries.try_iter()), [""; 0]);
}

#[test]
fn a_failed_inspection_is_reported_and_repeated() {
    const FAILING_PODMAN: &str = r#"#!/bin/sh
case "$*" in *inspect*) ! test -e /srv/broken || exit 125 ;; esac
exec /opt/podman "$@""#;
    let podman = Engine::root();
    install_lookup_programs(&podman);
    let lan = Lan::new(&podman);
    let _of_network = lan.router.start_dns_server(Ipv4Addr::new(192, 0, 2, 1));
    let _of_container = lan.station.start_dns_server(Ipv4Addr::new(192, 0, 2, 20));
    podman.command("network create -d cnm-bridge --dns 10.1.2.1 front");
    podman.run("cp /usr/bin/podman /opt");
    podman.write_file("/usr/bin/podman", FAILING_PODMAN);

    let options = format!("{} {LOOKUP_VOLUME} --network front --dns 10.1.2.20", podman.control_group_option());
    podman.write_file("/srv/broken", "");
    podman.command(&format!("create --name app {options} local/busybox sleep 1000"));
    podman.command("start app");
    let look_up = || podman.command("exec app /lookup/musl www.example");

    assert!(!look_up().contains("192.0.2"));
    let status = podman.try_cnm(&[], "status").text();
    assert!(status.contains("the DNS queries of app wait"), "{status}");

    podman.run("rm /srv/broken");
    eventually("the container's server answers", || match look_up() {
        found if found == "www.example=192.0.2.20\n" => Ok(()),
        found => Err(found),
    });
}

#[test]
fn containers_of_a_podman_that_cnm_may_not_run_keep_the_servers_that_are_known() {
    let podman = Engine::root();
    install_lookup_programs(&podman);
    let lan = Lan::new(&podman);
    let _of_network = lan.router.start_dns_server(Ipv4Addr::new(192, 0, 2, 1));
    let _of_container = lan.station.start_dns_server(Ipv4Addr::new(192, 0, 2, 20));
    podman.command("network create -d cnm-bridge --dns 10.1.2.1 front");
    podman.run("mv /usr/bin/podman /opt");
    let Engine::Root(root) = &podman else { unreachable!() };
    let run_moved = |line: &str| root.shell(&format!("PATH=/opt:$PATH; {}; podman {line}", root.shell_function()));
    let options = format!("{} {LOOKUP_VOLUME} --network front", podman.control_group_option());
    let look_up = "local/busybox /lookup/glibc www.example";

    let with_own_server = run_moved(&format!("run {options} --dns 10.1.2.20 {look_up}"));
    run_moved(&format!("create --name app {options} {look_up}"));
    let started = run_moved("start --attach app");

    podman.run("mv /opt/podman /usr/bin");
    assert_eq!(with_own_server, "www.example=192.0.2.20\n");
    assert_eq!(started, "www.example=192.0.2.1\n");
}
