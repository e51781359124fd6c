//! The commands of Docker and of `cnm` on one host.

use std::net::IpAddr;

use cnm_runtime_tests::Docker;
use cnm_tests::{Host, Root, eventually};
use serde_json::Value;

use super::{CREATE, address, assert_finds, assert_reaches};
use crate::{assert_answers, assert_no_answer};

/// Commands that fail, and a part of the error, which is one line.
const MISTAKES: [(&str, &str); 13] = [
    (
        "network create -d cnm-overlay --ipam-driver cnm-overlay --subnet 0.0.0.0/24 shop",
        "an overlay needs a subnet that is the same on all hosts",
    ),
    (
        "network create -d cnm-overlay --ipam-driver cnm-overlay --ipv6 --subnet 10.7.0.0/16 shop",
        "--subnet 10.94.0.0/16 --subnet fd00:94::/64 --ipv6 NAME",
    ),
    (
        "network create -d cnm-overlay -o mtu=1400 shop",
        "use: docker network create -d cnm-overlay --ipam-driver cnm-overlay --subnet 10.94.0.0/16 -o mtu=1400 NAME",
    ),
    (
        "network create -d cnm-overlay --ipam-driver cnm-overlay shop",
        "for example: docker network create -d cnm-overlay --ipam-driver cnm-overlay --subnet 10.94.0.0/16 NAME",
    ),
    (
        "network create -d cnm-overlay --subnet 10.7.0.0/16 --internal shop",
        "use: docker network create -d cnm-overlay --ipam-driver cnm-overlay --subnet 10.7.0.0/16 --internal NAME",
    ),
    (
        "network create -d cnm-overlay --ipam-driver cnm-overlay --subnet 10.94.0.0/16 --gateway 10.94.0.9 shop",
        "an overlay has no common gateway",
    ),
    (
        "network create -d cnm-overlay --ipam-driver cnm-overlay --subnet 10.94.0.0/16 --aux-address a=10.94.0.9 shop",
        "--aux-address 10.94.0.9 is not supported",
    ),
    (
        "network create -d cnm-overlay --ipam-driver cnm-overlay --subnet 198.51.0.0/16 shop",
        "overlaps address 198.51.100.1/24 of eth0",
    ),
    (
        "network create -d cnm-overlay --ipam-driver cnm-overlay --subnet 10.94.0.0/16 -o vnii=7 shop",
        "did you mean vni?",
    ),
    (
        "network create -d cnm-overlay --ipam-driver cnm-overlay --subnet 10.94.0.0/16 -o allowTo=internet shop",
        "allowTo cannot be enforced with Docker",
    ),
    (
        "network create -d cnm-overlay --ipam-driver cnm-overlay --subnet 10.94.0.0/16 -o com.docker.network.bridge.host_binding_ipv4=127.0.0.1 shop",
        "has no effect with Docker; give the host address",
    ),
    (
        "network create -d cnm-overlay --ipam-driver cnm-overlay --subnet 10.94.0.0/16 -o icc= shop",
        "the option icc is empty",
    ),
    (
        "network create -d cnm-overlay --ipam-driver cnm-overlay --subnet 10.94.0.0/16 --subnet 10.95.0.0/16 shop",
        "use one larger subnet",
    ),
];

