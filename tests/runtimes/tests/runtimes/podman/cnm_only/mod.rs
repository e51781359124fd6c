//! Features that the reference plugins do not have.

mod names;
mod readiness;

use cnm_runtime_tests::Podman;
use cnm_tests::{Plugins, UPLINK};

use super::{PUBLISHED, with_networks};
use crate::{assert_answers, assert_no_answer};

/// podman calls portmap for each network, with the same ports.
#[test]
fn a_port_of_a_container_on_two_networks_is_reachable_from_everywhere() {
    let (podman, outside, before) = with_networks(&[("red", "10.89.21.0/24"), ("blue", "10.89.22.0/24")]);
    let both = podman.run_container("both", &format!("--network red --network blue {PUBLISHED}"));
    let (red, blue) = (podman.run_container("r", "--network red"), podman.run_container("b", "--network blue"));
    let _echo = both.echo_on(80);
    let published = (UPLINK[0], 8080);
    assert_answers(&podman, published);
    assert_answers(&podman, ("127.0.0.1", 8080));
    assert_answers(&outside, published);
    assert_answers(&red, published);
    assert_answers(&blue, published);
    assert_answers(&both, published);
    assert_answers(&red, ("10.89.21.1", 8080));
    assert_answers(&blue, ("10.89.22.1", 8080));
    podman.command("network disconnect red both");
    assert_answers(&outside, published);
    assert_answers(&red, published);
    drop((both, red, blue));
    for name in ["both", "r", "b"] {
        podman.remove_container(name);
    }
    podman.assert_unchanged(&before);
}

/// Other machines can send packets to 127.0.0.1. The reference plugin redirects them before the kernel drops them.
#[test]
fn a_port_on_127_0_0_1_is_not_reachable_from_other_machines() {
    let podman = Podman::new();
    let outside = podman.outside();
    let container = podman.run_container("web", "-p 127.0.0.1:8080:80 -p 127.0.0.1:8080:80/udp -p 9090:80");
    let _echo = container.echo_on(80);
    outside.run("ip addr del 127.0.0.1/8 dev lo");
    outside.set_sysctl("net/ipv4/conf/all/route_localnet", "1");
    outside.run("ip route add 127.0.0.1/32 via 198.51.100.1");
    assert_answers(&podman, ("127.0.0.1", 8080));
    assert_no_answer(&outside, ("127.0.0.1", 8080));
    podman.remove_container("web");
}

/// Checks that no firewall rule, address, link or cached result of these containers is left.
#[track_caller]
fn assert_nothing_left(podman: &Podman, ids: &[String]) {
    let rules = podman.ruleset();
    for trace in ids.iter().map(String::as_str).chain(["CNI-DN-", "veth"]) {
        assert_eq!(rules.mentions(trace), Vec::<String>::new(), "{trace}");
    }
    for network in podman.list_directory("/var/lib/cni/networks") {
        assert_eq!(podman.reserved_addresses(&network), Vec::<String>::new(), "addresses of {network}");
    }
    assert_eq!(podman.list_directory("/var/lib/cni/results"), Vec::<String>::new());
    let links: Vec<String> = podman.links().into_iter().map(|link| link.name).collect();
    assert!(links.iter().all(|link| !link.starts_with("veth")), "{links:?}");
}

fn id(podman: &Podman, name: &str) -> String {
    podman.inspect(name)["Id"].as_str().expect("a container has an id").to_owned()
}

#[test]
fn containers_of_the_reference_plugins_can_be_removed_after_an_upgrade() {
    let podman = Podman::new();
    let outside = podman.outside();
    podman.use_plugins(&Plugins::reference());
    podman.command("network create --ipv6 --subnet 10.89.23.0/24 --subnet fd00:89:23::/64 -o isolate=true dual");
    podman.run_container("both", &format!("--network podman --network dual {PUBLISHED}"));
    podman.run_container("one", "--network dual -p 9090:80");
    let ids = ["both", "one"].map(|name| id(&podman, name));
    assert!(!podman.ruleset().mentions(&ids[0]).is_empty(), "the reference plugins have created rules");
    podman.use_plugins(podman.plugins());
    for name in ["both", "one"] {
        podman.remove_container(name);
    }
    assert_nothing_left(&podman, &ids);
    // The network can still be used.
    let container = podman.run_container("new", &format!("--network dual {PUBLISHED}"));
    let _echo = container.echo_on(80);
    assert_answers(&outside, (UPLINK[0], 8080));
    podman.remove_container("new");
}

