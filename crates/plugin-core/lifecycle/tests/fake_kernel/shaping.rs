//! Limits for the traffic of a sandbox.

use cni_protocol::{AddResult, Error, Request};
use fake_kernel::{EBUSY, FakeKernel, FaultyKernel};
use lifecycle::{del_chained, gc_chained};
use model::{
    Adjustment, AttachmentId, Chained, Change, Cleanup, Context, Host, HtbClass, IngressQdisc, Kernel, KernelNames,
    LIMITED_CLASS, LimitedTraffic, LinkKind, LinkSpec, MacvlanMode, Netns, PacketAddress, QdiscChange, Qdiscs,
    RateLimit, Resource, RootQdisc, Shaping, SubnetFilter, UNLIMITED_CLASS, network_group,
};

use crate::described::{Described, eth0, refuse};
use crate::{add_card, change, name};

const LIMIT: RateLimit = RateLimit { rate: 1_000_000, burst: 100_000 };

/// A network that limits the traffic of its endpoints in both directions.
fn limited(limited: LimitedTraffic) -> Described {
    let mut driver = Described::bridge();
    let (attachment, ports, limit) = (eth0(), vec![eth0().host_link()], Some(LIMIT));
    let shaping = Shaping { attachment, ports, ingress: limit, lifts_ingress: false, egress: limit, limited };
    driver.join.endpoint.push(Resource::Shaping(shaping));
    driver
}

/// The same limits, set by a chained plugin.
struct Limiter;

impl Chained for Limiter {
    const TYPE: &'static str = "limiter";
    const HELP: &'static str = "";
    const UNCHAINED: &'static str = "";

    fn parse(_: &Request, _: &Context<'_>) -> Result<Self, Error> {
        Ok(Self)
    }

    fn adjust(&self, _: &AttachmentId, result: AddResult, _: &dyn Host) -> Result<Adjustment, Error> {
        Ok(Adjustment { network: Vec::new(), endpoint: limited(LimitedTraffic::All).join.endpoint, result })
    }

    fn cleanups(&self, _: &AttachmentId) -> Vec<Cleanup> {
        vec![Cleanup::Shaping]
    }
}

fn index(memory: &mut FakeKernel, link: &str) -> u32 {
    memory.link(Netns::Host, &name(link)).unwrap().unwrap().index
}

/// The reference plugin compares the destination address in both directions.
#[test]
fn check_compares_classes_and_filters() {
    let subnet = "10.0.0.0/8".parse().unwrap();
    let driver = limited(LimitedTraffic::Only(vec![subnet]));
    let mut memory = FakeKernel::new();
    let result = driver.add(&mut memory).unwrap();
    driver.check(&memory, Some(&result)).unwrap();
    let good = (UNLIMITED_CLASS, LIMIT.rate, subnet, PacketAddress::Destination, LIMITED_CLASS);
    let other = "10.0.0.0/9".parse().unwrap();
    for ((default, rate, subnet, address, class), difference) in [
        (good, ""),
        ((UNLIMITED_CLASS, LIMIT.rate, subnet, PacketAddress::Source, LIMITED_CLASS), ""),
        ((LIMITED_CLASS, LIMIT.rate, subnet, good.3, LIMITED_CLASS), "has the default class 1:30, not 1:1"),
        ((UNLIMITED_CLASS, 7, subnet, good.3, LIMITED_CLASS), "has the rate 7, not 1000000 bytes per second"),
        ((UNLIMITED_CLASS, LIMIT.rate, other, good.3, LIMITED_CLASS), "has no filter for 10.0.0.0/8"),
        ((UNLIMITED_CLASS, LIMIT.rate, subnet, good.3, UNLIMITED_CLASS), "has no filter for 10.0.0.0/8"),
    ] {
        for traffic in [
            QdiscChange::DeleteHtb,
            QdiscChange::CreateHtb(default),
            QdiscChange::CreateClass(HtbClass { minor: LIMITED_CLASS, rate, buffer: 0 }),
            QdiscChange::CreateFilter(SubnetFilter { subnet, address, class }),
        ] {
            change(&mut memory, Change::Qdisc(name(&eth0().host_link()), traffic));
        }
        match driver.check(&memory, Some(&result)) {
            Ok(()) => assert_eq!(difference, ""),
            Err(error) => assert!(!difference.is_empty() && error.msg.ends_with(difference), "{error}"),
        }
    }
}

#[test]
fn the_ifb_device_has_the_mtu_of_the_veth_pair() {
    let mut driver = limited(LimitedTraffic::All);
    driver.endpoint.link.as_mut().unwrap().mtu = Some(1400);
    let mut memory = FakeKernel::new();
    driver.add(&mut memory).unwrap();
    assert_eq!(memory.link(Netns::Host, &name(&eth0().ifb_name())).unwrap().unwrap().mtu, 1400);
}

