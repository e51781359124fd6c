//! Random requests with few names and addresses, so that they often concern the same objects.

use model::{Address, Change, Kernel, KernelError, LinkKind, LinkName, LinkSpec, Mac, Netns, Peer, PortFlags, Route};
use proptest::prelude::*;
use proptest::sample::select;

pub(crate) const MACS: [Mac; 5] = [
    Mac([2, 0, 0, 0, 0, 1]),
    Mac([2, 0, 0, 0, 0, 2]),
    Mac([2, 0, 0, 0, 0, 3]),
    Mac([2, 0, 0, 0, 0, 4]),
    Mac([2, 0, 0, 0, 0, 5]),
];
/// The addresses whose routes are looked up after each request.
pub(crate) const TARGETS: &[&str] = &[
    "10.0.0.1",
    "10.0.0.2",
    "10.0.0.7",
    "10.0.0.255",
    "10.0.9.9",
    "10.1.0.1",
    "10.1.0.7",
    "10.2.0.5",
    "10.9.9.9",
    "127.0.0.1",
    "8.8.8.8",
    "fd00::1",
    "fd00::2",
    "fd00::7",
    "fd01::1",
    "fd02::1",
    "fd03::5",
    "fd99::1",
    "::1",
];
/// Sysctls of each link.
pub(crate) const SYSCTLS: &[&str] = &[
    "net/ipv4/conf/IF/arp_notify",
    "net/ipv4/conf/IF/forwarding",
    "net/ipv6/conf/IF/disable_ipv6",
    "net/ipv6/conf/IF/accept_ra",
    "net/ipv6/conf/IF/accept_dad",
    "net/ipv6/conf/IF/forwarding",
];

const BRIDGES: &[&str] = &["br0", "br1"];
const ENDS: &[&str] = &["v0", "v1", "v2"];
const INNER: &[&str] = &["eth0", "eth1"];
const EVERY: &[&str] = &["br0", "br1", "v0", "v1", "v2", "eth0", "eth1", "lo", "nothing"];
/// Without IPv6 routes by lo, which have many special cases (reject routes) that the plugins do not use.
const CARDS: &[&str] = &["br0", "br1", "v0", "v1", "v2", "eth0", "eth1", "nothing"];
const ADDRESSES: &[&str] = &[
    "10.0.0.1/24",
    "10.0.0.2/24",
    "10.0.0.1/16",
    "10.1.0.1/24",
    "10.9.9.9/32",
    "10.1.0.8/31",
    "fd00::1/64",
    "fd00::2/64",
    "fd01::1/64",
    "fd02::1/128",
    "fd00::2/48",
    "ff02::5/64",
    "::1/128",
];
const V4_ROUTES: &[&str] = &["0.0.0.0/0", "10.2.0.0/16", "10.1.0.0/24", "10.2.0.5/32", "10.0.0.0/24"];
const V6_ROUTES: &[&str] = &["::/0", "fd03::/64", "fd01::/64", "fd03::5/128", "fd00::/64"];
const V4_GATEWAYS: &[&str] = &["10.0.0.9", "10.1.0.9", "10.0.0.1", "10.0.0.255", "10.2.0.9", "99.0.0.1"];
const V6_GATEWAYS: &[&str] = &["fd00::9", "fd01::9", "fd00::1", "fe80::9", "fd03::9", "ff02::1"];

/// One call of the trait `Kernel`. Links are named, because their indexes differ.
#[derive(Debug, Clone)]
pub(crate) enum Request {
    Create(LinkSpec),
    Apply(Netns, Change),
    /// A route, and the name of its link.
    Route(Netns, String, Route),
    Sysctl(Netns, String, String),
}

impl Request {
    pub(crate) fn send(&self, kernel: &mut (impl Kernel + ?Sized)) -> Result<(), KernelError> {
        match self {
            Self::Create(spec) => kernel.create(spec).map(drop),
            Self::Apply(netns, change) => kernel.apply(*netns, std::slice::from_ref(change)).remove(0),
            Self::Route(netns, link, route) => {
                let link = kernel.link(*netns, &LinkName::Name(link.clone()))?.map_or(4711, |link| link.index);
                kernel.apply(*netns, &[Change::AddRoute(Route { link, ..route.clone() })]).remove(0)
            }
            Self::Sysctl(netns, key, value) => kernel.set_sysctl(*netns, key, value),
        }
    }
}

fn netns() -> impl Strategy<Value = Netns> {
    prop_oneof![3 => Just(Netns::Host), 2 => Just(Netns::Sandbox)]
}

fn name(of: &'static [&'static str]) -> impl Strategy<Value = String> {
    select(of).prop_map(str::to_owned)
}

fn link() -> impl Strategy<Value = LinkName> {
    name(EVERY).prop_map(LinkName::Name)
}

