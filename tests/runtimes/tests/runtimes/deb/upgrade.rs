//! Upgrades of a release to the Debian package, while its daemons run.

use std::env::consts::ARCH;

use cnm_runtime_tests::{Machine, Systemd};
use cnm_tests::daemons::{DaemonUsers, list_daemons};
use cnm_tests::{OUTSIDE, Plugins, eventually};

use super::{PACKAGE, hosts, hosts_with_package};
use crate::dist::{VERSION, read_release_file};

#[test]
fn both_packages_stop_an_upgrade_from_0_9_0_that_would_cut_containers_off() {
    let rpm = format!("cnm-{VERSION}-1.{ARCH}.rpm");
    for install in [format!("dpkg --install {PACKAGE}"), format!("rpm --upgrade --nodeps /root/{rpm}")] {
        let host = hosts().next().expect("Debian 12");
        let _outside = host.outside();
        host.write_file(&format!("/root/{rpm}"), read_release_file(&rpm));
        Plugins::last_release().copy_to(&host, "/root/old");
        host.run("nft add table inet own ; add chain inet own forward { type filter hook forward priority 0 ; policy drop ; }");
        for command in
            ["/root/old/cnm install", "cnm network create web", "cnm sandbox create one", "cnm connect web one"]
        {
            host.run(&format!("env PATH=/usr/local/bin:/usr/sbin:/usr/bin {command}"));
        }

        let refused = host.try_run(&install);
        assert!(
            !refused.status.success() && refused.error_text().contains("table inet own"),
            "{}",
            refused.error_text()
        );
        assert!(!host.try_run("test -e /usr/bin/cnm").status.success(), "{install}");

        host.allow_accept_rules(&["inet own"]);
        host.run(&install);
        host.run(&format!("ip netns exec one ping -c 1 -W 5 {}", OUTSIDE[0]));
    }
}

#[test]
fn an_upgrade_from_the_last_release_replaces_the_daemons_under_systemd() {
    const UNIT: &str = "/usr/lib/systemd/system/overlay-agent.service";
    let host = hosts_with_package().last().expect("Debian 13");
    Plugins::last_release().copy_to(&host, "/root/old");
    host.run("install -t /usr/bin /root/old/cnm /root/old/overlay-agent");
    host.run("install -t /usr/lib/cni /root/old/cnm-plugins /root/old/cnm-resolver");
    let users = DaemonUsers::new(&host);
    host.run("cp /etc/cni/overlay-agent.toml /etc");

    let systemd = Systemd::start(Machine::new(Box::new(host), &[]));
    systemd.run("systemctl start overlay-agent");
    eventually("the agent answers", || {
        systemd.try_run("cnm overlay").status.success().then_some(()).ok_or_else(String::new)
    });
    users.connect(|line| systemd.run(&format!("cnm {line}")));
    // The upgrade must apply the new unit.
    systemd.run(&format!("sed -i /^StateDirectory/d {UNIT}"));
    systemd.run("systemctl daemon-reload");

    // The second round replaces the daemons that the package itself has started.
    for _ in 0..2 {
        users.assert_undisturbed(&[], || {
            let upgraded = systemd.try_run(&format!("dpkg --install {PACKAGE}"));
            assert!(upgraded.expect_success().contains("3 connections are intact"), "{}", upgraded.error_text());
        });
        let daemons = list_daemons(&systemd.machine().processes());
        assert_eq!(daemons, [("cnm-resolver", false), ("dhcp daemon", false), ("overlay-agent", false)]);
        assert_eq!(systemd.run("systemctl show --property=Type --value overlay-agent"), "notify\n");
        assert_eq!(
            systemd.run("systemctl show --property=StateDirectory --value overlay-agent"),
            "cni/overlay-agent\n"
        );
        let units = systemd.run("systemctl list-units --plain --no-legend --state=running cnm-resolver-* cni-dhcp-*");
        assert_eq!(units.lines().count(), 2, "{units}");
        assert_eq!(systemd.run("systemctl is-active cnm-repair"), "active\n");
    }
    // The LAN's DHCP server must end before the host is dropped.
    drop(users);
}
