//! A container that is restarted or replaced gets its earlier addresses.

use cnm_runtime_tests::Docker;
use cnm_tests::{Host, Root, eventually};

use super::CREATE;

#[test]
fn a_container_gets_its_addresses_back_and_no_other_container_takes_them() {
    let docker = Docker::start(Box::new(Host::with_root(&Root::with_docker())));
    let _outside = docker.outside();
    docker.command(&format!("{CREATE} --ipv6 --subnet fd00:94::/64"));
    let addresses = |name: &str| {
        let endpoint = docker.endpoint(name, "shop");
        ["IPAddress", "GlobalIPv6Address"].map(|key| endpoint[key].as_str().expect("an address").to_owned())
    };
    let run = |name: &str| {
        let _ = docker.run_container(name, "--network shop --stop-timeout 0");
        addresses(name)
    };
    let earlier = ["lower", "api"].map(run);

    docker.command("stop lower");
    docker.command("restart api");
    assert_eq!(addresses("api"), earlier[1], "after a restart");
    docker.command("network disconnect shop api");
    docker.command("network connect shop api");
    assert_eq!(addresses("api"), earlier[1], "after a disconnect");

    docker.command("stop api");
    assert!(!earlier.contains(&run("other")));
    docker.command("start lower api");
    assert_eq!(["lower", "api"].map(addresses), earlier, "after stop and start");

    docker.command("rm --force api");
    docker.command("rm --force lower other");
    assert_eq!(run("api"), earlier[1], "after a replacement");

    assert!(!docker.logs().contains("cannot identify"), "{}", docker.logs());

    let _ = docker.run_container("db", "--network shop --stop-timeout 0 --ip 10.94.1.200");
    let _ = docker.run_container("tool", "--stop-timeout 1");
    docker.cnm("repair");
    docker.command("stop db");
    docker.command("network connect shop tool");
    docker.command("start db");

    // `tool` releases its address last, but has no restart policy.
    docker.command("update --restart always api");
    docker.cnm("repair");
    docker.stop_daemon("TERM");
    // podman's `tmpfiles.d` does this at each boot.
    docker.shell("find /var/lib/cni/networks -mindepth 1 -delete");
    docker.start_daemon("");
    eventually("the container returns with Docker", || match addresses("api") {
        addresses if addresses == earlier[1] => Ok(()),
        addresses => Err(format!("{addresses:?}")),
    });
    docker.command("rm --force api db tool");
}

#[test]
fn no_container_gets_a_running_ones_address_after_the_reservations_are_deleted() {
    let docker = Docker::start(Box::new(Host::with_root(&Root::with_docker())));
    let _outside = docker.outside();
    docker.command(&format!("{CREATE} --ipv6 --subnet fd00:94::/64"));
    let run = |name: &str| {
        let _ = docker.run_container(name, "--network shop --stop-timeout 0");
        let endpoint = docker.endpoint(name, "shop");
        ["IPAddress", "GlobalIPv6Address"].map(|key| endpoint[key].as_str().expect("an address").to_owned())
    };
    let old = run("old");

    docker.shell("rm -r /var/lib/cni/networks /var/lib/cni/.shop.ips");
    let new = run("new");
    assert!(new.iter().all(|address| !old.contains(address)), "{old:?} {new:?}");
    docker.command("rm --force old new");
}
