//! Random requests about macvlans, on the host and in the sandbox, with few names so that they often concern the same
//! link.

use model::{
    Address, Change, Kernel, LinkKind, LinkName, LinkSpec, MacvlanMode, Netns, Parent, Peer, Route, SearchResult,
};
use proptest::prelude::*;
use proptest::sample::select;

use crate::requests::{MACS, Request};

const PARENTS: &[&str] = &["v0", "v0", "v1", "m0", "br0", "lo", "nothing"];
const NAMES: &[&str] = &["m0", "m1", "v0"];
const LINKS: &[&str] = &["v0", "v1", "m0", "m1", "br0", "nothing"];
const INNER: &[&str] = &["m0", "m1", "nothing"];
const MODES: [MacvlanMode; 4] = [MacvlanMode::Bridge, MacvlanMode::Private, MacvlanMode::Vepa, MacvlanMode::Passthru];

/// A veth pair with both ends on the host. One of them is the usual parent.
fn cable() -> LinkSpec {
    let peer = Peer { name: "v1".into(), netns: Netns::Host, mac: Some(MACS[1]) };
    LinkSpec { mac: Some(MACS[0]), ..LinkSpec::veth("v0", peer) }
}

fn bridge() -> LinkSpec {
    LinkSpec { up: true, mac: Some(MACS[4]), ..LinkSpec::new("br0", LinkKind::Bridge { vlan_filtering: false }) }
}

/// A bridge port, which cannot be the parent of a macvlan.
fn port() -> LinkSpec {
    LinkSpec { master: Some("br0".into()), ..cable() }
}

fn macvlan() -> impl Strategy<Value = LinkSpec> {
    let mtu = prop::option::weighted(0.4, select(&[1500u32, 1400, 1300, 9000, 60][..]));
    let netns = prop_oneof![2 => Just(Netns::Sandbox), 1 => Just(Netns::Host)];
    let mode = prop_oneof![4 => select(&MODES[..3]), 1 => Just(MODES[3])];
    (select(NAMES), select(PARENTS), netns, mode, mtu, select(&MACS[2..4])).prop_map(
        |(name, parent, netns, mode, mtu, mac)| {
            let parent = Some(Parent { name: parent.to_owned(), netns: Netns::Host });
            let kind = LinkKind::Macvlan { mode, broadcast_queue: None, broadcast_cutoff: None };
            LinkSpec { netns, parent, mac: Some(mac), mtu, group: 77, ..LinkSpec::new(name, kind) }
        },
    )
}

fn name(of: &'static [&'static str]) -> impl Strategy<Value = LinkName> {
    select(of).prop_map(|name| LinkName::Name(name.into()))
}

fn change(of: &'static [&'static str]) -> impl Strategy<Value = Change> {
    let address = |net: &str| Address::without_dad(net.parse().unwrap());
    prop_oneof![
        6 => (name(of), prop::bool::weighted(0.7)).prop_map(|(link, up)| Change::Up(link, up)),
        2 => (name(of), select(&[1500u32, 1400, 1300][..])).prop_map(|(link, mtu)| Change::Mtu(link, mtu)),
        1 => name(of).prop_map(|link| Change::Alias(link, "cnm tag".into())),
        2 => name(of).prop_map(move |link| Change::AddAddress(link, address("10.0.0.1/24"))),
        2 => name(of).prop_map(Change::DeleteLink),
    ]
}

/// Generates a random request.
pub(crate) fn request() -> impl Strategy<Value = Request> {
    prop_oneof![
        2 => Just(Request::Create(cable())),
        1 => Just(Request::Create(bridge())),
        1 => Just(Request::Create(port())),
        6 => macvlan().prop_map(Request::Create),
        6 => change(LINKS).prop_map(|change| Request::Apply(Netns::Host, change)),
        6 => change(INNER).prop_map(|change| Request::Apply(Netns::Sandbox, change)),
    ]
}

/// Lists and deletes links in other namespaces, and looks up the default route. Returns the answers.
pub(crate) fn use_other_netns(kernel: &mut dyn Kernel) -> Vec<String> {
    let by_name = |name: &str| LinkName::Name(name.into());
    let mut answers = Vec::new();
    for spec in [cable(), sandboxed("m0", MacvlanMode::Bridge), sandboxed("m1", MacvlanMode::Vepa)] {
        kernel.create(&spec).unwrap();
    }
    let list = |kernel: &mut dyn Kernel, answers: &mut Vec<String>| {
        let mut each = |other: &model::LinkInOtherNetns| {
            let link = &other.link;
            answers.push(format!(
                "{} {:?} group {} parent on the host {}",
                link.name,
                link.kind,
                link.group,
                link.parent_netns.is_some()
            ));
            false
        };
        assert_eq!(kernel.find_in_other_netns(Some("macvlan"), &mut each).unwrap(), SearchResult::NotFound);
    };
    list(kernel, &mut answers);
    let SearchResult::Found(first) = kernel.find_in_other_netns(None, &mut |other| other.link.name == "m0").unwrap()
    else {
        panic!("m0 is in the sandbox")
    };
    let gone = Change::DeleteInOtherNetns(first.netns_id, first.link.index);
    let odd = Change::DeleteInOtherNetns(4711, 1);
    let verdicts = kernel.apply(Netns::Host, &[gone.clone(), gone, odd]);
    answers.extend(verdicts.into_iter().map(|verdict| format!("{:?}", verdict.map_err(|error| error.errno))));
    list(kernel, &mut answers);
    let link = kernel.link(Netns::Host, &by_name("v0")).unwrap().unwrap().index;
    let route = |dst: &str, gateway: Option<&str>, priority| Route {
        link,
        priority,
        table: Some(254),
        scope: Some(if gateway.is_some() { 0 } else { 253 }),
        ..Route::new(dst.parse().unwrap(), gateway.map(|gateway| gateway.parse().unwrap()))
    };
    let tagged = route("10.0.0.9/32", None, 1 << 30);
    let changes = [
        Change::Up(by_name("v1"), true),
        Change::Up(by_name("v0"), true),
        Change::AddAddress(by_name("v0"), Address::without_dad("10.0.0.1/24".parse().unwrap())),
        Change::AddRoute(route("0.0.0.0/0", Some("10.0.0.7"), 5)),
        Change::AddRoute(tagged.clone()),
        Change::DeleteRoute(Route { priority: 1 << 30 | 1, ..tagged.clone() }),
        Change::DeleteRoute(tagged.clone()),
        Change::DeleteRoute(tagged),
    ];
    let verdicts = kernel.apply(Netns::Host, &changes);
    answers.extend(verdicts.into_iter().map(|verdict| format!("{:?}", verdict.map_err(|error| error.errno))));
    for netns in [Netns::Host, Netns::Sandbox] {
        let found = kernel.default_link(netns).unwrap();
        answers.push(format!("default {netns} {:?}", found.map(|link| link.name)));
    }
    answers
}

fn sandboxed(name: &str, mode: MacvlanMode) -> LinkSpec {
    let parent = Some(Parent { name: "v0".to_owned(), netns: Netns::Host });
    let kind = LinkKind::Macvlan { mode, broadcast_queue: None, broadcast_cutoff: None };
    LinkSpec { netns: Netns::Sandbox, parent, mac: Some(MACS[2]), group: 77, ..LinkSpec::new(name, kind) }
}
