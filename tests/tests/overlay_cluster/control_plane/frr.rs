//! What only FRR needs.

use cnm_tests::cluster::Evpn;

use super::Fabric;

/// The page for users.
const PAGE: &str = include_str!("../../../../docs/evpn.md");

#[test]
fn the_documented_commands_delete_old_entries_after_a_crash_of_frr() {
    let section = PAGE.split_once("### After a crash of FRR").expect("the section").1;
    let commands = section.split("```").nth(1).and_then(|block| block.strip_prefix("sh\n")).expect("commands");
    let mut fabric = Fabric::<Evpn>::with_hosts(3);
    let _containers = fabric.attach_everywhere();
    let deleted = fabric.attach(1, "deleted");
    fabric.assert_tables_exact(&[1, 2, 3]);
    fabric.plane.kill(fabric.cluster.host(3));
    let address = deleted.ip.to_string();
    fabric.delete(1, deleted);
    fabric.assert_tables_exact(&[1, 2]);
    fabric.plane.restart(fabric.cluster.host(3));
    fabric.plane.wait_until_connected(&fabric.cluster);
    let host = fabric.host(3);
    assert!(host.neighbour(&address).is_some(), "FRR does not delete the entry itself");
    host.write_file("/run/commands", commands);
    host.run("sh -e /run/commands");
    fabric.assert_tables_exact(&[1, 2, 3]);
}

#[test]
fn a_host_is_connected_again_after_frr_was_killed() {
    let mut fabric = Fabric::<Evpn>::with_hosts(3);
    let (client, server) = (fabric.attach(1, "client"), fabric.attach(3, "server"));
    fabric.assert_tables_exact(&[1, 2, 3]);
    fabric.plane.kill(fabric.cluster.host(3));
    fabric.assert_tables_exact(&[1, 2]);
    fabric.plane.restart(fabric.cluster.host(3));
    fabric.assert_tables_exact(&[1, 2, 3]);
    client.sandbox.assert_reaches(server.ip);
}