fn card() -> impl Strategy<Value = LinkName> {
    name(CARDS).prop_map(LinkName::Name)
}

fn bridge() -> impl Strategy<Value = LinkSpec> {
    let mac = prop::option::weighted(0.3, select(&MACS[..]));
    let mtu = prop::option::weighted(0.2, select(&[1400u32, 1280, 60, 9000][..]));
    (name(BRIDGES), mac, mtu, any::<bool>(), any::<bool>()).prop_map(|(name, mac, mtu, up, promisc)| LinkSpec {
        mac,
        mtu,
        up,
        promisc,
        ..LinkSpec::new(name, LinkKind::Bridge { vlan_filtering: false })
    })
}

fn veth() -> impl Strategy<Value = LinkSpec> {
    let inner = prop_oneof![4 => name(INNER), 1 => name(ENDS)];
    let master = prop_oneof![4 => name(BRIDGES), 1 => name(EVERY)];
    let mtu = prop::option::weighted(0.3, select(&[1400u32, 1200, 65536, 9000][..]));
    (
        name(ENDS),
        inner,
        netns(),
        (select(&MACS[..]), select(&MACS[..])),
        prop::option::weighted(0.6, master),
        mtu,
        any::<bool>(),
        select(&[0u32, 0x4000_0001][..]),
    )
        .prop_map(|(name, inner, netns, (mac, peer_mac), master, mtu, up, group)| LinkSpec {
            mac: Some(mac),
            master,
            mtu,
            up,
            group,
            ..LinkSpec::veth(name, Peer { name: inner, netns, mac: Some(peer_mac) })
        })
}

fn address() -> impl Strategy<Value = Address> {
    (select(ADDRESSES), any::<bool>())
        .prop_map(|(net, nodad)| Address { nodad, ..Address::with_dad(net.parse().unwrap()) })
}

fn route() -> impl Strategy<Value = Route> {
    let hop = |dsts: &'static [&'static str], gateways: &'static [&'static str]| {
        (select(dsts), prop::option::weighted(0.7, select(gateways)))
    };
    let pair = prop_oneof![hop(V4_ROUTES, V4_GATEWAYS), hop(V6_ROUTES, V6_GATEWAYS)];
    let table = select(&[None, None, None, Some(7), Some(254), Some(0), Some(700)][..]);
    // Not the host's scope (254): a look-up by a route that has no source address is EINVAL.
    let scope = select(&[None, None, None, Some(253), Some(0)][..]);
    (pair, select(&[0u32, 0, 5][..]), table, scope, select(&[0u32, 0, 1400][..])).prop_map(
        |((dst, gateway), priority, table, scope, mtu)| Route {
            priority,
            table,
            scope,
            mtu,
            ..Route::new(dst.parse().unwrap(), gateway.map(|gateway| gateway.parse().unwrap()))
        },
    )
}

fn change() -> impl Strategy<Value = Change> {
    let mac = prop_oneof![4 => select(&MACS[..]), 1 => Just(Mac([1, 0, 0, 0, 0, 1]))];
    let port = (any::<bool>(), any::<bool>()).prop_map(|(hairpin, isolated)| PortFlags {
        hairpin,
        isolated,
        ..PortFlags::default()
    });
    let alias = select(&["", "a name", "x"][..]).prop_map(str::to_owned);
    prop_oneof![
        8 => (link(), prop::bool::weighted(0.7)).prop_map(|(link, up)| Change::Up(link, up)),
        1 => (link(), any::<bool>()).prop_map(|(link, on)| Change::Promisc(link, on)),
        1 => (link(), any::<bool>()).prop_map(|(link, on)| Change::AllMulticast(link, on)),
        1 => (link(), select(&[0u32, 1000, 77][..])).prop_map(|(link, size)| Change::QueueLength(link, size)),
        2 => (link(), mac).prop_map(|(link, mac)| Change::Mac(link, mac)),
        2 => (card(), select(&[1500u32, 1400, 1279, 60, 65535][..])).prop_map(|(link, mtu)| Change::Mtu(link, mtu)),
        1 => (link(), alias).prop_map(|(link, alias)| Change::Alias(link, alias)),
        1 => (link(), any::<bool>()).prop_map(|(link, on)| Change::ArpNotify(link, on)),
        1 => (link(), select(&[0u32, 7][..])).prop_map(|(link, group)| Change::Group(link, group)),
        2 => link().prop_map(Change::DisablePort),
        2 => (link(), port).prop_map(|(link, flags)| Change::Port(link, flags)),
        8 => (card(), address()).prop_map(|(link, address)| Change::AddAddress(link, address)),
        4 => (card(), address()).prop_map(|(link, address)| Change::DeleteAddress(link, address)),
        1 => link().prop_map(Change::DeleteLink),
        1 => select(&[0u32, 7, 7][..]).prop_map(Change::DeleteGroup),
    ]
}