#[test]
fn docker_and_cnm_manage_the_same_containers() {
    let docker = Docker::start(Box::new(Host::with_root(&Root::with_docker())));
    let outside = docker.outside();
    for (line, expected) in MISTAKES {
        let failed = docker.try_command(line);
        let error = failed.error_text();
        assert!(!failed.status.success() && error.contains(expected), "{line}: {error}");
        assert_eq!(error.trim_end().lines().count(), 1, "{error}");
    }
    let error = docker.try_command("network create -d cnm-overlay shop").error_text();
    assert!(error.contains("run `cnm cluster init`"), "{error}");
    docker.command(CREATE);
    assert!(docker.logs().contains("the new overlay does not reach other hosts yet"), "{}", docker.logs());
    let again = docker.try_command(&CREATE.replace("shop", "other"));
    assert!(
        again.error_text().contains("overlaps") && !again.error_text().contains("leave it out"),
        "{}",
        again.error_text()
    );

    let one = docker.run_container("one", "--network shop --network-alias first -p 8080:80 -p 8080:80/udp");
    let _two = docker.run_container("two", "--network shop --ip 10.94.77.9 --mac-address 02:00:00:00:00:77");
    assert_eq!(address(&docker, "two").to_string(), "10.94.77.9");
    assert_reaches(&one, address(&docker, "two"));
    assert_finds(&docker, "two", "one", address(&docker, "one"));
    assert_eq!(docker.endpoint("two", "shop")["MacAddress"], "02:00:00:00:00:77");
    let taken = docker.try_command("run --rm --network shop --ip 10.94.77.9 busybox sleep 1");
    assert!(taken.error_text().contains("10.94.77.9 belongs to the container two"), "{}", taken.error_text());

    // Docker itself publishes the ports.
    let _echo = one.echo_on(80);
    assert_answers(&outside, ("198.51.100.1", 8080));
    assert_no_answer(&outside, ("198.51.100.1", 8081));
    assert!(docker.command("ps").contains("0.0.0.0:8080->80/tcp"), "{}", docker.command("ps"));
    assert!(docker.command("port one 80/tcp").contains("0.0.0.0:8080"));

    // A container of another network.
    let three = docker.run_container("three", "");
    let error = docker.try_cnm(&[], "connect shop three").error_text();
    assert!(error.contains("`docker network connect shop three`"), "{error}");
    docker.command("network connect shop three");
    assert_reaches(&three, address(&docker, "one"));
    docker.command("network disconnect shop three");
    assert!(!three.links().iter().any(|link| link.name.starts_with("cnm")), "{:?}", three.links());

    check_with_cnm(&docker);

    // Several containers at the same time.
    let group = docker.control_group();
    let run = format!("docker run --detach --cgroup-parent={group} --network shop busybox sleep 100000");
    // `cnm prune` must not mistake Docker's containers for deleted ones.
    let prune = format!("{} prune shop", docker.plugins().program("cnm").display());
    let start = format!("(for _ in $(seq 8); do {run} & done; wait; touch /run/started) &");
    let ids = docker
        .shell(&format!("{start} for _ in $(seq 1000); do test ! -e /run/started || break; {prune} >&2; done; wait"));
    assert_eq!(docker.command("ps --quiet").lines().count(), 3 + 8, "{}", docker.logs());
    let mut addresses: Vec<IpAddr> = ids.lines().map(|id| address(&docker, id)).collect();
    addresses.sort();
    addresses.dedup();
    assert_eq!(addresses.len(), 8, "{ids}\n{}", docker.logs());
    addresses.into_iter().for_each(|address| assert_reaches(&one, address));
    docker.command(&format!("rm --force {}", ids.replace('\n', " ")));

    // A container in two of cnm's networks, and with a new name.
    docker.command(&CREATE.replace("shop", "back").replace("10.94", "10.95"));
    docker.command("network connect back two");
    docker.cnm("check back two");
    docker.command("rename two second");
    docker.cnm("repair");
    docker.cnm("check shop second");
    assert!(docker.command("exec one nslookup -type=a second 10.94.1.1").contains("10.94.77.9"));

    // Docker forgets its network even if the driver refuses.
    let _sandbox = docker.sandbox("other");
    docker.cnm("connect shop other");
    docker.command("rm --force one second three");
    docker.command("network rm back");
    docker.command("network rm shop");
    assert!(docker.links().iter().all(|link| !link.name.starts_with("vx")), "{:?}", docker.links());
    assert_eq!(docker.shell("find /var/lib/cnm /var/lib/cni -type f"), "", "{}", docker.logs());
}

/// Checks that `cnm` knows the containers, and does not disconnect them.
fn check_with_cnm(docker: &Docker) {
    let inspected = || -> Value { serde_json::from_str(&docker.cnm("inspect shop")).expect("JSON of cnm") };
    eventually("Docker has told the names", || {
        let graph = docker.cnm("graph shop");
        let is_complete = ["one", "two", "8080→80/tcp"].iter().all(|part| graph.contains(part));
        if is_complete { Ok(()) } else { Err(graph) }
    });
    let id = docker.command("inspect --format {{.Id}} one");
    assert_eq!(inspected()[0]["Containers"][&id]["Name"], "one", "{}", inspected());
    assert!(docker.cnm("ls").contains("shop"));
    for container in ["one", &id, "two"] {
        docker.cnm(&format!("check shop {container}"));
    }
    docker.shell("nft delete table inet cnm");
    docker.cnm("repair shop");
    docker.cnm("check shop one");
    docker.cnm("prune --force");
    docker.cnm("check shop one");
    let refused = docker.try_cnm(&[], "rm shop");
    assert!(refused.error_text().contains("docker network rm shop"), "{}", refused.error_text());
}
