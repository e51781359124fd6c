//! Taps in a container. A user namespace lacks the ids of the taps' owners.

use cnm_tests::{Conf, Host, del_tests};
use serde_json::json;

use crate::tap::network;

#[test]
fn the_container_gets_a_tap_for_a_user() {
    let host = Host::new();
    let (one, result) = host.attach(&network(), "one");
    let link = one.json("ip -j -d link show eth0")[0].clone();
    let data = &link["linkinfo"]["info_data"];
    assert_eq!(
        (&data["type"], &data["user"], &data["group"], &data["multi_queue"]),
        (&"tap".into(), &5107.into(), &5108.into(), &true.into()),
        "{link}"
    );
    assert_eq!(result["interfaces"][0]["mac"], link["address"]);
    assert!(one.link("eth0").up);
}

#[test]
fn a_tap_can_have_an_address() {
    let host = Host::new();
    let (one, _) = host.attach(&Conf::new("tap", "vm").subnet("10.1.2.0/24"), "one");
    assert_eq!(one.address_texts("eth0"), ["10.1.2.2/24"]);
}

#[test]
fn a_tap_can_be_a_port_of_a_bridge_in_the_container() {
    let host = Host::new();
    let one = host.sandbox("one");
    one.run("ip link add br0 type bridge");
    let network = network().with("bridge", "br0");
    host.add(&network, &one).succeeds();
    assert_eq!(one.json("ip -j link show eth0")[0]["master"], "br0");
}

#[test]
fn del_removes_the_tap() {
    let address = network().subnet("10.1.2.0/24");
    del_tests::undoes_add(&Host::new(), &address);
    del_tests::is_idempotent(&Host::new(), &address);
    del_tests::works_after_netns_was_deleted(&Host::new(), &address);
    del_tests::releases_address_without_netns(&Host::new(), &address);
}

#[test]
fn mac_and_mtu_are_set_also_with_owner_and_group() {
    let host = Host::new();
    let network = network().version("1.1.0").with("mtu", 1400).with("mac", "02:00:00:00:00:0a");
    let (one, result) = host.attach(&network, "one");
    assert_eq!((one.link("eth0").mtu, one.link("eth0").mac.as_str()), (1400, "02:00:00:00:00:0a"));
    host.check(&network.clone().prev_result(&result), &one).succeeds_silently();
    one.run("ip link set eth0 down");
    let _ = host.check(&network.prev_result(&result), &one).fails();
}

#[test]
fn gc_removes_the_taps_of_invalid_attachments() {
    let host = Host::new();
    let network = network().version("1.1.0").subnet("10.1.2.0/24");
    host.prepare_network(&network);
    let (one, two) = (host.sandbox("one"), host.sandbox("two"));
    host.add(&network, &one).succeeds();
    host.add(&network, &two).succeeds();
    host.gc(&network.valid_attachments(&[("one", "eth0")])).succeeds_silently();
    assert!(one.has_link("eth0") && !two.has_link("eth0"));
}

#[test]
fn errors_leave_nothing() {
    let host = Host::new();
    host.assert_add_fails(&network().with("bridge", "br0"), 999, &["there is no interface br0"]);
    host.assert_add_fails(&network().with("owner", -1), 7, &["owner: expected a whole number"]);
    host.assert_add_fails(&network().with("ipam", json!({ "type": "no-such-ipam" })), 999, &["no-such-ipam"]);
    let one = host.sandbox("one");
    host.add(&network(), &one).succeeds();
    host.add(&network(), &one).fails_with(999, &["already attached", "call DEL"]);
    assert!(one.has_link("eth0"));
}

#[test]
fn a_selinux_context_needs_selinux() {
    // Debian's kernel does not enable SELinux, and refuses every context.
    let host = Host::new();
    host.assert_add_fails(
        &network().with("selinuxContext", "system_u:system_r:container_t:s0"),
        999,
        &["selinuxContext", "cannot be used"],
    );
}
