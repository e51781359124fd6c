//! Docker's policy of `FORWARD` after a boot with systemd. Docker sets it to drop only if it enables forwarding itself.

use cnm_runtime_tests::Systemd;
use cnm_tests::{Host, Root, Sandbox, UPLINK, eventually};

/// The options of an overlay with the VXLAN device `vx94`.
const INGRESS: &str = "-o ingress -o vni=94 --subnet 10.94.0.0/16";
/// The options that add IPv6 to the overlay.
const IPV6: &str = "--ipv6 --subnet fd00:94::/48";
/// The server in Docker's own network. Its port is not published.
const PRIVATE_SERVER: &str = "172.30.0.2";
const DOCKER_DROP_IN: &str = "/etc/systemd/system/docker.service.d/test.conf";

/// Deletes the journal, and what does not survive a reboot. The uplink stays.
const POWER_OFF: &str = r"
for type in bridge vxlan; do
    for link in $(ip -brief link show type $type | cut -d ' ' -f 1); do ip link delete $link; done
done
nft flush ruleset
rm -rf /var/log/journal
for sysctl in /proc/sys/net/ipv[46]/conf/*/forwarding; do echo 0 >$sysctl; done
find /run -xdev -mindepth 1 ! -path /run/netns ! -path /run/netns/outside -delete
";

/// A host with cnm and a container of Docker, and another machine that has a route to this container.
struct Site {
    outside: Sandbox,
    host: Systemd,
}

impl Site {
    fn new(root: &Root) -> Self {
        let host = Host::with_root(root);
        let outside = host.outside();
        outside.run(&format!("ip route add {PRIVATE_SERVER} via {}", UPLINK[0]));
        host.plugins().copy_to(&host, "/root/cnm");
        // Docker 26 needs these options to have rules for IPv6.
        host.write_file("/etc/default/docker", "DOCKER_OPTS=--experimental --ip6tables\n");

        let host = Systemd::with_engines(host, "h1");
        host.run("systemctl start docker");
        host.run(&format!("docker import {} busybox", host.image()));
        host.run("docker network create --subnet 172.30.0.0/24 --ipv6 --subnet fd00:30::/64 private");
        host.run("docker run -d --restart always --stop-timeout 0 --network private busybox httpd -f");
        host.run("/root/cnm/cnm install");
        host.run("cnm cluster init");
        Self { outside, host }
    }

    /// Restarts the host, with only the sockets of Docker and its driver. The test starts the services.
    fn reboot(self) -> Self {
        let machine = self.host.shut_down();
        machine.shell(POWER_OFF);
        let host = Systemd::start(machine);
        host.run("systemctl start docker.socket cnm-overlay.socket");
        Self { outside: self.outside, host }
    }

    /// Waits until the host would forward a client's packet to a container of the overlay on another host.
    #[track_caller]
    fn wait_for_ingress(&self) {
        eventually("the host forwards packets to the overlay", || {
            let route = self.host.try_run("ip route get 10.94.200.2 from 198.51.100.2 iif eth0");
            let sandboxes = self.host.run("ls /run/netns");
            let has_joined = route.text().contains("dev ov94") && !sandboxes.contains("cnm-ingress");
            if has_joined { Ok(()) } else { Err(route.error_text() + &self.host.run("journalctl -u cnm-*")) }
        });
    }

    #[track_caller]
    fn wait_for_log(&self, unit: &str, words: &str) {
        eventually(&format!("{unit} logs {words:?}"), || {
            let log = self.host.run(&format!("journalctl -u {unit}"));
            if log.contains(words) { Ok(()) } else { Err(log) }
        });
    }

    /// Loads a firewall, which triggers the watcher to join the overlay.
    fn load_firewall(&self) {
        self.wait_for_log("cnm-repair", "is watching");
        self.host.run("nft add table inet site; add chain inet site forward { type filter hook forward priority 0; }");
    }

    /// Whether the other machine reaches the unpublished port. Docker's socket starts Docker, if it does not run.
    fn is_private_server_open(&self) -> bool {
        self.host.run("docker ps");
        let connect = format!("busybox nc -w 1 {PRIVATE_SERVER} 80 -e true");
        eventually("the host reaches the server", || match self.host.try_run(&connect) {
            finished if finished.status.success() => Ok(()),
            finished => Err(finished.error_text()),
        });
        self.outside.try_run(&connect).status.success()
    }

    fn has_warning(&self) -> bool {
        self.host.try_run("cnm status --json").text().contains("unpublished ports of Docker's own containers")
    }

    #[track_caller]
    fn assert_docker_drops(&self) {
        assert!(!self.is_private_server_open());
        for program in ["iptables", "ip6tables"] {
            let rules = self.host.run(&format!("{program} -S FORWARD"));
            assert!(rules.starts_with("-P FORWARD DROP"), "{program}: {rules}");
        }
        assert!(!self.has_warning());
    }

    /// Checks that `cnm status` warns exactly if the port is open, and that its advice closes the port.
    #[track_caller]
    fn assert_exposure_is_reported(&self) {
        let is_open = self.is_private_server_open();
        let version = self.host.run("docker version --format {{.Server.Version}}");
        assert_eq!(is_open, version.as_str() < "28", "Docker {version}");
        assert_eq!(self.has_warning(), is_open);
        assert!(self.host.run("iptables -S FORWARD").starts_with("-P FORWARD ACCEPT"));

        self.host.machine().write_file(DOCKER_DROP_IN, "[Service]\nExecStartPre=iptables -w -P FORWARD DROP\n");
        self.host.run("systemctl daemon-reload");
        self.host.run("systemctl restart docker");
        self.assert_docker_drops();
    }
}

#[test]
fn docker_drops_if_its_socket_starts_it_after_the_ingress_unit() {
    let site = Site::new(&Root::with_docker());
    site.host.run(&format!("cnm network create -d overlay {INGRESS} shop"));

    let site = site.reboot();
    site.host.run("systemctl start overlay-agent");
    site.wait_for_ingress();
    assert_eq!(site.host.try_run("systemctl is-active docker").text(), "inactive\n");
    site.assert_docker_drops();
}

#[test]
fn docker_drops_if_its_socket_starts_it_after_the_watcher() {
    let site = Site::new(&Root::with_docker());
    site.host.run(&format!("cnm network create -d overlay {INGRESS} shop"));
    site.host.run("systemctl mask cnm-ingress.service cnm-ingress.path");

    let site = site.reboot();
    site.host.run("systemctl start overlay-agent cnm-repair");
    site.load_firewall();
    site.wait_for_ingress();
    site.assert_docker_drops();
}

#[test]
fn docker_drops_both_families_if_it_starts_slowly_and_calls_the_driver() {
    let site = Site::new(&Root::with_docker());
    let create = "docker network create -d cnm-overlay --ipam-driver cnm-overlay";
    site.host.run(&format!("{create} {INGRESS} {IPV6} shop"));
    site.host.run(&format!("{create} --subnet 10.95.0.0/16 --ipv6 --subnet fd00:95::/48 back"));
    site.host.run("docker run -d --name db --restart always --stop-timeout 0 --network back busybox sleep 600");
    site.wait_for_ingress();
    site.host.run("mkfifo /root/gate");
    site.host.machine().write_file(DOCKER_DROP_IN, "[Service]\nExecStartPre=cat /root/gate\n");

    let site = site.reboot();
    site.host.run("systemctl start --no-block docker overlay-agent cnm-repair");
    site.load_firewall();
    site.wait_for_log("cnm-repair", "until docker.service has started");
    assert!(site.host.run("systemctl list-jobs cnm-ingress.service").contains("waiting"));

    site.host.run("cp /dev/null /root/gate");
    site.assert_docker_drops();
    site.wait_for_ingress();
    assert!(site.host.run("docker exec db ip address").contains("10.95."));
}

#[test]
fn status_reports_that_a_container_of_containerd_has_started_before_docker() {
    let site = Site::new(&Root::with_docker());
    site.host.run("cnm network create --disable-dns web");
    site.host.run("install -D /bin/busybox /root/rootfs/true");

    let site = site.reboot();
    // Debian's ctr looks for plugins in `/usr/lib/cni`.
    site.host.run("mount --bind /opt/cni/bin /usr/lib/cni");
    site.host.run("systemctl start containerd");
    // The control group of the test has no CPU controller.
    site.host.run("ctr run --rm --cni --cpu-shares 0 --null-io --rootfs /root/rootfs web /true");
    site.assert_exposure_is_reported();
}

/// Only the root file system of Debian 13 has both podman and Docker.
#[test]
fn docker_drops_after_the_path_unit_and_status_reports_podman_restart() {
    let site = Site::new(&Root::debian_13()).reboot();
    site.host.run("systemctl start overlay-agent");
    eventually("the path unit waits", || match site.host.run("systemctl show -P SubState cnm-ingress.path") {
        state if state == "waiting\n" => Ok(()),
        state => Err(state),
    });
    // The path unit is sure to notice only a single change.
    site.host.run(&format!("podman --network-config-dir /root/networks network create -d overlay {INGRESS} shop"));
    site.host.run("mv -T /root/networks /etc/containers/networks");
    site.wait_for_ingress();
    site.assert_docker_drops();

    site.host.run("podman import /root/image.tar busybox");
    site.host.run("podman create --pull=never --restart always --stop-timeout 0 --network shop busybox sleep 600");
    let site = site.reboot();
    site.host.run("systemctl start overlay-agent podman-restart");
    site.assert_exposure_is_reported();
}