#[test]
fn only_a_veth_can_be_limited() {
    let mut driver = limited(LimitedTraffic::All);
    let macvlan = LinkKind::Macvlan { mode: MacvlanMode::Bridge, broadcast_queue: None, broadcast_cutoff: None };
    driver.endpoint.link = Described::on_parent(macvlan).endpoint.link;
    let mut memory = FakeKernel::new();
    add_card(&mut memory, "up0", 1);
    assert_eq!(driver.add(&mut memory).unwrap_err().msg, "container interface eth0 has no veth peer");
}

#[test]
fn queueing_disciplines_of_other_programs_stay() {
    let driver = limited(LimitedTraffic::All);
    let mut memory = FakeKernel::new();
    driver.add(&mut memory).unwrap();
    let add_again = |memory: &mut FakeKernel| {
        let result = AddResult::default();
        lifecycle::add_chained(&Limiter, memory, &eth0(), result).map(drop)
    };
    // A second ADD replaces the limits of the first.
    add_again(&mut memory).unwrap();
    let port = index(&mut memory, &eth0().host_link());
    let ingress = |kind: &str, others| Some(IngressQdisc { kind: kind.into(), others, ..IngressQdisc::default() });
    for (qdiscs, reason) in [
        (Qdiscs { root: RootQdisc::Other("fq 8001:".into()), ingress: None }, "has the root qdisc fq 8001:"),
        (
            Qdiscs { root: RootQdisc::Default, ingress: ingress("clsact", 0) },
            "has the qdisc clsact with another program's filters",
        ),
        (
            Qdiscs { root: RootQdisc::Default, ingress: ingress("ingress", 1) },
            "has the qdisc ingress with another program's filters",
        ),
    ] {
        let mut memory = memory.clone();
        memory.set_qdiscs(port, qdiscs);
        let error = add_again(&mut memory).unwrap_err();
        assert!(error.details.contains(reason), "{error:?}");
    }
}

#[test]
fn add_tries_again_only_if_a_queueing_discipline_exists() {
    let error = limited(LimitedTraffic::All).refused(&FakeKernel::new(), "create qdisc ingress", EBUSY);
    assert!(error.msg.starts_with("create qdisc ingress"), "{error}");
}

#[test]
fn the_second_name_is_only_for_a_name_that_is_taken() {
    let error = limited(LimitedTraffic::All).refused(&FakeKernel::new(), "create ifb", EBUSY);
    assert!(error.msg.starts_with("create ifb"), "{error}");
}

/// The remaining ifb device shows the next DEL that there is more to delete.
#[test]
fn del_keeps_the_ifb_device_if_a_limit_cannot_be_deleted() {
    let mut memory = FakeKernel::new();
    limited(LimitedTraffic::All).add(&mut memory).unwrap();
    let del = |kernel: &mut FaultyKernel<FakeKernel>| {
        let result = del_chained(&Limiter, kernel, &eth0(), None);
        (result.is_ok(), kernel.inner_mut().link(Netns::Host, &name(&eth0().ifb_name())).unwrap().is_some())
    };
    assert_eq!(refuse(&memory, "delete qdisc ingress", EBUSY, del), (false, true));
}

#[test]
fn del_and_gc_keep_devices_of_other_programs() {
    let ifb = |name: &str, group| LinkSpec { group, ..LinkSpec::new(name, LinkKind::Ifb) };
    let group = network_group("web");
    for (other, alias) in [
        (ifb(&eth0().ifb_name(), 0), "the administrator's"),
        (ifb(&eth0().ifb_name(), network_group("db")), ""),
        (ifb("ifb0", group), ""),
        (LinkSpec { group, ..LinkSpec::new("bwp0", LinkKind::Dummy) }, ""),
    ] {
        let mut memory = FakeKernel::new();
        memory.create(&other).unwrap();
        change(&mut memory, Change::Alias(name(&other.name), alias.into()));
        del_chained(&Limiter, &mut memory, &eth0(), None).unwrap();
        gc_chained(&Limiter, &mut memory, "web", &[]).unwrap();
        assert!(memory.link(Netns::Host, &name(&other.name)).unwrap().is_some(), "{}", other.name);
    }
    // The device of a valid attachment.
    let mut memory = FakeKernel::new();
    limited(LimitedTraffic::All).add(&mut memory).unwrap();
    let valid = [eth0()];
    gc_chained(&Limiter, &mut memory, "web", &valid).unwrap();
    assert!(memory.link(Netns::Host, &name(&eth0().ifb_name())).unwrap().is_some());
    gc_chained(&Limiter, &mut memory, "web", &[]).unwrap();
    assert!(memory.link(Netns::Host, &name(&eth0().ifb_name())).unwrap().is_none());
}
