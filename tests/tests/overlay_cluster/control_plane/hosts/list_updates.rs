//! `cnm network update` changes an overlay's allow-lists on all hosts.

use cnm_tests::connectivity::allow_lists::{assert_open, assert_refused};
use cnm_tests::{Watcher, eventually};

use crate::control_plane::members::{Member, two_members, wait_until_reached};

const ROUTER: &str = "10.1.2.1:80";
const STATION: &str = "10.1.2.20:80";

fn file_of(host: &Member) -> String {
    host.read_file("/etc/cni/net.d/zz-shop.conflist").expect("the network's file")
}

#[test]
fn an_update_reaches_the_running_hosts_and_one_that_returns() {
    let (first, second, lan) = two_members();
    let mut third = Member::in_lan(&lan, 3);
    third.join(&first);
    let _servers = [lan.router.echo_on(80), lan.station.echo_on(80)];
    first.cnm("network create -d overlay shop");
    let (web, address) = first.connect("shop", "web");
    let ((app, _), (db, _)) = (second.connect("shop", "app"), third.connect("shop", "db"));
    let _watchers = [&first, &second].map(|host| Watcher::start(host, "/etc/cni/net.d"));
    let watcher = Watcher::start(&third, "/etc/cni/net.d");

    first.cnm("network update shop -o allowTo=10.1.2.1,10.1.2.20");
    for container in [&web, &app, &db] {
        assert_open(container, &[ROUTER, STATION]);
        assert_refused(container, &["198.51.100.2:80"]);
        wait_until_reached(container, address, "with the first list");
    }

    second.cnm("network create --subnet 10.77.0.0/24 local");
    second.cnm("network update shop --add allowTo=10.77.0.0/24");
    drop(watcher);
    third.kill_agent();
    first.wait_for("h3", "alive", false);
    let updated = first.try_cnm("network update shop -o allowTo=10.1.2.1");
    assert!(
        updated.status.success() && updated.error_text().contains("when they return: h3"),
        "{}",
        updated.error_text()
    );
    assert_refused(&app, &[STATION]);
    assert!(file_of(&second).contains("10.77.0.0/24") && !file_of(&first).contains("10.77.0.0/24"));
    // A script may repeat the command on each host.
    second.cnm("network update shop --remove allowTo=10.1.2.20");

    assert!(third.cnm_fails("network update shop --add allowTo=host").contains("is unchanged"));
    third.start_agent();
    let _watcher = Watcher::start(&third, "/etc/cni/net.d");
    eventually("the entry is closed", || db.query_tcp(STATION).map_or(Ok(()), |_| Err(file_of(&third))));
    assert_open(&db, &[ROUTER]);

    third.cnm("network update shop --unset allowTo");
    for (host, container) in [(&first, &web), (&second, &app), (&third, &db)] {
        assert_open(container, &[STATION]);
        host.wait_for_no_problems();
    }
}

#[test]
fn an_update_fails_and_names_a_host_without_a_watcher_until_its_repair() {
    let (first, second, _lan) = two_members();
    first.cnm("network create -d overlay -o allowTo=10.1.2.1,10.1.2.20 shop");
    let _db = second.connect("shop", "db");

    assert!(first.cnm_fails("network update shop --remove allowTo=10.1.2.20").contains("these hosts do not: h2"));
    second.wait_for_problem("status", &["has not applied another host's change"]);
    second.cnm("repair");

    assert!(!file_of(&second).contains("10.1.2.20"));
    second.wait_for_no_problems();
}

#[test]
fn concurrent_updates_both_count_and_do_not_change_a_later_overlay() {
    let (mut first, mut second, _lan) = two_members();
    first.cnm("network create -d overlay -o allowTo=10.1.2.1,10.1.2.20 shop");
    second.wait_for_network("shop");
    second.cnm("network create -d overlay shop");
    eventually("the first host knows that both have the overlay", || match first.cnm("cluster ls") {
        hosts if hosts.matches("/26").count() == 2 => Ok(()),
        hosts => Err(hosts),
    });

    second.kill_agent();
    first.wait_for("h2", "alive", false);
    first.cnm("network update shop --remove allowTo=10.1.2.20");
    first.kill_agent();
    second.start_agent();
    second.cnm("network update shop --add allowTo=10.1.2.30");
    first.start_agent();
    for host in [&first, &second] {
        eventually("the host has both changes", || {
            host.cnm("repair");
            Some(file_of(host))
                .filter(|file| file.contains("10.1.2.30") && !file.contains("10.1.2.20"))
                .ok_or_else(|| file_of(host))
        });
    }

    for host in [&first, &second] {
        host.cnm("network rm shop");
    }
    eventually("the overlay is gone", || {
        if first.try_cnm("network exists shop").status.success() { Err(String::new()) } else { Ok(()) }
    });
    first.cnm("network create -d overlay -o allowTo=host shop");
    assert!(first.cnm_fails("network update shop --remove allowTo=10.1.2.20").contains("has no entry"));
}

#[test]
fn create_with_ignore_refuses_a_network_that_is_less_protected() {
    let (host, _second, _lan) = two_members();
    host.cnm("network create open");
    host.cnm("network create -o icc=false -o allowTo=host,internet closed");

    host.cnm("network create -o isolate=false shared");
    host.cnm("network create --ignore -o isolate=true open");
    assert!(host.cnm_fails("network create --ignore -o isolate=true shared").contains("without isolate=true"));
    for flags in ["-o allowTo=none", "-o allowFrom=10.1.2.1", "-o icc=false", "--internal"] {
        let error = host.cnm_fails(&format!("network create --ignore {flags} open"));
        assert!(error.contains("exists already, without"), "{flags}: {error}");
    }
    assert!(host.cnm_fails("network create --ignore -o allowTo=host closed").contains("also has internet"));
    host.cnm("network create --ignore -o icc=false -o allowTo=internet,host closed");
    host.cnm("network create --ignore closed");

    let lan = "-d macvlan -o parent=eth0 --internal --subnet 10.1.2.0/24 --route 10.200.0.0/24,10.1.2.9 lan";
    host.cnm(&format!("network create {lan}"));
    host.cnm(&format!("network create --ignore {lan}"));
    for driver in ["bridge", "macvlan"] {
        let error = host.cnm_fails(&format!("network create --ignore -d {driver} --internal lan"));
        assert!(error.contains("without --internal"), "{driver}: {error}");
    }
}
