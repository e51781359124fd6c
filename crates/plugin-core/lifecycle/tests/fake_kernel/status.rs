//! STATUS: what a driver needs from the host.

use cni_protocol::{Code, Error};
use fake_kernel::{EBUSY, FakeKernel, FaultyKernel};
use lifecycle::{Problems, check_needs};
use model::{
    Address, Backend, Change, IpvlanFlag, IpvlanMode, Kernel, KernelFeature, LinkKind, LinkName, LinkSpec, MacvlanMode,
    Need, Netns, Parent, SharedResource,
};

use crate::described::{Described, refuse};
use crate::{add_address, add_card, add_default_route, change, name, parent};

fn check(memory: &FakeKernel, need: Need) -> Result<(), Error> {
    check_needs(&mut memory.clone(), vec![need], Problems::All)
}

/// The code of the error, and its message.
fn refusal(memory: &FakeKernel, need: Need) -> (Code, String) {
    let error = check(memory, need).unwrap_err();
    (error.code, error.msg)
}

/// STATUS of a network that gives a link of the host this address, with `forceAddress`.
fn check_address(memory: &FakeKernel, link: &str, address: &str) -> Result<(), Error> {
    let mut driver = Described::default();
    let address = Address::without_dad(address.parse().unwrap());
    driver.join.network = vec![SharedResource::Address { link: link.into(), address, force: true }];
    lifecycle::Verbs::new(&driver, None).status(&mut memory.clone(), Problems::All)
}

/// The code and the message of the error for an address of cni0.
fn address_refusal(memory: &FakeKernel, address: &str) -> (Code, String) {
    let error = check_address(memory, "cni0", address).unwrap_err();
    (error.code, error.msg)
}

fn bring_down(memory: &mut FakeKernel, link: &str) {
    change(memory, Change::Up(LinkName::Name(link.into()), false));
}

#[test]
fn the_ipam_plugin_must_have_a_free_address() {
    let mut driver = Described::default();
    let error =
        lifecycle::Verbs::new(&driver, Some(&driver)).status(&mut FakeKernel::new(), Problems::OfAdd).unwrap_err();
    assert_eq!(error.msg, "no address is free");
    driver.addresses = vec!["10.1.0.2/24"];
    lifecycle::Verbs::new(&driver, Some(&driver)).status(&mut FakeKernel::new(), Problems::OfAdd).unwrap();
}

#[test]
fn a_missing_br_netfilter_limits_the_connectivity() {
    let (code, msg) = refusal(&FakeKernel::new(), Need::BridgeNetfilter);
    assert!(code == Code::LimitedConnectivity && msg.contains("br_netfilter is not loaded"), "{msg}");
}

/// containerd reports the whole node as not ready after every error.
#[test]
fn runtimes_learn_only_what_would_make_add_fail() {
    let mut memory = FakeKernel::new().without_feature(KernelFeature::Tbf);
    add_card(&mut memory, "up0", 1);
    bring_down(&mut memory, "up0");
    let limits = || Need::ForSome(Box::new(Need::KernelFeatures(vec![KernelFeature::Tbf])));
    for need in [|| Need::Parent("up0".into()), || Need::NotDown("up0".into()), limits] {
        assert_eq!(refusal(&memory, need()).0, Code::LimitedConnectivity);
        let all = vec![need(), Need::Parent("up1".into())];
        let error = check_needs(&mut memory.clone(), all, Problems::OfAdd).unwrap_err();
        assert_eq!((error.code, error.msg), (Code::NotAvailable, "the parent interface up1 is missing".into()));
        check_needs(&mut memory.clone(), vec![need()], Problems::OfAdd).unwrap();
    }
}

#[test]
fn a_parent_must_exist_and_be_up() {
    let mut memory = FakeKernel::new();
    let need = || Need::Parent("up0".into());
    assert_eq!(refusal(&memory, need()), (Code::NotAvailable, "the parent interface up0 is missing".into()));
    add_card(&mut memory, "up0", 1);
    check(&memory, need()).unwrap();
    bring_down(&mut memory, "up0");
    assert_eq!(refusal(&memory, need()), (Code::LimitedConnectivity, "the parent interface up0 is down".into()));
}

