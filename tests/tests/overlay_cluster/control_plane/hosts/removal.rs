//! `cnm cluster rm` is final.

use cnm_tests::eventually;
use serde_json::Value;

use crate::control_plane::members::{Member, two_members, wait_until_reached};

#[test]
fn a_removed_host_stays_out_until_it_joins_again() {
    let (mut first, mut second, lan) = two_members();
    first.cnm("network create -d overlay shop");
    let ((web, _), (_db, db)) = (first.connect("shop", "web"), second.connect("shop", "db"));
    wait_until_reached(&web, db, "at first");
    second.kill_agent();
    first.remove_host(&second);

    // A host that joins later, and a restarted agent, keep it out, too.
    let mut third = Member::in_lan(&lan, 3);
    third.join(&first);
    let (app, _) = third.connect("shop", "app");
    first.kill_agent();
    first.start_agent();
    second.start_agent();

    second.wait_for_problem("status", &["was removed from its cluster", "cnm cluster join"]);
    let _new = second.sandbox("new");
    assert!(second.cnm_fails("connect shop new").contains("was removed"));
    for (host, container) in [(&first, &web), (&third, &app)] {
        host.wait_for("h2", "name", Value::Null);
        container.assert_cannot_reach(db);
        assert!(!host.cnm("overlay").contains(&db.to_string()));
    }
    second.kill_agent();
    second.start_agent();
    assert_eq!(second.cnm_json("overlay")["removed"], true);

    second.cnm(&format!("cluster join {}", first.cnm("cluster token")));
    for container in [&web, &app] {
        wait_until_reached(container, db, "after the host has joined again");
    }
    for host in [&first, &second, &third] {
        host.wait_for_no_problems();
    }
}

#[test]
fn join_hides_its_token_from_the_process_list() {
    let (first, _second, lan) = two_members();
    let mut third = Member::in_lan(&lan, 3);
    let token = first.cnm("cluster token").trim().replace("10.1.2.1", "10.1.2.9");
    third.cnm(&format!("cluster join {token}"));
    third.start_agent();

    // The command waits, because no host answers.
    let _join = third.start(&third.plugins().program("cnm").display().to_string(), &["cluster", "join", &token]);

    eventually("the argument is replaced", || {
        let processes = format!("{:?}", third.processes());
        if processes.contains("cluster join -") && !processes.contains("cnm1,") { Ok(()) } else { Err(processes) }
    });
}
