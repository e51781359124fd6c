//! The guide `docs/deployment.md`, on three hosts with systemd that share a private network beside their LAN.

use cnm_runtime_tests::Systemd;
use cnm_tests::{Host, Lan, Root, eventually};

use super::nginx;
use super::site::{IMAGE_FILES, code_blocks};

const PAGE: &str = include_str!("../../../../../docs/deployment.md");
const APPLICATION: &str = include_str!("../../../../../docs/application.md");

#[track_caller]
fn run(host: &Systemd, script: &str) -> String {
    host.machine().write_file("/srv/script", script);
    host.run("sh -ex /srv/script")
}

/// Does what a real host's boot does beyond `sysinit.target`, except for cnm's units.
fn complete_boot(host: &Systemd) {
    run(host, "mount --make-rshared /; chmod 1777 /dev/shm");
}

/// Boots a host with cnm, the application's images, and the guide's files.
fn set_up(host: Host, name: &str) -> Systemd {
    host.plugins().copy_to(&host, "/root/cnm");
    let host = Systemd::with_engines(host, name);
    complete_boot(&host);
    run(&host, "/root/cnm/cnm install; sed -i s/cgroupfs/systemd/ /etc/containers/containers.conf");

    for (path, content) in IMAGE_FILES {
        host.machine().write_file(&format!("/root/image/{path}"), content);
    }
    run(&host, &format!("cd /root/image; chmod -R +x .; tar -xf {}; tar -cf /srv/shop.tar .", host.image()));
    for name in ["app", "db"] {
        run(
            &host,
            &format!(r#"podman import -c 'CMD ["/bin/sh", "/{name}"]' /srv/shop.tar docker.io/library/shop-{name}"#),
        );
    }
    run(&host, &format!("podman {}", nginx::prepare_image(&host)));

    host.machine().write_file("/srv/shop/app.conf", code_blocks(APPLICATION, "nginx")[0]);
    let blocks = code_blocks(PAGE, "ini");
    let files = blocks.iter().flat_map(|block| block.split("\n# ")).filter_map(|file| file.split_once('\n'));
    for (file, content) in files.filter(|(file, _)| *file != "db.container" || name == "h3") {
        host.machine()
            .write_file(&format!("/etc/containers/systemd/{file}"), content.replace("Image=", "Pull=never\nImage="));
    }
    host
}

/// Gives a host its interface in the private network, whose switch is in the LAN's router.
fn plug_in(lan: &Lan, host: &Systemd, number: usize) {
    let netns = host.machine().net_path();
    lan.router.run(&format!(
        "ip link add port{number} mtu 1280 master vpn up type veth peer name vpn0 mtu 1280 netns {netns}"
    ));
    run(host, &format!("ip address add 100.64.0.{number}/24 dev vpn0; ip link set vpn0 up"));
}

fn order(lan: &Lan, host: usize) -> String {
    let url = format!("http://10.1.2.{}:8080/cgi-bin/order", 9 + host);
    lan.station.try_run(&format!("busybox timeout 5 busybox wget -qO- {url}")).text()
}

/// Waits until each host's port leads through all three replicas to the database.
#[track_caller]
fn wait_for_all_replicas(lan: &Lan) {
    for host in 1..=3 {
        eventually(&format!("three replicas answer at h{host}"), || {
            let mut answers =
                Vec::from_iter((0..30).map(|_| order(lan, host)).take_while(|answer| answer.starts_with("row ")));
            answers.sort();
            answers.dedup();
            if answers.len() == 3 { Ok(()) } else { Err(format!("{answers:?}")) }
        });
    }
}

pub(super) fn assert_runs_unattended() {
    let [first, second, third] = [(); 3].map(|()| Host::with_root(&Root::debian_13()));
    let lan = Lan::new(&first);
    for (host, last) in [(&second, 11), (&third, 12)] {
        lan.connect(host, last);
        host.run("ip route add default via 10.1.2.1");
    }
    lan.router.run("ip link add vpn mtu 1280 up type bridge");
    let [first, mut second, third] = [set_up(first, "h1"), set_up(second, "h2"), set_up(third, "h3")];
    for (host, number) in [&first, &second, &third].into_iter().zip(1..) {
        plug_in(&lan, host, number);
    }

    run(&first, "cnm cluster init --address 100.64.0.1");
    for host in [&second, &third] {
        run(host, &format!("echo {} | cnm cluster join", first.run("cnm cluster token").trim()));
    }
    run(&third, "systemctl daemon-reload; systemctl start cnm-repair db");
    for host in [&first, &second, &third] {
        run(host, "systemctl daemon-reload; systemctl start cnm-repair app proxy");
    }
    wait_for_all_replicas(&lan);

    std::thread::scope(|scope| {
        let restarts = scope.spawn(|| [&first, &second, &third].map(|host| host.run("systemctl restart app")));
        while !restarts.is_finished() {
            let answer = order(&lan, 1);
            assert!(answer.starts_with("row "), "a request is lost in the rolling restart: {answer:?}");
        }
    });

    // The path unit applies a change without the watcher, too.
    run(&third, "systemctl stop cnm-repair");
    run(&first, "cnm network update back --add allowTo=192.0.2.7:443");
    assert!(third.run("podman network inspect back").contains("192.0.2.7:443"));
    run(&third, "systemctl start cnm-repair");

    // The private network comes after the containers, first with the agent and then without it.
    for early_units in ["overlay-agent cnm-repair app", "cnm-repair app"] {
        lan.router.run("ip link delete port2");
        second = second.reboot(Systemd::shut_down);
        complete_boot(&second);
        run(&second, &format!("systemctl start {early_units}"));

        plug_in(&lan, &second, 2);
        run(&second, "systemctl start overlay-agent proxy");
        wait_for_all_replicas(&lan);
        assert!(!second.run("ip -details link show type vxlan").contains("local 10.1.2."));
        eventually("the host has no problem", || match second.try_run("cnm status") {
            status if status.status.success() => Ok(()),
            status => Err(status.text()),
        });
    }
}