/// A network whose endpoints are links of this kind on the parent `on`. STATUS and ADD of it.
fn status_and_add(memory: &FakeKernel, on: &str, kind: LinkKind, mtu: Option<u32>) -> [Result<(), Error>; 2] {
    // Runtimes get no error for a parent that a passthru link has taken.
    let problems = if kind == PASSTHRU { Problems::All } else { Problems::OfAdd };
    let mut driver = Described { addresses: vec!["10.1.0.2/24"], ..Described::on_parent(kind) };
    let parent = Parent { name: on.into(), netns: Netns::Host };
    driver.network.resources = vec![parent.resource(mtu)];
    let link = driver.endpoint.link.as_mut().unwrap();
    (link.parent, link.mtu) = (Some(parent), mtu);
    let status = lifecycle::Verbs::new(&driver, Some(&driver)).status(&mut memory.clone(), problems);
    [status, driver.add(&mut memory.clone()).map(drop)]
}

const MACVLAN: LinkKind =
    LinkKind::Macvlan { mode: MacvlanMode::Bridge, broadcast_queue: None, broadcast_cutoff: None };
const PASSTHRU: LinkKind =
    LinkKind::Macvlan { mode: MacvlanMode::Passthru, broadcast_queue: None, broadcast_cutoff: None };
const IPVLAN: LinkKind = LinkKind::Ipvlan { mode: IpvlanMode::L2, flag: IpvlanFlag::Bridge };

#[test]
fn status_fails_exactly_if_add_does_because_of_the_parent() {
    let mut memory = FakeKernel::new();
    add_card(&mut memory, "up0", 1);
    let assert_both = |memory: &FakeKernel, on: &str, kind: &LinkKind, mtu, reason: &str| {
        let results = status_and_add(memory, on, kind.clone(), mtu);
        let [status, add] = results.map(|result| result.err().map_or_else(String::new, |error| error.msg));
        assert_eq!((status.is_empty(), add.is_empty()), (reason.is_empty(), reason.is_empty()), "{status}; {add}");
        assert!(status.contains(reason), "{status}");
    };
    for kind in [&MACVLAN, &PASSTHRU, &IPVLAN] {
        assert_both(&memory, "up0", kind, Some(1500), "");
        assert_both(&memory, "up0", kind, Some(1501), "invalid MTU 1501, must be [0, master MTU(1500)]");
        assert_both(&memory, "up0.10", kind, Some(1500), "");
        assert_both(&memory, "up0.10", kind, Some(1501), "invalid MTU 1501");
        assert_both(&memory, "up1", kind, None, "the parent interface up1 is missing");
        let without = memory.clone().without_kind(if *kind == IPVLAN { "ipvlan" } else { "macvlan" });
        assert_both(&without, "up0", kind, None, &format!("the running kernel lacks {}", kind.name()));
        assert_both(&memory.clone().without_kind("vlan"), "up0.10", kind, None, "the running kernel lacks 8021q");
    }
    let with = |kind: &LinkKind| {
        let mut memory = memory.clone();
        memory.create(&LinkSpec { parent: parent("up0"), ..LinkSpec::new("other", kind.clone()) }).unwrap();
        memory
    };
    assert_both(&with(&MACVLAN), "up0", &MACVLAN, None, "");
    assert_both(&with(&MACVLAN), "up0", &PASSTHRU, None, "up0 is already in use by the macvlan other");
    assert_both(&with(&PASSTHRU), "up0", &MACVLAN, None, "up0 is already in use by the macvlan other");
    assert_both(&with(&MACVLAN), "up0", &IPVLAN, None, "failed to create ipvlan: up0 has another use");
    assert_both(&with(&MACVLAN), "other", &IPVLAN, None, "");
    assert_both(&with(&MACVLAN), "other", &PASSTHRU, None, "other is already in use by the macvlan other");
    assert_both(&with(&IPVLAN), "other", &MACVLAN, None, "");
    assert_both(&with(&IPVLAN), "other", &IPVLAN, None, "");
    let mut port = memory.clone();
    let bridge = port.create(&LinkSpec::new("br0", LinkKind::Bridge { vlan_filtering: false })).unwrap();
    change(&mut port, Change::Master(name("up0"), bridge.index));
    assert_both(&port, "up0", &MACVLAN, None, "failed to create macvlan: up0 has another use");
    assert_both(&port, "up0.10", &MACVLAN, None, "");
    bring_down(&mut memory, "up0");
    assert_both(&memory, "up0", &MACVLAN, None, "");
    assert_both(&memory, "up0.10", &MACVLAN, None, "the parent interface up0 is down");
}