#[test]
fn a_container_of_the_reference_plugins_can_be_restarted_after_an_upgrade() {
    let podman = Podman::new();
    let outside = podman.outside();
    podman.use_plugins(&Plugins::reference());
    drop(podman.run_container("web", PUBLISHED));
    let ids = [id(&podman, "web")];
    podman.use_plugins(podman.plugins());
    podman.command("restart --time 0 web");
    let container = podman.container("web");
    let echo = container.echo_on(80);
    assert_answers(&outside, (UPLINK[0], 8080));
    drop((container, echo));
    podman.remove_container("web");
    assert_nothing_left(&podman, &ids);
}

/// podman reads the files of `cnm network create`, and `cnm` finds podman's containers by their names.
#[test]
fn podman_and_cnm_use_the_same_networks() {
    let podman = Podman::new();
    let outside = podman.outside();
    let networks = podman.file("net.d");
    let cnm =
        |line: &str| podman.try_cnm(&[("NETCONFPATH", &networks), ("CNI_PATH", podman.plugins().directory())], line);
    let succeed = |line: &str| cnm(line).expect_success();
    assert_eq!(succeed("network create --label team=shop --subnet 10.89.31.0/24 red").len(), 65, "an id");
    succeed("network create --ipv6 blue");
    let description = podman.command("network inspect red");
    assert!(description.contains("\"team\": \"shop\"") && description.contains("10.89.31.1"), "{description}");

    let web = podman.run_container("web", &format!("--network red --ip 10.89.31.9 {PUBLISHED}"));
    let db = podman.run_container("db", "--network blue");
    let _echo = web.echo_on(80);
    assert_answers(&outside, (UPLINK[0], 8080));
    succeed("network connect blue web");
    assert!(web.run("ip address show eth1").contains("10.80.0.3/24"));
    db.assert_reaches("10.80.0.3");
    let error = cnm("network rm red").error_text();
    assert!(error.contains("network red is used by web (eth0)"), "{error}");
    succeed("network disconnect blue web");
    drop((web, db));
    for name in ["web", "db"] {
        podman.remove_container(name);
    }
    succeed("network prune --force");
    assert_eq!(podman.command("network ls --quiet").trim(), "podman");
}

#[test]
fn cnm_repairs_connections_of_podman() {
    let podman = Podman::new();
    let outside = podman.outside();
    let containers = [podman.run_container("web", PUBLISHED), podman.run_container("db", "-p 9090:80 -p 9090:80/udp")];
    let ids = ["web", "db"].map(|name| id(&podman, name));
    let servers = containers.each_ref().map(|container| container.echo_on(80));
    let networks = podman.file("net.d");
    let variables = [("NETCONFPATH", networks.as_str()), ("CNI_PATH", podman.plugins().directory())];
    let repair = || podman.try_cnm(&variables, "repair").expect_success();
    assert_eq!(repair(), "2 connections are intact\n");

    for command in ["nft flush ruleset", "ip link delete cni-podman0"] {
        podman.run(command);
        let text = repair();
        assert!(text.contains("podman: eth0 of web repaired\n"), "{command}: {text}");
        for port in [8080, 9090] {
            assert_answers(&outside, (UPLINK[0], port));
        }
        containers[0].assert_reaches("198.51.100.2");
        assert_eq!(repair(), "2 connections are intact\n", "{command}");
    }

    drop((containers, servers));
    for name in ["web", "db"] {
        podman.remove_container(name);
    }
    assert_nothing_left(&podman, &ids);
}
