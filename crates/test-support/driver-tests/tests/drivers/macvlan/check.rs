//! CHECK after another program has changed something: its error must name the object.

use driver_tests::{
    CONTAINER, Tamper, attachment, check_reports_every_tamper, link_named, repair_restores_every_tamper,
};
use model::{Address, Change, Kernel, KernelNames, LinkKind, LinkName, LinkSpec, Mac, MacvlanMode, Netns};

use super::{MacvlanSetup, TestHost, name_on_host, parent_on_host};

#[test]
fn check_reports_changes_by_other_programs() {
    check_reports_every_tamper(TAMPERS);
}

#[test]
fn repair_undoes_changes_by_other_programs() {
    repair_restores_every_tamper(
        TAMPERS,
        &[
            "the link is deleted",
            "the link gets the alias of another attachment",
            "the link is replaced by one with another mode",
            "the link is replaced by one with another parent",
            "the VLAN interface is deleted",
        ],
    );
}

const TAMPERS: &[Tamper<MacvlanSetup>] = &[
    Tamper {
        name: "the link is deleted",
        apply: |host, _| host.change(Netns::Sandbox, Change::DeleteLink(link_named("eth0"))),
        error: "macvlan eth0 in the sandbox is missing",
    },
    Tamper {
        name: "the link gets the alias of another attachment",
        apply: |host, _| host.change(Netns::Sandbox, Change::Alias(link_named("eth0"), attachment("other").alias(&[]))),
        error: "belongs to another container or network",
    },
    Tamper {
        name: "the link gets another MAC",
        apply: |host, _| host.change(Netns::Sandbox, Change::Mac(link_named("eth0"), Mac([2, 9, 9, 9, 9, 9]))),
        error: "has MAC 02:09:09:09:09:09, not ",
    },
    Tamper {
        name: "the link is brought down",
        apply: |host, _| host.change(Netns::Sandbox, Change::Up(link_named("eth0"), false)),
        error: "eth0 in the sandbox",
    },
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
    Tamper {
        name: "an IPv4 address is removed",
        apply: |host, _| host.case().v4 && remove_endpoint_address(host, "10.1.0."),
        error: "address 10.1.0.",
    },
    Tamper {
        name: "an IPv6 address is removed",
        apply: |host, _| host.case().v6 && remove_endpoint_address(host, "fd00:1::"),
        error: "address fd00:1::",
    },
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
    Tamper {
        name: "the IPAM plugin has released the addresses",
        apply: |host, _| host.release_address(CONTAINER),
        error: "no reservation for one",
    },
];

fn remove_address(host: &mut TestHost, netns: Netns, link: LinkName, net: &str) -> bool {
    host.change(netns, Change::DeleteAddress(link, Address::with_dad(net.parse().unwrap())))
}

/// Removes the first address of the endpoint that begins with `prefix`.
fn remove_endpoint_address(host: &mut TestHost, prefix: &str) -> bool {
    host.select_sandbox(CONTAINER);
    let link = host.kernel.link(Netns::Sandbox, &link_named("eth0")).unwrap().unwrap();
    let all = host.kernel.addresses(Netns::Sandbox, link.index).unwrap();
    let found = all.into_iter().find(|net| net.to_string().starts_with(prefix));
    found.is_some_and(|net| remove_address(host, Netns::Sandbox, link_named("eth0"), &net.to_string()))
}

/// Replaces the endpoint's link by another macvlan with the same name and MAC address. Passing the mode passthru keeps
/// the link's previous mode.
fn replace_link(host: &mut TestHost, parent: &str, mode: MacvlanMode) -> bool {
    host.select_sandbox(CONTAINER);
    let was = host.kernel.link(Netns::Sandbox, &link_named("eth0")).unwrap().unwrap();
    let kind = if mode == MacvlanMode::Passthru {
        was.kind
    } else {
        LinkKind::Macvlan { mode, broadcast_queue: None, broadcast_cutoff: None }
    };
    let parent = Some(parent_on_host(parent));
    let spec = LinkSpec { netns: Netns::Sandbox, parent, mac: was.mac, ..LinkSpec::new("eth0", kind) };
    host.change(Netns::Sandbox, Change::DeleteLink(link_named("eth0"))) && host.kernel.create(&spec).is_ok()
}
