//! A driver that describes what a test wants.

use cni_protocol::{AddResult, Error, Interface, Ip, Request};
use fake_kernel::{FakeKernel, Fault, Faults, FaultyKernel};
use lifecycle::Ipam;
use model::{
    Address, AttachmentId, Backend, Context, Driver, Endpoint, EndpointLinks, Intent, Join, KernelNames, LinkKind,
    LinkSpec, LockableKernel, Mac, Netns, Network, Peer, Resource, SharedResource, network_group,
};

/// `CNI_NETNS` of every call.
pub(crate) const SANDBOX: &str = "/run/netns/web1";

/// A driver with these descriptions. It is also the IPAM plugin of its network.
#[derive(Debug, Clone, Default)]
pub(crate) struct Described {
    pub(crate) network: Network,
    /// If its link has a peer, both ends get the names and the MAC address for the attachment.
    pub(crate) endpoint: Endpoint,
    pub(crate) join: Join,
    /// What the IPAM plugin gives. If it is empty, the driver adds no addresses.
    pub(crate) addresses: Vec<&'static str>,
    /// Iptables masquerades the addresses.
    pub(crate) masquerade: bool,
    /// The firewall checks the source MAC address.
    pub(crate) spoof_check: bool,
}

impl Driver for Described {
    const TYPE: &'static str = "described";
    const HELP: &'static str = "";
    const KEYS: &'static [&'static str] = &[];

    fn parse(_: &Request, _: &Context<'_>) -> Result<Self, Error> {
        Ok(Self::default())
    }

    fn network(&self) -> Network {
        self.network.clone()
    }

    fn endpoint(&self, attachment: &AttachmentId, mac: Mac) -> Endpoint {
        let mut endpoint = self.endpoint.clone();
        if let Some(link) = endpoint.link.as_mut().filter(|link| link.peer.is_some()) {
            link.name = attachment.host_link();
            link.peer = Some(Peer { name: attachment.ifname.clone(), netns: Netns::Sandbox, mac: Some(mac) });
        }
        if self.spoof_check {
            endpoint.resources.push(Resource::Firewall(Intent::SpoofCheck { port: attachment.host_link(), mac }));
        }
        endpoint
    }

    fn join(&self, attachment: &AttachmentId, _: &str, ipam_result: AddResult) -> Result<Join, Error> {
        assert!(ipam_result.interfaces.is_empty(), "an IPAM plugin knows no interfaces: {ipam_result:?}");
        let mut join = self.join.clone();
        for ip in ipam_result.ips.iter().filter(|_| !self.addresses.is_empty()) {
            let (netns, link, address) = (Netns::Sandbox, attachment.ifname.clone(), Address::without_dad(ip.address));
            join.endpoint.insert(0, Resource::Address { netns, link, address });
            if self.masquerade {
                let (device, backend) = ("cni0".into(), Backend::Iptables);
                join.endpoint.push(Resource::Firewall(Intent::Masquerade {
                    device,
                    address: ip.address,
                    outbound: None,
                    backend,
                }));
            }
        }
        let at = join.result.interfaces.iter().position(|link| !link.sandbox.is_empty());
        join.result.ips = ipam_result.ips.into_iter().map(|ip| Ip { interface: at, ..ip }).collect();
        Ok(join)
    }
}

impl Ipam for Described {
    fn add(&self) -> Result<AddResult, Error> {
        let ips = self.addresses.iter().map(|net| Ip { address: net.parse().unwrap(), gateway: None, interface: None });
        Ok(AddResult { ips: ips.collect(), ..AddResult::default() })
    }

    fn del(&self) -> Result<(), Error> {
        Ok(())
    }

    fn check(&self) -> Result<(), Error> {
        Ok(())
    }

    fn gc(&self, _: &[AttachmentId]) -> Result<(), Error> {
        Ok(())
    }

    fn status(&self) -> Result<(), Error> {
        if self.addresses.is_empty() { Err(Error::internal("no address is free")) } else { Ok(()) }
    }
}

/// The attachment of most tests.
pub(crate) fn eth0() -> AttachmentId {
    AttachmentId::new("web", "c0ffee", "eth0")
}

pub(crate) fn interface(name: &str, sandbox: &str) -> Interface {
    Interface { name: name.into(), sandbox: sandbox.into(), ..Interface::default() }
}

