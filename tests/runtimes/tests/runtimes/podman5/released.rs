//! The upgrade of hosts on which podman's containers use the drivers of a release.

use cnm_runtime_tests::RootlessPodman;
use cnm_tests::Plugins;

use crate::upgrade::{Engine, assert_containers_survive_the_upgrade};

#[test]
fn containers_of_0_1_0_stay_connected() {
    assert_containers_survive_the_upgrade(Engine::Podman, "0.1.0");
}

#[test]
fn containers_of_0_2_0_stay_connected() {
    assert_containers_survive_the_upgrade(Engine::Podman, "0.2.0");
}

#[test]
fn containers_of_0_3_0_stay_connected() {
    assert_containers_survive_the_upgrade(Engine::Podman, "0.3.0");
}

#[test]
fn containers_of_0_4_0_stay_connected() {
    assert_containers_survive_the_upgrade(Engine::Podman, "0.4.0");
}

#[test]
fn containers_of_0_5_0_stay_connected() {
    assert_containers_survive_the_upgrade(Engine::Podman, "0.5.0");
}

#[test]
fn containers_of_0_6_0_stay_connected() {
    assert_containers_survive_the_upgrade(Engine::Podman, "0.6.0");
}

#[test]
fn containers_of_0_7_0_stay_connected() {
    assert_containers_survive_the_upgrade(Engine::Podman, "0.7.0");
}

#[test]
fn containers_of_0_9_0_stay_connected() {
    assert_containers_survive_the_upgrade(Engine::Podman, "0.9.0");
}

#[test]
fn a_rootless_network_of_0_5_0_trusts_pasta_when_its_containers_have_stopped() {
    let podman = RootlessPodman::new();
    let _outside = podman.outside();
    let install = |plugins: &Plugins| {
        plugins.copy_to(&podman, "/root/cnm");
        podman.shell("/root/cnm/cnm install; rm -r /root/cnm");
    };
    let trusts_pasta = || podman.command("unshare --rootless-netns nft list table inet cnm").contains("mode4-trusted");
    podman.shell("rm -r /opt/cni/bin /usr/local/libexec/netavark");
    install(&Plugins::released("0.5.0"));
    podman.command("network create -d cnm-bridge --disable-dns --subnet 10.89.70.0/24 web");
    podman.command("run -d --name old --network web local/busybox httpd -f -h /etc");

    install(podman.plugins());
    // podman 5 ignores this setting.
    podman
        .write_file("/etc/containers/containers.conf.d/pasta.conf", "[network]\nrootless_port_forwarder = \"pasta\"\n");
    let started = podman.try_command("run -d --name new --network web -p 127.0.0.1:8080:80 local/busybox sleep 1000");
    assert!(
        started.status.success() && started.error_text().contains("stop all its containers"),
        "{}",
        started.error_text()
    );
    podman.command("exec new wget -qO- 10.89.70.2/hosts");
    let _ = podman.try_run_as_user("/usr/local/bin/cnm status").expect_success();
    assert!(!trusts_pasta());

    podman.command("stop --time 0 old new");
    podman.command("start old new");
    assert!(trusts_pasta());
    let exceptions = podman.command("unshare --rootless-netns nft list map inet cnm direct_ports4");
    assert!(!exceptions.contains("drop"), "the port of 127.0.0.1 is closed to pasta: {exceptions}");
    let _ = podman.try_run_as_user("/usr/local/bin/cnm status").expect_success();
    podman.command("rm --force --time 0 old new");
}
