//! `cnm cluster`, and overlays that are created once.

use std::net::IpAddr;

use cnm_tests::{Lan, eventually};
use serde_json::Value;

use crate::control_plane::members::{Member, two_members, wait_until_reached};

#[test]
fn two_commands_make_a_cluster_and_its_overlay_is_created_once() {
    let mut first = Member::new(1);
    let lan = Lan::new(&first);
    assert!(first.cnm_fails("overlay").contains("cnm cluster init"));
    let printed = first.cnm("cluster init");
    assert!(printed.contains("no systemd") && printed.contains("/overlay-agent\n"), "{printed}");
    assert_eq!(first.run("stat -c %a /etc/overlay-agent.toml"), "600\n");
    assert!(first.cnm_fails("cluster init").contains("in a cluster already"));
    first.start_agent();
    let line = printed.lines().last().unwrap().trim();
    assert_eq!(line, format!("cnm cluster join <<< {}", first.cnm("cluster token").trim()));
    let pasted = line;
    let line = line.replace("<<< ", "");

    let mut second = Member::in_lan(&lan, 2);
    assert!(second.cnm_fails(&line[4..line.len() - 3]).contains("its end is missing"));
    second.write_file("/run/token", format!("{pasted}\r\n"));
    let from_stdin = format!("{} cluster join </run/token", second.plugins().program("cnm").display());
    assert!(second.start("sh", &["-c", &from_stdin]).finish().expect_success().contains("cnm has written"));
    second.start_agent();
    let joined = eventually("join finds the port open", || match second.try_cnm(&line[4..]) {
        finished if finished.status.success() => Ok(finished.text()),
        finished => Err(finished.text() + &finished.error_text()),
    });
    assert!(joined.contains("h1") && joined.contains("4789 open"), "{joined}");

    first.cnm("network create -d overlay --internal --label team=shop -o hostPrefix=26 --subnet 10.94.0.0/20 shop");
    let (_web, web) = first.connect("shop", "web");
    second.wait_for_network("shop");
    assert_eq!(second.cnm_json("inspect shop")[0]["Internal"], true);
    let (db, _) = second.connect("shop", "db");
    let [original, copy] = [&first, &second].map(|host| host.read_file("/etc/cni/net.d/zz-shop.conflist"));
    assert_eq!(original, copy);
    db.assert_resolves([127, 0, 0, 11].into(), "web", &[web]);
    wait_until_reached(&db, web, "the containers are connected");

    // Host-specific options such as `--ip-range` are not copied to other hosts.
    first.cnm("network create -d overlay --subnet 10.95.0.0/16 --ip-range 10.95.1.0/24 ranged");
    second.wait_for_network("ranged");
    assert!(second.cnm_fails("connect ranged db").contains("with the same command or file"));
    assert_eq!(second.cnm("network rm ranged"), "");

    first.cnm("disconnect shop web");
    second.cnm("disconnect shop db");
}

#[test]
fn create_claims_the_host_subnet_and_rm_releases_it() {
    let (first, second, _lan) = two_members();
    let wait_for_subnet = |is_claimed: bool| {
        eventually("the other host knows the claim", || match second.cnm_json("cluster ls").to_string() {
            hosts if hosts.contains("10.94.10.0/24") == is_claimed => Ok(()),
            hosts => Err(hosts),
        });
    };
    first.cnm("network create -d overlay --subnet 10.94.0.0/16 shop");
    wait_for_subnet(true);
    first.cnm("network rm shop");
    wait_for_subnet(false);
}

#[test]
fn join_reports_a_closed_port_and_refuses_another_cluster() {
    let (first, second, lan) = two_members();
    let token = first.cnm("cluster token");
    for host in [&first, &second] {
        host.run("nft add table inet closed ; add chain inet closed in { type filter hook input priority 0 ; }");
        host.run("nft add rule inet closed in udp dport 4789 drop");
        let text = second.cnm_fails(&format!("cluster join {token}"));
        assert!(text.contains("4789 closed") && text.contains("open UDP port 4789"), "{text}");
        host.run("nft delete table inet closed");
    }

    let other = Member::in_lan(&lan, 3);
    other.cnm("cluster init");
    assert!(other.cnm_fails(&format!("cluster join {token}")).contains("another key"));
    other.cnm("cluster leave");
    other.cnm(&format!("cluster join {token}"));
}

