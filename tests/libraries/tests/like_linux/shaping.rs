//! Random requests about traffic limits of a veth and an ifb link, and the queueing disciplines that both kernels then
//! list.

use model::{
    Change, HtbClass, IngressQdisc, Kernel, KernelError, LIMITED_CLASS, LinkKind, LinkName, LinkSpec, Netns,
    PacketAddress, Peer, QdiscChange, Qdiscs, SubnetFilter, TokenBucket, UNLIMITED_CLASS, UNLIMITED_RATE,
};
use proptest::prelude::*;
use proptest::sample::select;

/// The links that the requests name.
const LINKS: [&str; 2] = ["v0", "ifb0"];

/// One call of the trait `Kernel`. Links are named, because their indexes differ.
#[derive(Debug, Clone)]
pub(crate) enum Request {
    Create(Box<LinkSpec>),
    Delete(&'static str),
    QdiscChange(&'static str, QdiscChange),
    /// Redirects packets from the first link to the second.
    Redirect(&'static str, &'static str),
}

impl Request {
    /// Whether the request deletes a queueing discipline.
    pub(crate) const fn deletes(&self) -> bool {
        matches!(
            self,
            Self::QdiscChange(_, QdiscChange::DeleteTbf | QdiscChange::DeleteHtb | QdiscChange::DeleteIngress)
        )
    }

    pub(crate) fn send(&self, kernel: &mut dyn Kernel) -> Result<(), KernelError> {
        let change = match self {
            Self::Create(spec) => return kernel.create(spec).map(drop),
            Self::Delete(link) => Change::DeleteLink(LinkName::Name((*link).into())),
            Self::QdiscChange(link, traffic) => Change::Qdisc(LinkName::Name((*link).into()), traffic.clone()),
            Self::Redirect(link, to) => {
                let to = kernel.link(Netns::Host, &LinkName::Name((*to).into()))?.map_or(4711, |to| to.index);
                Change::Qdisc(LinkName::Name((*link).into()), QdiscChange::Redirect(to))
            }
        };
        kernel.apply(Netns::Host, &[change]).remove(0)
    }
}

fn veth() -> LinkSpec {
    let peer = Peer { name: "v1".into(), netns: Netns::Host, mac: None };
    LinkSpec { up: true, ..LinkSpec::veth("v0", peer) }
}

fn ifb() -> LinkSpec {
    LinkSpec::new("ifb0", LinkKind::Ifb)
}

/// Creates both links and a complete limit, which random requests may not contain.
pub(crate) fn usual() -> Vec<Request> {
    let bucket = TokenBucket { rate: 1_000_000, limit: 125_000, buffer: 1_562_500 };
    vec![
        Request::Create(Box::new(veth())),
        Request::Create(Box::new(ifb())),
        Request::Create(Box::new(ifb())),
        Request::QdiscChange("ifb0", QdiscChange::CreateTbf(bucket)),
        Request::QdiscChange("ifb0", QdiscChange::CreateTbf(bucket)),
        Request::QdiscChange("v0", QdiscChange::CreateIngress),
        Request::QdiscChange("v0", QdiscChange::CreateIngress),
        Request::Redirect("v0", "ifb0"),
        Request::QdiscChange("v0", QdiscChange::CreateHtb(LIMITED_CLASS)),
        Request::QdiscChange("v0", QdiscChange::CreateClass(slow())),
        Request::QdiscChange("v0", QdiscChange::CreateClass(slow())),
        Request::QdiscChange("v0", QdiscChange::CreateBfifo(LIMITED_CLASS, 10_000)),
        Request::QdiscChange("v0", QdiscChange::CreateClass(fast())),
        Request::QdiscChange("v0", QdiscChange::CreateFilter(filter("10.0.0.0/8", PacketAddress::Source))),
        Request::QdiscChange("v0", QdiscChange::CreateFilter(filter("fd00:1:2::/48", PacketAddress::Destination))),
        Request::QdiscChange("v0", QdiscChange::CreateFilter(filter("::/0", PacketAddress::Source))),
        Request::QdiscChange("v0", QdiscChange::DeleteTbf),
        Request::Delete("ifb0"),
        Request::QdiscChange("v0", QdiscChange::DeleteHtb),
        Request::QdiscChange("v0", QdiscChange::DeleteIngress),
        Request::QdiscChange("v0", QdiscChange::DeleteIngress),
    ]
}

const fn slow() -> HtbClass {
    HtbClass { minor: LIMITED_CLASS, rate: 1_000_000, buffer: 1_562_500 }
}

const fn fast() -> HtbClass {
    HtbClass { minor: UNLIMITED_CLASS, rate: UNLIMITED_RATE, buffer: 1000 }
}

fn filter(subnet: &str, address: PacketAddress) -> SubnetFilter {
    SubnetFilter { subnet: subnet.parse().unwrap(), address, class: UNLIMITED_CLASS }
}

/// Any request. Only [`usual`] has classes and filters: for links without classes, the kernel's answer depends on their
/// other disciplines.
pub(crate) fn request() -> impl Strategy<Value = Request> {
    let traffic = prop_oneof![
        3 => select(&[1_000_000u64, 12_500_000_000][..])
            .prop_map(|rate| QdiscChange::CreateTbf(TokenBucket { rate, limit: 125_000, buffer: 1_562_500 })),
        2 => select(&[LIMITED_CLASS, UNLIMITED_CLASS][..]).prop_map(QdiscChange::CreateHtb),
        3 => Just(QdiscChange::CreateIngress),
        2 => Just(QdiscChange::DeleteTbf),
        2 => Just(QdiscChange::DeleteHtb),
        2 => Just(QdiscChange::DeleteIngress),
    ];
    prop_oneof![
        2 => select(vec![veth(), ifb()]).prop_map(|spec| Request::Create(Box::new(spec))),
        1 => select(&LINKS[..]).prop_map(Request::Delete),
        10 => (select(&LINKS[..]), traffic).prop_map(|(link, traffic)| Request::QdiscChange(link, traffic)),
        2 => (select(&LINKS[..]), select(&LINKS[..])).prop_map(|(link, to)| Request::Redirect(link, to)),
    ]
}

/// The queueing disciplines of both links.
pub(crate) fn observe(kernel: &mut dyn Kernel) -> Vec<String> {
    let mut lines = Vec::new();
    for name in LINKS {
        let Some(link) = kernel.link(Netns::Host, &LinkName::Name(name.into())).unwrap() else { continue };
        let Qdiscs { root, ingress } = kernel.qdiscs(link.index).unwrap();
        lines.push(format!("{name} {} queue {} up {}: {root:?}", link.kind.name(), link.txqlen, link.up));
        if let Some(IngressQdisc { kind, redirect, others, .. }) = ingress {
            let mut named = |to: u32| kernel.link(Netns::Host, &LinkName::Index(to)).unwrap().map(|to| to.name);
            // For a deleted link, Linux returns 0.
            let to = redirect.map(|to| if to == 0 { None } else { named(to) });
            lines.push(format!("{name} {kind} to {to:?} and {others}"));
        }
    }
    lines
}
