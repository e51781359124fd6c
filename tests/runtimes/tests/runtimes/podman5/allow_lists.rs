//! `allowTo` and `allowFrom` as options of podman's drivers.

use cnm_runtime_tests::{Podman, RootlessPodman};
use cnm_tests::connectivity::allow_lists::{ALLOW_FROM, ALLOW_TO, Surroundings, assert_open, assert_refused};
use cnm_tests::{Host, Root};

const CREATE: &str = "network create -d cnm-bridge --subnet 10.94.0.0/24 --subnet fd00:94::/64";

#[test]
fn an_option_and_a_label_hold_and_a_changed_file_reaches_running_containers() {
    let podman = Podman::with_netavark(Box::new(Host::with_root(&Root::with_podman())));
    let around = Surroundings::new(&podman);
    podman.command(&format!("{CREATE} -o allowTo={ALLOW_TO} --label cnm.allowFrom={ALLOW_FROM} box"));
    podman.command("network create -d cnm-bridge other");
    let app = podman.run_container("app", "--network box -p 8080:80");
    let peer = podman.run_container("peer", "--network box");
    let admin = podman.run_container("admin", "--network other -p 9090:80");
    around.assert_both_lists(&podman, [&app, &peer, &admin]);

    let file = podman.try_cnm(&[], "inspect box --format {{.File}}").expect_success();
    let content = podman.read_file(file.trim()).expect("podman's file");
    podman.write_file(file.trim(), content.replace(":5432", ":80"));
    let _ = podman.try_cnm(&[], "repair").expect_success();
    for container in [&app, &podman.run_container("later", "--network box")] {
        assert_open(container, &["10.1.2.20:80"]);
        assert_refused(container, &["10.1.2.20:5432"]);
    }
    around.assert_vpn_is_no_lan(&podman, &app);

    podman.write_file(file.trim(), content.replace(":5432", ":http"));
    podman.command("rm --force --time 0 app peer later");
    let rules = podman.run("nft list ruleset");
    assert!(!rules.contains("allow-"), "{rules}");
}

#[test]
fn a_port_answers_the_lan_beside_a_macvlan_and_a_list_from_a_file() {
    let podman = Podman::with_netavark(Box::new(Host::with_root(&Root::with_podman())));
    let around = Surroundings::new(&podman);
    let list = "allowTo=# the web, and more\ninternet:80 internet:443\n";
    let mut create = Vec::from_iter(CREATE.split(' '));
    create.extend(["-o", list, "box"]);
    let _ = podman.start("podman", &create).finish().expect_success();
    assert!(podman.command("network inspect box").contains("internet:80,internet:443"), "0.7.0 must read the list");
    podman.command("network create -d cnm-bridge --internal -o allowFrom=none back");
    let addresses = "--subnet 10.1.2.0/24 --gateway 10.1.2.1 --ip-range 10.1.2.128/25";
    podman.command(&format!("network create -d cnm-macvlan -o parent=eth0 {addresses} lan"));
    let app = podman.run_container("app", "--network box,back,lan -p 8080:80 -p 8080:80/udp");
    let _server = app.echo_on(80);

    let station = &around.lan.station;
    for step in ["network reload app", "network disconnect lan app", "network connect lan app", "ps"] {
        let seen = [station.query_tcp("10.1.2.10:8080"), station.query_udp("10.1.2.10:8080")];
        assert_eq!(seen, [ALLOW_FROM.parse().ok(); 2], "before {step}");
        let status = podman.try_cnm(&[], "status").expect_success();
        assert!(status.contains("allowTo=internet:80,internet:443"), "{status}");
        podman.command(step);
    }
}

#[test]
fn status_names_a_label_that_podmans_own_driver_ignores() {
    let podman = Podman::with_netavark(Box::new(Host::with_root(&Root::with_podman())));
    podman.command("network create --label cnm.allowTo=none open");
    podman.command(&format!("{CREATE} --label cnm.allowFrom=none closed"));
    let status = podman.try_cnm(&[], "status").text();
    assert!(status.contains("cnm.allowTo has no effect") && !status.contains("cnm.allowFrom"), "{status}");
    for network in ["open", "podman"] {
        let refused = podman.try_cnm(&[], &format!("network update {network} -o allowTo=none"));
        assert!(refused.error_text().contains("podman's own driver"), "{}", refused.error_text());
    }
}

#[test]
fn allow_to_holds_without_root_and_allow_from_is_refused() {
    let podman = RootlessPodman::new();
    let around = Surroundings::new(&podman);
    let refused = podman.try_command(&format!("{CREATE} -o allowFrom={ALLOW_FROM} box"));
    assert!(!refused.status.success() && refused.error_text().contains("hides the client"), "{}", refused.error_text());

    // The long list does not fit into the buffer of an unprivileged netlink socket.
    let filler = String::from_iter((0..4000).map(|n| format!(",172.20.{}.{}", n / 100, n % 100 * 2)));
    podman.command(&format!("{CREATE} -o allowTo={ALLOW_TO},host:5432{filler} box"));
    podman.command("run -d --name app --network box local/busybox sleep 1000");
    let pid = podman.command("inspect --format {{.State.Pid}} app").trim().parse().expect("a process id");
    let app = podman.sandbox_of_process("app", pid);
    around.assert_allow_to(&app);
    assert_open(&app, &["169.254.1.2:5432", "203.0.113.10:5432"]);
    assert_refused(&app, &["169.254.1.2:80"]);
    let _ = podman.try_run_as_user("/opt/cni/bin/cnm check box app").expect_success();
    podman.command("rm --force --time 0 app");
}