#[test]
fn hosts_that_leave_or_are_removed_give_their_subnets_back() {
    let (first, mut second, lan) = two_members();
    first.cnm("network create -d overlay --disable-dns --subnet 10.94.0.0/23 -o hostPrefix=24 shop");
    let _web = first.connect("shop", "web");
    let (_db, old) = second.connect("shop", "db");
    let host_subnet = |address: IpAddr| address.to_string().rsplit_once('.').map(|(subnet, _)| subnet.to_owned());
    assert!(first.cnm_fails("cluster rm h2").contains("cnm cluster leave"));
    assert!(second.cnm_fails("cluster leave").contains("shop"));
    second.kill_agent();
    second.run("ip link set eth0 down");

    let mut third = Member::in_lan(&lan, 3);
    third.join(&first);
    third.wait_for("h2", "down", true);
    third.wait_for_network("shop");
    let _early = third.sandbox("early");
    assert!(third.cnm_fails("connect shop early").contains("cnm cluster rm h2"));
    assert!(third.cnm("cluster rm H2").contains("free again: 10.94."));
    first.wait_for("h2", "name", Value::Null);
    assert_eq!(host_subnet(third.connect("shop", "new").1), host_subnet(old));

    third.cnm("disconnect shop new");
    eventually("it leaves", || {
        Some(third.try_cnm("cluster leave")).filter(|left| left.status.success()).ok_or_else(String::new)
    });
    assert_eq!(third.read_file("/etc/overlay-agent.toml"), None);
    assert!(!third.processes().iter().any(|(_, line)| line.contains("overlay-agent")));
    // The child of a DEL ends when the kernel has freed the links.
    eventually("no process is left", || match third.processes() {
        left if left.is_empty() => Ok(()),
        left => Err(format!("{left:?}")),
    });
    first.wait_for("h3", "name", Value::Null);
    first.wait_for_no_problems();

    // The removed host returns after another one has taken its subnet, and must yield.
    let mut fourth = Member::in_lan(&lan, 4);
    fourth.join(&first);
    assert_eq!(host_subnet(fourth.connect("shop", "last").1), host_subnet(old));
    second.cnm("disconnect shop db");
    second.run("ip link set eth0 up");
    second.start_agent();
    second.wait_for_problem("status", &["was removed from its cluster"]);
    second.cnm(&format!("cluster join {}", first.cnm("cluster token")));
    first.wait_for("h2", "alive", true);
    first.wait_for("h2", "subnets", Value::Array(Vec::new()));
    assert_eq!(fourth.cnm_json("cluster ls")[0]["subnets"].as_array().map(Vec::len), Some(1));
}

#[test]
fn a_host_that_restarts_finds_the_others_without_its_seed() {
    let (mut first, mut second, lan) = two_members();
    let mut third = Member::in_lan(&lan, 3);
    third.join(&first);
    third.wait_for("h2", "alive", true);
    second.wait_for("h3", "alive", true);
    for host in [&third, &second] {
        host.run("sed -i /^seeds/cseeds=\"10.1.2.10\" /etc/overlay-agent.toml");
        eventually("it has saved both hosts", || {
            let saved = host.read_file("/var/lib/cni/overlay-agent/hosts.json").unwrap_or_default();
            if saved.matches("heard").count() == 2 { Ok(()) } else { Err(saved) }
        });
    }

    [&mut first, &mut second, &mut third].into_iter().for_each(Member::kill_agent);
    second.start_agent();
    third.start_agent();
    third.wait_for("h2", "alive", true);
    third.wait_for("h1", "down", true);
    let removal = third.try_cnm("cluster rm h1");
    assert!(removal.status.success() && removal.error_text().contains("waiting"), "{}", removal.error_text());
    second.wait_for_no_problems();
}

#[test]
fn an_error_in_the_command_line_does_not_repeat_the_key_of_a_token() {
    let host = Member::new(1);
    let key = "dGVzdCB0ZXN0IHRlc3QgdGVzdCB0ZXN0IHRlc3QgdGU=";
    for line in [format!("cluster join cnm1,4794,10.1.2.10, {key}"), format!("cluster init cnm1,4794,10.1.2.10,{key}")]
    {
        let finished = host.try_cnm(&line);
        let error = finished.error_text();
        assert_eq!(finished.status.code(), Some(2), "{error}");
        assert!(error.starts_with("error: unexpected argument") && !error.contains(&key[..8]), "{error}");
    }
}
