//! The steps of the application's life.

use cnm_runtime_tests::Systemd;
use cnm_tests::eventually;

use super::outages::compare_verdicts_with_outages;
use super::site::{Setup, Site};
use crate::services::client::RESOLVER;

pub(super) fn assert_works_through_its_life(setup: Setup) {
    let site = Site::with_last_release(setup);
    site.up();
    site.wait_for_replicas();
    site.as_root("/root/new/cnm install");
    if setup == Setup::Rootless {
        site.run("cnm repair");
    }
    site.check("an upgrade");

    for _ in 0..10 {
        site.containers().iter().for_each(|container| site.restart(container));
        site.check("restarts");
    }
    site.down();
    site.up();
    site.check("down and up");

    compare_verdicts_with_outages(&site);
    visit_further_networks(&site);
    if setup != Setup::Docker {
        reload_networks(&site);
    }
    reload_firewall(&site);
    stop_and_kill_engine(&site);

    site.as_root(": >/srv/log/stops");
    let site = site.reboot(Systemd::shut_down);
    assert_eq!(site.as_root("cat /srv/log/stops").lines().count(), 2, "each replica resolves names until it ends");
    site.check("a shutdown");
    let site = site.reboot(Systemd::lose_power);
    site.check("a power cut");

    remove(&site);
}

/// Connects the proxy and a replica to a network of each driver, and disconnects them.
fn visit_further_networks(site: &Site) {
    const LAN: &str = "-o parent=eth0 --subnet 10.1.2.0/24 --ip-range 10.1.2.128/25";
    let drivers = match site.setup {
        Setup::Docker => vec![
            "bridge".into(),
            "cnm-overlay --ipam-driver cnm-overlay --subnet 10.95.0.0/16".into(),
            "macvlan --internal -o parent=eth0 --subnet 10.96.0.0/24".into(),
        ],
        Setup::Rootless => vec!["cnm-bridge".into(), "bridge --disable-dns -o metric=200".into()],
        Setup::Compose | Setup::Quadlets => vec![
            "cnm-bridge".into(),
            "cnm-bridge -o metric=50".into(),
            "bridge --disable-dns -o metric=50".into(),
            "bridge".into(),
            "overlay --subnet 10.95.0.0/16".into(),
            format!("cnm-macvlan {LAN}"),
        ],
    };
    let [proxy, replica, ..] = site.containers();
    for driver in drivers {
        // A proxy on the LAN would answer the office directly, past the host's NAT. podman's own drivers do that, too.
        let visitors = if driver.ends_with(LAN) { vec![replica] } else { vec![proxy, replica] };
        site.engine(&format!("network create -d {driver} further"));
        for command in ["connect", "disconnect"] {
            for container in &visitors {
                site.engine(&format!("network {command} further {container}"));
            }
            site.check(&format!("network {command} with {driver}"));
        }
        site.engine("network rm further");
    }
}

/// nginx keeps its virtual address, and a drain stays, whether or not a setting has changed.
fn reload_networks(site: &Site) {
    let [_, replica, ..] = site.containers();
    site.run(&format!("cnm drain {replica}"));
    for change in ["true", "podman network update --dns-add 10.1.2.1 front"] {
        site.run(&format!("{change}; podman network reload --all"));
        assert_eq!(site.count_serving(), Ok(1), "{change}");
    }
    site.run(&format!("cnm drain --undo {replica}"));
    site.check("podman network reload");
}

fn reload_firewall(site: &Site) {
    site.as_root("systemctl restart nftables");
    if site.setup == Setup::Docker {
        // Only a restart gives Docker its own rules back.
        site.run("systemctl restart docker");
    }
    eventually("the watcher restores the rules", || match site.try_run("cnm status") {
        status if status.status.success() => Ok(()),
        status => Err(status.text()),
    });
    site.check("a reload of the firewall");
}

fn stop_and_kill_engine(site: &Site) {
    match site.setup {
        Setup::Docker => {
            site.run(r#"sed -i 's/{/{"live-restore": true, /' /etc/docker/daemon.json; systemctl reset-failed docker"#);
            site.run("systemctl restart docker");
            site.check("a restart of dockerd");
            // Without `live-restore`, Docker 26 may take the end of a surviving container for its successor's.
            site.run("kill -KILL $(cat /run/docker.pid); systemctl reset-failed docker; systemctl restart docker");
            site.check("a crash of dockerd");

            let containers = site.inspect();
            site.run("systemctl reset-failed docker; systemctl stop docker.socket docker");
            Site::check_front_names(&containers);
            let proxy = containers.address(0, "front");
            assert_eq!(containers.sandboxes[1].resolve(RESOLVER, "proxy"), Ok(vec![proxy]));
            site.run(r#"systemctl start docker; sed -i 's/: true/: false/' /etc/docker/daemon.json; systemctl reload docker"#);
        }
        // podman has no daemon. Its API service and each container's conmon come closest.
        Setup::Compose | Setup::Rootless => {
            let systemctl = if site.setup == Setup::Rootless { "systemctl --user" } else { "systemctl" };
            site.run(&format!("{systemctl} restart podman podman-restart"));
            site.check("a stop of podman's services");
            let [_, replica, ..] = site.containers();
            site.run(&format!(
                "kill -KILL $(podman inspect -f '{{{{.State.ConmonPid}}}} {{{{.State.Pid}}}}' {replica})"
            ));
            // podman reports the lost conmon as an error.
            site.run(&format!("podman stop {replica} || true; podman start {replica}"));
        }
        Setup::Quadlets => {
            site.run("kill -KILL $(systemctl show --value -p MainPID app1); systemctl restart app1");
        }
    }
    site.check("a stop or crash of the engine");
}

fn remove(site: &Site) {
    let is_docker = site.setup == Setup::Docker;
    let list = if is_docker { ".IPAM.Config" } else { ".Subnets" };
    let subnets =
        site.engine(&format!("network inspect -f '{{{{range {list}}}}}{{{{.Subnet}}}}{{{{end}}}}' front back"));
    assert_eq!(subnets.lines().count(), 2, "{subnets}");
    site.down();

    let mut traces = vec!["veth", "vxlan id", "allow-", "8080", "cnm-resolver", "/results/", "/cnm-dns/"];
    traces.extend(subnets.lines().filter_map(|subnet| Some(subnet.rsplit_once("0/")?.0)));
    eventually("nothing is left", || {
        let state = site.as_root(
            "ip address; ip route; ip -d link show type vxlan; nft -s list ruleset; cat /proc/[0-9]*/comm || true
             find /run/cnm* /run/user /var/lib/cni -type f || true",
        );
        let left = Vec::from_iter(state.lines().filter(|line| traces.iter().any(|trace| line.contains(trace))));
        if left.is_empty() { Ok(()) } else { Err(left.join("\n")) }
    });

    let driver = if is_docker { "cnm-overlay --ipam-driver cnm-overlay" } else { "cnm-bridge" };
    for subnet in subnets.lines() {
        site.engine(&format!("network create -d {driver} --subnet {subnet} next"));
        site.engine("run --rm --pull never --network next shop-db busybox nc -w 9 www.example 443 -e busybox true");
        site.engine("network rm next");
    }
}