fn sysctl() -> impl Strategy<Value = (String, String)> {
    let key = prop_oneof![
        Just("net/ipv4/ip_forward".to_owned()),
        Just("net/ipv6/conf/all/forwarding".to_owned()),
        (
            select(&["all", "default", "br0", "v0", "eth0", "nothing"][..]),
            select(
                &[
                    "ipv6/conf/IF/disable_ipv6",
                    "ipv6/conf/IF/keep_addr_on_down",
                    "ipv6/conf/IF/accept_ra",
                    "ipv4/conf/IF/arp_notify",
                    "ipv4/conf/IF/promote_secondaries",
                    "ipv4/conf/IF/forwarding",
                    "ipv6/conf/IF/forwarding",
                ][..]
            )
        )
            // Changing an IPv4 default changes all links whose value was not set. The fake kernel does not do that.
            .prop_filter("a default of IPv4", |(link, key)| *link != "default" || key.starts_with("ipv6"))
            .prop_map(|(link, key)| format!("net/{}", key.replace("IF", link))),
    ];
    (key, select(&["0", "1", "1", "x"][..]).prop_map(str::to_owned))
}

/// Generates a random request.
pub(crate) fn request() -> impl Strategy<Value = Request> {
    prop_oneof![
        2 => bridge().prop_map(Request::Create),
        1 => (netns(), bridge()).prop_map(|(netns, spec)| Request::Create(LinkSpec { netns, ..spec })),
        4 => veth().prop_map(Request::Create),
        12 => (netns(), change()).prop_map(|(netns, change)| Request::Apply(netns, change)),
        6 => (netns(), name(CARDS), route()).prop_map(|(netns, link, route)| Request::Route(netns, link, route)),
        2 => (netns(), sysctl()).prop_map(|(netns, (key, value))| Request::Sysctl(netns, key, value)),
    ]
}

/// Creates a bridge and two attachments, and deletes one.
pub(crate) fn attachment() -> Vec<Request> {
    let by_name = |name: &str| LinkName::Name(name.into());
    let host = |change| Request::Apply(Netns::Host, change);
    let inside = |change| Request::Apply(Netns::Sandbox, change);
    let address = |net: &str, nodad| Address { nodad, ..Address::with_dad(net.parse().unwrap()) };
    let veth = |name: &str, inner: &str, at: usize| LinkSpec {
        mac: Some(MACS[at]),
        master: Some("br0".into()),
        group: 0x4000_0001,
        up: true,
        mtu: Some(1450),
        ..LinkSpec::veth(name, Peer { name: inner.into(), netns: Netns::Sandbox, mac: Some(MACS[at + 1]) })
    };
    let default = |dst: &str, gateway: &str| {
        let (dst, gateway) = (dst.parse().unwrap(), Some(gateway.parse().unwrap()));
        let route = Route::new(dst, gateway);
        Request::Route(Netns::Sandbox, "eth0".into(), route)
    };
    let bridge =
        LinkSpec { up: true, mac: Some(MACS[4]), ..LinkSpec::new("br0", LinkKind::Bridge { vlan_filtering: false }) };
    vec![
        Request::Create(bridge.clone()),
        Request::Create(bridge),
        Request::Create(veth("v0", "eth0", 0)),
        Request::Create(veth("v0", "eth1", 0)),
        Request::Create(veth("v1", "eth0", 0)),
        host(Change::Alias(by_name("v0"), "cnm tag".into())),
        host(Change::Port(by_name("v0"), PortFlags { hairpin: true, ..PortFlags::default() })),
        inside(Change::ArpNotify(by_name("eth0"), true)),
        inside(Change::AddAddress(by_name("eth0"), address("10.0.0.2/24", true))),
        inside(Change::AddAddress(by_name("eth0"), address("fd00::2/64", true))),
        inside(Change::AddAddress(by_name("eth0"), address("fd00::2/64", true))),
        inside(Change::Up(by_name("eth0"), true)),
        default("0.0.0.0/0", "10.0.0.9"),
        default("0.0.0.0/0", "10.0.0.9"),
        default("::/0", "fd00::9"),
        default("::/0", "fd00::9"),
        host(Change::AddAddress(by_name("br0"), address("10.0.0.1/24", true))),
        host(Change::AddAddress(by_name("br0"), address("fd00::1/64", true))),
        Request::Sysctl(Netns::Host, "net/ipv4/ip_forward".into(), "1".into()),
        Request::Create(veth("v1", "eth1", 2)),
        host(Change::DeleteLink(by_name("v0"))),
        host(Change::DeleteLink(by_name("v0"))),
        inside(Change::DeleteLink(by_name("eth1"))),
        host(Change::DeleteLink(by_name("br0"))),
    ]
}
