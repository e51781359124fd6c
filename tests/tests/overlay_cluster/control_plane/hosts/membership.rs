//! Hosts that join and leave after mistakes, and after their addresses have changed.

use cnm_tests::{Lan, eventually};
use serde_json::Value;

use crate::control_plane::members::{Member, two_members, wait_until_reached};

const CONFIGURATION: &str = "/etc/overlay-agent.toml";

#[test]
fn a_current_token_replaces_a_mistyped_one() {
    let (first, _second, lan) = two_members();
    let token = first.cnm("cluster token");
    let key = token.trim().rsplit(',').next().expect("a key");
    let other_key = first.run(&format!("{} --new-key", first.plugins().program("overlay-agent").display()));

    let mistyped = [format!("cnm1,4794,10.1.2.99,{key}"), token.replace(key, other_key.trim())];
    let members = mistyped.iter().zip(3..).map(|(mistyped, number)| {
        let mut host = Member::in_lan(&lan, number);
        host.cnm(&format!("cluster join {mistyped}"));
        host.start_agent();
        // Ignore the result: `cluster join` fails if the first host still reports the wrong key.
        let _ = host.try_cnm(&format!("cluster join {token}"));
        host.wait_for("h1", "alive", true);
        assert!(host.read_file(CONFIGURATION).is_some_and(|text| text.contains(key) && !text.contains("10.1.2.99")));
        host
    });

    let mut host = Member::in_lan(&lan, 5);
    host.cnm(&format!("cluster join {}", token.replace("4794", "4749")));
    host.start_agent();
    assert!(host.cnm(&format!("cluster join {token}")).contains("keep the agent running"));
    host.start_agent();
    host.wait_for("h1", "alive", true);

    // The hosts are now members, and keep their key.
    for host in members.collect::<Vec<_>>() {
        assert!(host.cnm_fails(&format!("cluster join {}", mistyped[1])).contains("another key"));
    }
}

#[test]
fn a_current_token_connects_hosts_whose_addresses_have_all_changed() {
    let (first, second, _lan) = two_members();
    first.cnm("network create -d overlay --disable-dns shop");
    let ((_db, db), (web, _)) = (first.connect("shop", "db"), second.connect("shop", "web"));
    wait_until_reached(&web, db, "at first");
    second.write_file(CONFIGURATION, second.read_file(CONFIGURATION).expect("the file") + "# our comment\n");

    let hosts = [(&first, "198.51.100.1"), (&second, "198.51.100.2")];
    for (host, address) in hosts {
        let add = format!("address add {address}/24 dev eth0");
        host.ip_batch(&["address flush dev eth0".into(), add, "route add default via 198.51.100.254".into()]);
    }
    for (host, address) in hosts {
        eventually("the agent has the new address", || {
            let own = host.cnm_json("cluster ls")[0]["address"].to_string();
            let log = host.read_file("/run/agent.log").unwrap_or_default();
            if own.contains(address) { Ok(()) } else { Err(format!("{own}\n{log}")) }
        });
    }
    second.wait_for("h1", "alive", false);

    // Ignore the result: `cluster join` fails with the notice that the address has changed.
    let _ = second.try_cnm(&format!("cluster join {}", first.cnm("cluster token")));
    wait_until_reached(&web, db, "after the second join");
    assert!(second.read_file(CONFIGURATION).is_some_and(|text| text.ends_with("# our comment\n")));
    let problems = second.cnm_json("overlay")["problems"].to_string();
    assert!(problems.starts_with('[') && !problems.contains("does not answer"), "{problems}");

    first.cnm("disconnect shop db");
    second.cnm("disconnect shop web");
}

#[test]
fn the_agent_waits_while_its_host_has_only_a_link_local_address() {
    let mut host = Member::new(1);
    let _lan = Lan::new(&host);
    host.cnm("cluster init");
    host.run("ip address flush dev eth0");
    host.ip_batch(&["address add fe80::2/64 dev eth0 nodad", "route replace default via fe80::1 dev eth0"]);

    host.start_agent();
    assert!(host.cnm_json("overlay")["problems"].to_string().contains("no route"));

    host.ip_batch(&["address add 10.1.2.10/24 dev eth0", "route add default via 10.1.2.1"]);
    eventually("the agent has its address", || match host.cnm_json("cluster ls")[0]["address"].to_string() {
        address if address.contains("10.1.2.10") => Ok(()),
        address => Err(address),
    });
}

#[test]
fn a_host_with_containers_does_not_leave_while_its_agent_is_stopped() {
    let (_first, mut second, _lan) = two_members();
    second.cnm("network create -d overlay --disable-dns shop");
    let _web = second.connect("shop", "web");
    second.kill_agent();
    assert!(second.cnm_fails("cluster leave").contains("still uses its host subnets in shop"));

    // Like a network of nerdctl, whose file is elsewhere.
    second.run("mv /etc/cni/net.d/zz-shop.conflist /run");
    assert!(second.cnm_fails("cluster leave").contains("still uses its host subnets in shop"));
    second.run("mv /run/zz-shop.conflist /etc/cni/net.d");

    second.cnm("disconnect shop web");
    second.cnm("cluster leave");
    assert_eq!(second.read_file(CONFIGURATION), None);
}

#[test]
fn a_host_that_has_joined_again_is_listed_once_by_one_that_was_down_meanwhile() {
    let (first, mut second, lan) = two_members();
    let mut third = Member::in_lan(&lan, 3);
    third.join(&first);
    third.wait_for("h2", "alive", true);
    eventually("it has saved the other hosts", || {
        let saved = third.read_file("/var/lib/cni/overlay-agent/hosts.json").unwrap_or_default();
        if saved.contains("h2") { Ok(()) } else { Err(saved) }
    });
    third.kill_agent();

    let add = "address add 10.1.2.50/24 dev eth0".to_owned();
    second.ip_batch(&["address flush dev eth0".into(), add, "route add default via 10.1.2.1".into()]);
    first.wait_for("h2", "address", "10.1.2.50:4794");
    second.cnm("cluster leave");
    first.wait_for("h2", "name", Value::Null);
    second.join(&first);

    third.start_agent();
    third.wait_for_no_problems();
    for host in [&first, &second, &third] {
        eventually("each host is listed once", || match host.cnm_json("cluster ls") {
            Value::Array(hosts) if hosts.len() == 3 => Ok(()),
            hosts => Err(hosts.to_string()),
        });
    }
}

#[test]
fn a_host_that_returns_at_another_address_uses_its_host_subnet_only_with_its_agent() {
    let (_first, mut second, _lan) = two_members();
    second.cnm("network create -d overlay --disable-dns shop");
    let _web = second.connect("shop", "web");
    second.cnm("disconnect shop web");
    second.kill_agent();
    second.cnm("connect shop web");
    second.cnm("disconnect shop web");

    let add = "address add 10.1.2.50/24 dev eth0".to_owned();
    second.ip_batch(&["address flush dev eth0".into(), add, "route add default via 10.1.2.1".into()]);
    assert!(second.cnm_fails("connect shop web").contains("overlay-agent does not run"));
    second.start_agent();
    second.cnm("connect shop web");
    second.cnm("disconnect shop web");
}

#[test]
fn leave_warns_if_no_other_host_is_notified() {
    let (mut first, second, _lan) = two_members();
    first.kill_agent();
    second.wait_for("h1", "alive", false);
    let left = second.try_cnm("cluster leave");
    assert!(left.status.success() && left.error_text().contains("cnm cluster rm h2"), "{}", left.error_text());
}
