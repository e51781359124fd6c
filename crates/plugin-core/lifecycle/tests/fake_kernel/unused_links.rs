//! Links of networks whose configuration was deleted.

use fake_kernel::FakeKernel;
use lifecycle::{delete_unused_links, networks_with_links, unused_links};
use model::{
    Change, Kernel, LinkKind, LinkName, LinkSpec, MacvlanMode, Netns, Peer, network_alias, network_group, shared_group,
};

use crate::{add_card, change, parent};

/// A host with the bridge and the VLAN interface of the network web, and the bridge of the network db.
fn host() -> FakeKernel {
    let mut memory = FakeKernel::new();
    add_card(&mut memory, "up0", 1);
    let bridge = LinkKind::Bridge { vlan_filtering: false };
    for (network, name, kind) in
        [("web", "cni0", bridge.clone()), ("web", "up0.10", LinkKind::Vlan { id: 10 }), ("db", "cni1", bridge)]
    {
        let parent = parent("up0").filter(|_| name == "up0.10");
        memory.create(&LinkSpec { group: shared_group(network), parent, ..LinkSpec::new(name, kind) }).unwrap();
        change(&mut memory, Change::Alias(LinkName::Name(name.into()), network_alias(network)));
    }
    memory
}

/// The names of the links that are unused.
fn unused(memory: &mut FakeKernel) -> Vec<String> {
    unused_links(memory, "web").unwrap().into_iter().map(|link| link.name).collect()
}

#[test]
fn networks_are_listed_once_for_each_link() {
    assert_eq!(networks_with_links(&mut host()).unwrap(), ["web", "web", "db"]);
}

#[test]
fn links_without_endpoints_are_deleted_with_the_rules_of_their_network() {
    let mut memory = host();
    assert_eq!(unused(&mut memory), ["cni0", "up0.10"]);
    let deleted = delete_unused_links(&mut memory, "web").unwrap();
    assert_eq!(deleted.len(), 2);
    let left: Vec<String> = memory.links(Netns::Host, 0).unwrap().into_iter().map(|link| link.name).collect();
    assert_eq!(left, ["lo", "up0", "cni1"]);
}

#[test]
fn links_are_kept_while_something_uses_one_of_them() {
    let macvlan = |netns| {
        let kind = LinkKind::Macvlan { mode: MacvlanMode::Bridge, broadcast_queue: None, broadcast_cutoff: None };
        LinkSpec { netns, parent: parent("up0.10"), ..LinkSpec::new("user", kind) }
    };
    let veth = |name: &str| LinkSpec::veth(name, Peer { name: "eth0".into(), netns: Netns::Sandbox, mac: None });
    for (what, user) in [
        ("an endpoint that is no port", LinkSpec { group: network_group("web"), ..veth("user") }),
        ("a port of another program", LinkSpec { master: Some("cni0".into()), ..veth("user") }),
        ("a macvlan on the host", macvlan(Netns::Host)),
        ("a macvlan in a sandbox", macvlan(Netns::Sandbox)),
    ] {
        let mut memory = host();
        memory.create(&user).unwrap();
        assert_eq!(unused(&mut memory), [""; 0], "{what}");
        let before = memory.snapshot();
        assert!(delete_unused_links(&mut memory, "web").unwrap().is_empty(), "{what}");
        assert_eq!(memory.snapshot(), before, "{what}");
    }
}

#[test]
fn the_end_of_a_veth_pair_does_not_use_the_other_end() {
    let mut memory = host();
    let peer = Peer { name: "cni0.100".into(), netns: Netns::Host, mac: None };
    memory.create(&LinkSpec { group: shared_group("web"), ..LinkSpec::veth("gateway", peer) }).unwrap();
    assert_eq!(unused(&mut memory), ["cni0", "up0.10", "gateway"]);
}

/// A link in a sandbox may have the same index as a link of the host.
#[test]
fn links_in_sandboxes_whose_parent_is_in_another_namespace_do_not_count() {
    let mut memory = host();
    let index = memory.link(Netns::Host, &LinkName::Name("cni0".into())).unwrap().unwrap().index;
    // Its parent is a dummy of the sandbox that has the index of the bridge.
    while memory.links(Netns::Sandbox, 0).unwrap().iter().all(|link| link.index < index) {
        let name = format!("dummy{}", memory.links(Netns::Sandbox, 0).unwrap().len());
        memory.create(&LinkSpec { netns: Netns::Sandbox, ..LinkSpec::new(name, LinkKind::Dummy) }).unwrap();
    }
    let last = memory.links(Netns::Sandbox, 0).unwrap().pop().unwrap();
    assert_eq!(last.index, index);
    let kind = LinkKind::Macvlan { mode: MacvlanMode::Bridge, broadcast_queue: None, broadcast_cutoff: None };
    let parent = Some(model::Parent { name: last.name, netns: Netns::Sandbox });
    memory.create(&LinkSpec { netns: Netns::Sandbox, parent, ..LinkSpec::new("user", kind) }).unwrap();
    assert_eq!(unused(&mut memory), ["cni0", "up0.10"]);
}