pub(crate) fn bridge(name: &str) -> LinkSpec {
    LinkSpec { up: true, ..LinkSpec::new(name, LinkKind::Bridge { vlan_filtering: false }) }
}

impl Described {
    /// A network with the bridge cni0, to which each sandbox is connected by a veth pair.
    pub(crate) fn bridge() -> Self {
        let peer = Peer { name: String::new(), netns: Netns::Sandbox, mac: None };
        let link =
            LinkSpec { master: Some("cni0".into()), group: network_group("web"), up: true, ..LinkSpec::veth("", peer) };
        let mut new = Self::default();
        new.network.endpoint_links = EndpointLinks::OnHost { bridge: Some("cni0".into()) };
        new.network.resources = vec![SharedResource::Link(bridge("cni0"))];
        new.endpoint.link = Some(link);
        new.join.endpoint = vec![Resource::Up { netns: Netns::Sandbox, link: "eth0".into() }];
        new.join.result.interfaces =
            vec![interface("cni0", ""), interface(&eth0().host_link(), ""), interface("eth0", SANDBOX)];
        new
    }

    /// A network whose endpoints are links of this kind in the sandboxes, on the parent up0.
    pub(crate) fn on_parent(kind: LinkKind) -> Self {
        let mut new = Self::default();
        new.network.endpoint_links =
            EndpointLinks::InSandboxes { kind: if kind.name() == "macvlan" { "macvlan" } else { "ipvlan" } };
        new.endpoint.link = Some(LinkSpec {
            netns: Netns::Sandbox,
            parent: crate::parent("up0"),
            group: network_group("web"),
            ..LinkSpec::new("eth0", kind)
        });
        new.join.endpoint = vec![Resource::Up { netns: Netns::Sandbox, link: "eth0".into() }];
        new.join.result.interfaces = vec![interface("eth0", SANDBOX)];
        new
    }

    /// ADD of an interface.
    pub(crate) fn add_as(
        &self,
        attachment: &AttachmentId,
        kernel: &mut dyn LockableKernel,
    ) -> Result<AddResult, Error> {
        lifecycle::Verbs::new(self, Some(self)).add(kernel, attachment, SANDBOX)
    }

    /// ADD of eth0.
    pub(crate) fn add(&self, kernel: &mut dyn LockableKernel) -> Result<AddResult, Error> {
        self.add_as(&eth0(), kernel)
    }

    /// The error of ADD if the kernel refuses a call.
    pub(crate) fn refused(&self, memory: &FakeKernel, what: &str, errno: i32) -> Error {
        refuse(memory, what, errno, |kernel| self.add(kernel)).unwrap_err()
    }

    /// DEL.
    pub(crate) fn del(&self, kernel: &mut dyn LockableKernel, attachment: &AttachmentId, previous: Option<&AddResult>) {
        lifecycle::Verbs::new(self, Some(self)).del(kernel, attachment, previous).unwrap();
    }

    /// CHECK of eth0 on a copy of `memory`.
    pub(crate) fn check(&self, memory: &FakeKernel, previous: Option<&AddResult>) -> Result<(), Error> {
        lifecycle::Verbs::new(self, Some(self)).check(&mut memory.clone(), &eth0(), SANDBOX, previous)
    }
}

/// Runs `act` on a copy of `memory`. The kernel refuses the first call that contains `what` with `errno`.
pub(crate) fn refuse<T>(
    memory: &FakeKernel,
    what: &str,
    errno: i32,
    act: impl Fn(&mut FaultyKernel<FakeKernel>) -> T,
) -> T {
    let (_, calls) = calls(&mut memory.clone(), &act);
    let at = calls.iter().position(|call| call.contains(what)).unwrap_or_else(|| panic!("no {what}: {calls:#?}"));
    act(&mut FaultyKernel::new(memory.clone(), Faults::new(Fault::Refused { call: at + 1, errno })))
}

/// The calls that `act` makes.
pub(crate) fn calls<T>(
    memory: &mut FakeKernel,
    act: impl FnOnce(&mut FaultyKernel<FakeKernel>) -> T,
) -> (T, Vec<String>) {
    let faults = Faults::new(Fault::Never);
    let mut kernel = FaultyKernel::new(std::mem::take(memory), faults.clone());
    let result = act(&mut kernel);
    *memory = kernel.into_inner();
    (result, faults.calls())
}
