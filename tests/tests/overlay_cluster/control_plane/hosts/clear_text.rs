//! Overlays between hosts with globally routable addresses, which exist only in the test's namespaces.

use cnm_tests::{Lan, eventually};

use crate::control_plane::members::{Member, public_members, two_members, wait_until_reached};

fn is_encrypted(host: &Member, network: &str) -> bool {
    let file = host.read_file(&format!("/etc/cni/net.d/zz-{network}.conflist")).expect("the network's file");
    file.contains(r#""encrypted": true"#)
}

#[test]
fn a_new_overlay_is_encrypted_unless_the_user_declines() {
    let (first, second, _lan) = public_members(["11.0.0.1/24", "11.0.0.2/24"]);

    let created = first.try_cnm("network create -d overlay secret");
    assert!(created.error_text().contains("secret is encrypted"), "{}", created.error_text());
    assert!(is_encrypted(&first, "secret"));
    assert!(first.cnm_fails("network create -d overlay -o underlay=eth0 named").contains("11.0.0.1 is public"));

    first.cnm("network create -d overlay --disable-dns -o encrypted=false shop");
    let ((web, _), (_db, db)) = (first.connect("shop", "web"), second.connect("shop", "db"));
    wait_until_reached(&web, db, "with the user's consent");
    assert!(!second.cnm("overlay").contains("clear text"));
}

#[test]
fn ipv6_is_encrypted_only_beyond_the_lan() {
    for (second, expected) in [("2a00:1:2:3::2/64", false), ("2a00:1:2:4::2/64", true)] {
        let (first, _second, _lan) = public_members(["2a00:1:2:3::1/64", second]);
        first.cnm("network create -d overlay shop");
        assert_eq!(is_encrypted(&first, "shop"), expected, "{second}");
    }
}

/// Lets a third host with a public address join the cluster.
fn join_public_host(first: &Member, second: &Member, lan: &Lan) -> Member {
    let mut third = Member::new(3);
    lan.connect(&third, 12);
    third.ip_batch(&["address flush dev eth0", "address add 11.0.0.3/24 dev eth0", "route add default dev eth0"]);
    for host in [first, second] {
        host.run("ip route add 11.0.0.0/24 dev eth0");
    }
    third.join(first);
    third
}

#[test]
fn a_public_host_joins_an_unencrypted_overlay_only_after_the_user_has_decided() {
    let (first, second, lan) = two_members();
    first.cnm("network create -d overlay --disable-dns shop");
    let (_web, web) = first.connect("shop", "web");
    let third = join_public_host(&first, &second, &lan);
    third.wait_for_network("shop");

    let db = third.sandbox("db");
    assert!(third.cnm_fails("connect shop db").contains("cnm network update shop -o encrypted=false"));
    first.cnm("network create -d overlay new");
    assert!(is_encrypted(&first, "new"));

    first.cnm("network update shop -o encrypted=false");
    eventually("the host joins", || match third.try_cnm("connect shop db") {
        connected if connected.status.success() => Ok(()),
        connected => Err(connected.error_text()),
    });
    wait_until_reached(&db, web, "after the decision");
}

#[test]
fn an_existing_overlay_keeps_its_value_and_is_a_problem_until_the_user_decides() {
    let (first, second, _lan) = two_members();
    first.cnm("network create -d overlay --disable-dns shop");
    let ((web, _), (db, address)) = (first.connect("shop", "web"), second.connect("shop", "db"));
    wait_until_reached(&web, address, "at first");

    first.run("ip route add 11.0.0.0/24 dev eth0");
    second.ip_batch(&["address flush dev eth0", "address add 11.0.0.2/24 dev eth0", "route add default dev eth0"]);
    for host in [&first, &second] {
        host.wait_for_problem("status", &["clear text to the public address 11.0.0.2"]);
    }

    for line in ["disconnect shop db", "network rm shop", "network create -d overlay shop", "connect shop db"] {
        second.cnm(line);
    }
    wait_until_reached(&db, web.addresses("eth0")[0].address.addr(), "after it was created again");

    second.cnm("network update shop -o encrypted=false");
    for host in [&first, &second] {
        eventually("the problem has ended", || {
            Some(host.cnm("overlay")).filter(|text| !text.contains("clear text")).ok_or_else(String::new)
        });
    }
}

#[test]
fn a_protecting_default_is_not_dropped_for_the_clusters_overlay() {
    let (first, second, _lan) = two_members();
    first.cnm("network create -d overlay -o encrypted=false shop");
    second.wait_for_network("shop");
    let _db = second.sandbox("db");

    for default in ["encrypted = true", "icc = false", "allowTo = \"none\""] {
        second.write_file("/etc/cni/cnm.toml", format!("default-network-opts.overlay.{default}\n"));
        for line in ["connect shop db", "network create -d overlay shop"] {
            let error = second.cnm_fails(line);
            assert!(error.contains("/etc/cni/cnm.toml"), "{default}, {line}: {error}");
        }
    }
}

#[test]
fn init_takes_the_public_side_of_a_nat_for_the_token() {
    let host = Member::new(1);
    let _lan = Lan::new(&host);
    assert!(host.cnm_fails("cluster init --address 10.9.9.9").contains("does not have the address"));

    let printed = host.cnm("cluster init --address 203.0.113.4");

    assert!(printed.contains("\n  cnm cluster join\n") && !printed.contains("join cnm1"), "{printed}");
    assert!(host.cnm("cluster token").starts_with("cnm1,4794,203.0.113.4,"));
}