#[test]
fn cnm_status_fails_like_add_if_the_parents_vlan_has_another_name() {
    let mut memory = FakeKernel::new();
    add_card(&mut memory, "up0", 1);
    memory.create(&LinkSpec { parent: parent("up0"), ..LinkSpec::new("office", LinkKind::Vlan { id: 10 }) }).unwrap();
    let [status, add] = status_and_add(&memory, "up0.10", PASSTHRU, None).map(Result::unwrap_err);
    assert_eq!((status.code, status.msg), (Code::NotAvailable, add.msg));
}

#[test]
fn a_shared_link_must_be_up_if_it_exists() {
    let mut memory = FakeKernel::new();
    let need = || Need::NotDown("cni0".into());
    check(&memory, need()).unwrap();
    memory.create(&LinkSpec { up: true, ..LinkSpec::new("cni0", LinkKind::Dummy) }).unwrap();
    check(&memory, need()).unwrap();
    bring_down(&mut memory, "cni0");
    assert_eq!(refusal(&memory, need()), (Code::LimitedConnectivity, "cni0 is down".into()));
}

#[test]
fn an_existing_bridge_must_fit_the_network() {
    let mut memory = FakeKernel::new().with_vlan_filtering();
    let need = || Need::VlanFiltering("cni0".into());
    let create = |memory: &mut FakeKernel, kind| {
        let _ = memory.apply(model::Netns::Host, &[Change::DeleteLink(LinkName::Name("cni0".into()))]);
        memory.create(&LinkSpec::new("cni0", kind)).unwrap();
    };
    check(&memory, need()).unwrap();
    create(&mut memory, LinkKind::Bridge { vlan_filtering: true });
    check(&memory, need()).unwrap();
    create(&mut memory, LinkKind::Bridge { vlan_filtering: false });
    let refused = (Code::NotAvailable, "bridge cni0 has VLAN filtering off".into());
    assert_eq!(refusal(&memory, need()), refused);
    create(&mut memory, LinkKind::Dummy);
    let error = lifecycle::Verbs::new(&Described::bridge(), None).status(&mut memory, Problems::OfAdd).unwrap_err();
    assert_eq!(
        (error.code, error.msg),
        (Code::NotAvailable, "\"cni0\" already exists but is not a bridge but dummy".into())
    );
}

#[test]
fn vlan_filtering_must_be_in_the_kernel_if_the_bridge_does_not_exist() {
    let memory = FakeKernel::new();
    let need = || Need::VlanFiltering("cni0".into());
    let (code, message) = refusal(&memory, need());
    assert!(code == Code::NotAvailable && message.contains("this kernel has no VLAN filtering"), "{message}");
    let check = |kernel: &mut FaultyKernel<FakeKernel>| check_needs(kernel, vec![need()], Problems::OfAdd);
    let error = refuse(&FakeKernel::new().with_vlan_filtering(), "list the VLANs", EBUSY, check).unwrap_err();
    assert!(error.msg.starts_with("list the VLANs"), "{error}");
}

#[test]
fn all_missing_features_of_the_kernel_are_named() {
    let memory = FakeKernel::new().without_feature(KernelFeature::Htb).without_feature(KernelFeature::Ifb);
    check(&memory, Need::KernelFeatures(vec![KernelFeature::Tbf])).unwrap();
    let need = Need::KernelFeatures(vec![KernelFeature::Ifb, KernelFeature::Tbf, KernelFeature::Htb]);
    let error = check(&memory, need).unwrap_err();
    let names = format!("the running kernel lacks {}, {}", KernelFeature::Ifb, KernelFeature::Htb);
    assert_eq!((error.code, error.msg), (Code::NotAvailable, names));
    assert!(error.details.contains("modprobe -a ifb sch_htb;"), "{}", error.details);
}

#[test]
fn the_firewall_backend_must_be_usable() {
    let memory = FakeKernel::new().without_backend(Backend::Nftables);
    check(&memory, Need::Firewall(Backend::Iptables)).unwrap();
    assert_eq!(refusal(&memory, Need::Firewall(Backend::Nftables)).0, Code::NotAvailable);
}

