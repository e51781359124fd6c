//! CHECK after another program has changed something: its error must name the object.

use driver_tests::{CONTAINER, Tamper, attachment, link_named};
use model::{Address, Change, Kernel, KernelNames, LinkKind, LinkName, LinkSpec, MacvlanMode, Netns};

use super::{MacvlanSetup, TestHost, name_on_host};
use crate::common::{eth0, parent_on_host, tampers};

driver_tests::test_tampers!(TAMPERS, permanent: &[
    "the link is deleted",
    "the link gets the alias of another attachment",
    "the link is replaced by one with another mode",
    "the link is replaced by one with another parent",
    "the VLAN interface is deleted",
]);

const TAMPERS: &[Tamper<MacvlanSetup>] = &[
    tampers::delete_link("macvlan eth0 in the sandbox is missing"),
    tampers::change_link_alias(),
    tampers::change_link_mac("has MAC 02:09:09:09:09:09, not "),
    tampers::set_link_down(),
    Tamper {
        name: "the link is replaced by one with another mode",
        apply: |host, _| host.conf_contains("vepa") && replace_link(host, "up0", MacvlanMode::Bridge),
        error: "has mode bridge, not vepa",
    },
    Tamper {
        name: "the link is replaced by one with another parent",
        apply: |host, _| {
            let dummy = LinkSpec { mtu: Some(9000), ..LinkSpec::new("other", LinkKind::Dummy) };
            host.kernel.create(&dummy).is_ok() && replace_link(host, "other", MacvlanMode::Passthru)
        },
        error: "does not have the parent ",
    },
    tampers::remove_ipv4_address(),
    tampers::remove_ipv6_address(),
    Tamper {
        name: "the VLAN interface is deleted",
        apply: |host, _| {
            let was = host.kernel.link(Netns::Host, &link_named("up0.10")).unwrap();
            was.is_some_and(|link| host.change(Netns::Host, Change::DeleteLink(LinkName::Index(link.index))))
        },
        error: "master up0.10 on the host is missing",
    },
    Tamper {
        name: "the dummy interface of an internal network is brought down",
        apply: |host, _| {
            host.conf_contains("internal") && host.change(Netns::Host, Change::Up(name_on_host("dm"), false))
        },
        error: "on the host is down",
    },
    Tamper {
        name: "the host's interface is deleted",
        apply: |host, _| {
            host.conf_contains("hostAccess") && host.change(Netns::Host, Change::DeleteLink(name_on_host("mv")))
        },
        error: "macvlan mv-",
    },
    Tamper {
        name: "the host's address is removed",
        apply: |host, _| {
            host.conf_contains("253") && remove_address(host, Netns::Host, name_on_host("mv"), "10.1.0.253/32")
        },
        error: "address 10.1.0.253/32 on mv-",
    },
    Tamper {
        name: "the host's route to the endpoint is deleted",
        apply: |host, _| {
            let Some(link) = host.kernel.link(Netns::Host, &name_on_host("mv")).unwrap() else { return false };
            let routes = host.kernel.routes(Netns::Host, link.index).unwrap();
            let ours = routes.into_iter().find(|route| route.priority == attachment(CONTAINER).route_metric());
            ours.is_some_and(|route| host.change(Netns::Host, Change::DeleteRoute(route)))
        },
        error: "route ",
    },
    tampers::release_addresses(),
];

fn remove_address(host: &mut TestHost, netns: Netns, link: LinkName, net: &str) -> bool {
    host.change(netns, Change::DeleteAddress(link, Address::with_dad(net.parse().unwrap())))
}

/// Replaces the endpoint's link by another macvlan with the same name and MAC address. Passing the mode passthru keeps
/// the link's previous mode.
fn replace_link(host: &mut TestHost, parent: &str, mode: MacvlanMode) -> bool {
    host.select_sandbox(CONTAINER);
    let was = host.kernel.link(Netns::Sandbox, &eth0()).unwrap().unwrap();
    let kind = if mode == MacvlanMode::Passthru {
        was.kind
    } else {
        LinkKind::Macvlan { mode, broadcast_queue: None, broadcast_cutoff: None }
    };
    let parent = Some(parent_on_host(parent));
    let spec = LinkSpec { netns: Netns::Sandbox, parent, mac: was.mac, ..LinkSpec::new("eth0", kind) };
    host.change(Netns::Sandbox, Change::DeleteLink(eth0())) && host.kernel.create(&spec).is_ok()
}