/// Two network cards: up0 leads to the default gateway, up1 to another subnet.
fn connected_host() -> FakeKernel {
    let mut memory = FakeKernel::new();
    let up0 = add_card(&mut memory, "up0", 1);
    add_address(&mut memory, up0, "192.168.1.5/24");
    add_default_route(&mut memory, up0, "192.168.1.1");
    let up1 = add_card(&mut memory, "up1", 2);
    add_address(&mut memory, up1, "172.16.0.5/16");
    memory
}

#[test]
fn a_gateway_address_must_not_cut_the_host_off() {
    let memory = connected_host();
    for free in [
        "10.1.2.1/24",
        // Only a part of up1's subnet: the host's address and everything else there is reached as before.
        "172.16.9.1/24",
        // The host keeps its longer route to up0.
        "192.168.0.1/16",
        "172.16.0.9/32",
    ] {
        check_address(&memory, "cni0", free).unwrap();
    }
    for (taken, reason) in [
        ("192.168.1.5/24", "is taken: \"up0\" has it"),
        ("172.16.0.5/32", "is taken: \"up1\" has it"),
        ("172.16.0.1/16", "contains the host's address 172.16.0.5/16 on \"up1\""),
        ("172.16.0.1/24", "contains the host's address 172.16.0.5/16 on \"up1\""),
        ("192.168.1.9/24", "contains the host's address 192.168.1.5/24 on \"up0\""),
        ("192.168.1.2/30", "contains the host's default gateway 192.168.1.1 on \"up0\""),
        ("192.168.1.1/16", "contains the host's default gateway 192.168.1.1 on \"up0\""),
    ] {
        let (code, message) = address_refusal(&memory, taken);
        assert!(code == Code::NotAvailable && message.contains(reason), "{taken}: {message}");
    }
}

#[test]
fn addresses_of_the_link_itself_and_of_links_that_are_down_are_no_conflict() {
    let mut memory = connected_host();
    check_address(&memory, "up0", "192.168.1.5/24").unwrap();
    check_address(&memory, "up0", "192.168.1.2/24").unwrap();
    bring_down(&mut memory, "up1");
    check_address(&memory, "cni0", "172.16.0.1/16").unwrap();
}

/// ADD does not look for conflicts of addresses that the link has already.
#[test]
fn a_conflict_of_an_existing_address_does_not_make_add_fail() {
    let mut memory = connected_host();
    let bridge = memory.create(&LinkSpec::new("cni0", LinkKind::Bridge { vlan_filtering: false })).unwrap();
    add_address(&mut memory, bridge.index, "172.16.0.1/16");
    assert_eq!(address_refusal(&memory, "172.16.0.1/16").0, Code::LimitedConnectivity);
    assert_eq!(address_refusal(&memory, "172.16.0.2/16").0, Code::NotAvailable);
}

/// The gateway is reached by up0. Another card has an address with a longer prefix, which does not help.
#[test]
fn only_subnets_of_the_gateways_own_link_keep_it_reachable() {
    let mut memory = FakeKernel::new();
    for (number, card, address) in [(1, "up0", "192.168.1.200/24"), (2, "up1", "192.168.1.14/28")] {
        let link = add_card(&mut memory, card, number);
        add_address(&mut memory, link, address);
        if card == "up0" {
            add_default_route(&mut memory, link, "192.168.1.1");
        }
    }
    let (_, message) = address_refusal(&memory, "192.168.1.5/26");
    assert!(message.contains("contains the host's default gateway 192.168.1.1 on \"up0\""), "{message}");
}

#[test]
fn a_default_gateway_with_a_route_of_its_own_is_no_conflict() {
    let mut memory = FakeKernel::new();
    let up0 = add_card(&mut memory, "up0", 1);
    add_address(&mut memory, up0, "10.0.0.5/32");
    let gateway =
        model::Route { link: up0, scope: Some(253), ..model::Route::new("10.9.0.1/32".parse().unwrap(), None) };
    change(&mut memory, Change::AddRoute(gateway));
    add_default_route(&mut memory, up0, "10.9.0.1");
    check_address(&memory, "cni0", "10.9.0.7/24").unwrap();
    let (_, message) = address_refusal(&memory, "10.9.0.1/24");
    assert!(message.contains("contains the host's default gateway 10.9.0.1 on \"up0\""), "{message}");
}
