//! [`FaultyKernel`] wraps a kernel and makes one call fail, or every call after a simulated kill. It also records all
//! calls.

use std::cell::RefCell;
use std::net::{IpAddr, Ipv6Addr};
use std::rc::Rc;

use ipnet::IpNet;
use model::{
    AddressState, AttachmentId, Backend, Change, CreatedLink, DefaultRoute, DnsEntry, DnsServer, FdbEntry, Firewall,
    ForwardingBackend, IngressTarget, Intent, Kernel, KernelError, KernelFeature, Link, LinkInOtherNetns, LinkName,
    LinkNetwork, LinkSpec, LockMode, LockableKernel, Mac, Neighbour, Netns, PluginRules, PolicyRule, PortVlan, Qdiscs,
    Route, RouteLookup, RoutingRule, SearchResult, SourceRule, StateFiles,
};

use crate::EIO;

/// Which call fails, and how. Calls are counted from 1. Each change of [`Kernel::apply`] is one call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// No call fails. Used to count the calls.
    Never,
    /// The call returns an error and changes nothing.
    Refused {
        /// Number of the call.
        call: usize,
        /// The errno that the call returns.
        errno: i32,
    },
    /// The call succeeds in the kernel, but returns an error.
    AnswerLost {
        /// Number of the call.
        call: usize,
        /// The errno that the call returns.
        errno: i32,
    },
    /// The process is killed before this call: this call and all later calls change nothing.
    KilledBefore {
        /// Number of the call.
        call: usize,
    },
    /// The process is killed after this call: all later calls change nothing.
    KilledAfter {
        /// Number of the call.
        call: usize,
    },
}

/// A call that was made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Call {
    /// The call's position in the sequence of calls, counted from 1.
    pub number: usize,
    /// Verb and object: `create address 10.1.2.3/24 on eth0 in the sandbox`.
    pub what: String,
}

/// What happens with one call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    /// The call runs normally.
    Run,
    /// The call does not run, and returns this errno.
    Refuse(i32),
    /// The call runs, but returns this errno.
    LoseAnswer(i32),
}

/// The fault and the calls so far.
#[derive(Debug)]
struct CallLog {
    fault: Fault,
    calls: Vec<String>,
    failed: Option<Call>,
}

/// A fault, and the log of calls. Clones share both, so that the fake IPAM plugin and the kernel count their calls
/// together.
#[derive(Debug, Clone)]
pub struct Faults(Rc<RefCell<CallLog>>);

impl Faults {
    /// Begins to count calls.
    #[must_use]
    pub fn new(fault: Fault) -> Self {
        Self(Rc::new(RefCell::new(CallLog { fault, calls: Vec::new(), failed: None })))
    }

    /// Returns the calls so far, in order.
    #[must_use]
    pub fn calls(&self) -> Vec<String> {
        self.0.borrow().calls.clone()
    }

    /// Returns the first call that failed. If the process was killed, the call before or after which that happened.
    #[must_use]
    pub fn failed(&self) -> Option<Call> {
        self.0.borrow().failed.clone()
    }

    /// Records a call and decides whether it fails.
    fn next_action(&self, what: &str) -> Action {
        let mut log = self.0.borrow_mut();
        log.calls.push(what.to_owned());
        let number = log.calls.len();
        let action = match log.fault {
            Fault::Refused { call, errno } if number == call => Action::Refuse(errno),
            Fault::AnswerLost { call, errno } if number == call => Action::LoseAnswer(errno),
            Fault::KilledBefore { call } if number >= call => Action::Refuse(EIO),
            Fault::KilledAfter { call } if number == call => Action::LoseAnswer(EIO),
            Fault::KilledAfter { call } if number > call => Action::Refuse(EIO),
            Fault::Never
            | Fault::Refused { .. }
            | Fault::AnswerLost { .. }
            | Fault::KilledBefore { .. }
            | Fault::KilledAfter { .. } => Action::Run,
        };
        if action != Action::Run && log.failed.is_none() {
            log.failed = Some(Call { number, what: what.to_owned() });
        }
        action
    }

    /// Records the call `what` and runs `act`, unless the call has to fail.
    ///
    /// # Errors
    /// The injected error, or the error of `act`.
    pub fn call<T>(&self, what: String, act: impl FnOnce() -> Result<T, KernelError>) -> Result<T, KernelError> {
        match self.next_action(&what) {
            Action::Run => act(),
            Action::Refuse(errno) => Err(KernelError::new(what, errno, "injected: nothing has changed")),
            Action::LoseAnswer(errno) => {
                act()?;
                Err(KernelError::new(what, errno, "injected: the answer was lost"))
            }
        }
    }
}

/// A function that runs before each call, with its description. A test of concurrent calls can wait in it and replace
/// the kernel.
pub type Hook<K> = Box<dyn FnMut(&str, &mut K)>;

/// A wrapper that forwards calls to another kernel, records them, and injects a [`Fault`].
pub struct FaultyKernel<K> {
    inner: K,
    faults: Faults,
    before: Option<Hook<K>>,
}

impl<K: Kernel> FaultyKernel<K> {
    /// Wraps a kernel.
    pub const fn new(inner: K, faults: Faults) -> Self {
        Self { inner, faults, before: None }
    }

    /// Runs `before` before each call, also before [`LockableKernel::release_host_lock`].
    #[must_use]
    pub fn with_hook(self, before: Hook<K>) -> Self {
        Self { before: Some(before), ..self }
    }

    /// The wrapped kernel.
    pub const fn inner(&self) -> &K {
        &self.inner
    }

    /// The wrapped kernel. Calls of it are not recorded and do not fail.
    pub const fn inner_mut(&mut self) -> &mut K {
        &mut self.inner
    }

    /// Returns the wrapped kernel.
    pub fn into_inner(self) -> K {
        self.inner
    }

    /// Records a call and passes it on, unless it has to fail.
    fn call<T>(&mut self, what: String, act: impl FnOnce(&mut K) -> Result<T, KernelError>) -> Result<T, KernelError> {
        let inner = &mut self.inner;
        if let Some(before) = &mut self.before {
            before(&what, inner);
        }
        self.faults.call(what, || act(inner))
    }
}

impl<K: Kernel> Kernel for FaultyKernel<K> {
    fn has_sandbox(&self) -> bool {
        self.inner.has_sandbox()
    }

    fn sandbox_id(&mut self) -> Result<Option<i32>, KernelError> {
        self.call("look up the container's netns ID".into(), Kernel::sandbox_id)
    }

    fn is_netns_alive(&mut self, id: i32) -> Result<bool, KernelError> {
        self.call(format!("look up namespace {id}"), |inner| inner.is_netns_alive(id))
    }

    fn random_mac(&mut self) -> Mac {
        self.inner.random_mac()
    }

    fn create(&mut self, spec: &LinkSpec) -> Result<CreatedLink, KernelError> {
        let what = format!("create {} {} {}", spec.kind.name(), spec.name, spec.netns);
        self.call(what, |inner| inner.create(spec))
    }

    fn move_link(&mut self, from: Netns, index: u32, name: &str) -> Result<(), KernelError> {
        self.call(format!("move link {index} {from} to {name}"), |inner| inner.move_link(from, index, name))
    }

    fn apply(&mut self, netns: Netns, changes: &[Change]) -> Vec<Result<(), KernelError>> {
        let one = |change: &Change| {
            let what = format!("{change} {netns}");
            self.call(what, |inner| inner.apply(netns, std::slice::from_ref(change)).into_iter().collect())
        };
        changes.iter().map(one).collect()
    }

    fn link(&mut self, netns: Netns, name: &LinkName) -> Result<Option<Link>, KernelError> {
        self.call(format!("look up {name} {netns}"), |inner| inner.link(netns, name))
    }

    fn links(&mut self, netns: Netns, master: u32) -> Result<Vec<Link>, KernelError> {
        self.call(format!("list links {netns}"), |inner| inner.links(netns, master))
    }

    fn find_link_of_group(&mut self, master: u32, group: u32) -> Result<Option<Link>, KernelError> {
        self.call("list links on the host".into(), |inner| inner.find_link_of_group(master, group))
    }

    fn find_in_other_netns(
        &mut self,
        kind: Option<&str>,
        is_wanted: &mut dyn FnMut(&LinkInOtherNetns) -> bool,
    ) -> Result<SearchResult, KernelError> {
        self.call(format!("look for links in other namespaces, {}", kind.unwrap_or("of all kinds")), |inner| {
            inner.find_in_other_netns(kind, is_wanted)
        })
    }

    fn default_routes(&mut self, netns: Netns) -> Result<Vec<DefaultRoute>, KernelError> {
        self.call(format!("list default routes {netns}"), |inner| inner.default_routes(netns))
    }

    fn rules(&mut self) -> Result<Vec<RoutingRule>, KernelError> {
        self.call("list routing rules on the host".into(), Kernel::rules)
    }

    fn source_rules(&mut self) -> Result<Vec<SourceRule>, KernelError> {
        self.call("list routing rules in the sandbox".into(), Kernel::source_rules)
    }

    fn policy_rules(&mut self, netns: Netns) -> Result<Vec<PolicyRule>, KernelError> {
        self.call(format!("list all routing rules {netns}"), |inner| inner.policy_rules(netns))
    }

    fn link_network(&mut self, link: u32) -> Result<LinkNetwork, KernelError> {
        self.call("list the addresses and routes of a link".into(), |inner| inner.link_network(link))
    }

    fn addresses(&mut self, netns: Netns, link: u32) -> Result<Vec<IpNet>, KernelError> {
        self.call(format!("list addresses {netns}"), |inner| inner.addresses(netns, link))
    }

    fn all_addresses(&mut self, netns: Netns) -> Result<Vec<(u32, IpNet)>, KernelError> {
        self.call(format!("list all addresses {netns}"), |inner| inner.all_addresses(netns))
    }

    fn routes(&mut self, netns: Netns, link: u32) -> Result<Vec<Route>, KernelError> {
        self.call(format!("list routes {netns}"), |inner| inner.routes(netns, link))
    }

    fn fdb(&mut self, netns: Netns, link: u32) -> Result<Vec<FdbEntry>, KernelError> {
        self.call(format!("list forwarding entries {netns}"), |inner| inner.fdb(netns, link))
    }

    fn neighbours(&mut self, netns: Netns, link: u32) -> Result<Vec<Neighbour>, KernelError> {
        self.call(format!("list neighbours {netns}"), |inner| inner.neighbours(netns, link))
    }

    fn vlans(&mut self, netns: Netns, link: u32) -> Result<Vec<PortVlan>, KernelError> {
        self.call(format!("list the VLANs of a bridge port {netns}"), |inner| inner.vlans(netns, link))
    }

    fn route_to(&mut self, netns: Netns, to: IpAddr) -> Result<Option<RouteLookup>, KernelError> {
        self.call(format!("look up the route to {to} {netns}"), |inner| inner.route_to(netns, to))
    }

    fn wait_up(&mut self, name: &LinkName) -> Result<Link, KernelError> {
        self.call(format!("wait for {name} to come up"), |inner| inner.wait_up(name))
    }

    fn wait_for_address(&mut self, netns: Netns, link: u32, ip: Ipv6Addr) -> Result<AddressState, KernelError> {
        self.call(format!("wait for the address {ip} {netns}"), |inner| inner.wait_for_address(netns, link, ip))
    }

    fn qdiscs(&mut self, link: u32) -> Result<Qdiscs, KernelError> {
        self.call(format!("look up the queueing discipline of link {link}"), |inner| inner.qdiscs(link))
    }

    fn has_feature(&mut self, feature: KernelFeature) -> Result<bool, KernelError> {
        self.call(format!("ask for {feature}"), |inner| inner.has_feature(feature))
    }

    fn sysctl(&mut self, netns: Netns, key: &str) -> Result<Option<String>, KernelError> {
        self.call(format!("read the sysctl {key} {netns}"), |inner| inner.sysctl(netns, key))
    }

    fn set_sysctl(&mut self, netns: Netns, key: &str, value: &str) -> Result<(), KernelError> {
        self.call(format!("set the sysctl {key} to {value} {netns}"), |inner| inner.set_sysctl(netns, key, value))
    }

    fn set_ingress_target(&mut self, target: &IngressTarget) -> Result<(), KernelError> {
        let what = format!("redirect ingress addresses to {} in the sandbox", target.link);
        self.call(what, |inner| inner.set_ingress_target(target))
    }

    fn has_ingress_target(&mut self, target: &IngressTarget) -> Result<bool, KernelError> {
        self.call("list the rules for ingress addresses".into(), |inner| inner.has_ingress_target(target))
    }

    fn state_files(&mut self) -> &mut dyn StateFiles {
        self
    }

    fn firewall(&mut self) -> &mut dyn Firewall {
        self
    }

    fn dns_server(&mut self) -> Result<&mut dyn DnsServer, KernelError> {
        Ok(self)
    }
}

impl<K: LockableKernel> LockableKernel for FaultyKernel<K> {
    fn acquire_host_lock(&mut self, mode: LockMode) -> Result<(), KernelError> {
        self.call(format!("take the host lock, {mode:?}"), |inner| inner.acquire_host_lock(mode))
    }

    fn release_host_lock(&mut self) {
        if let Some(before) = &mut self.before {
            before("release the host lock", &mut self.inner);
        }
        self.inner.release_host_lock();
    }
}

impl<K: Kernel> StateFiles for FaultyKernel<K> {
    fn read(&mut self, directory: &str, name: &str) -> Result<Option<String>, KernelError> {
        self.call(format!("read {directory}/{name}"), |inner| inner.state_files().read(directory, name))
    }

    fn write(&mut self, directory: &str, name: &str, text: &str) -> Result<(), KernelError> {
        self.call(format!("write {directory}/{name}"), |inner| inner.state_files().write(directory, name, text))
    }

    fn remove(&mut self, directory: &str, name: &str) -> Result<(), KernelError> {
        self.call(format!("remove {directory}/{name}"), |inner| inner.state_files().remove(directory, name))
    }

    fn list(&mut self, directory: &str) -> Result<Vec<String>, KernelError> {
        self.call(format!("list {directory}"), |inner| inner.state_files().list(directory))
    }
}

impl<K: Kernel> Firewall for FaultyKernel<K> {
    fn preferred(&mut self) -> Backend {
        self.inner.firewall().preferred()
    }

    fn usable(&mut self, backend: Backend) -> Result<(), KernelError> {
        self.call(format!("see whether {backend:?} can be used"), |inner| inner.firewall().usable(backend))
    }

    fn can_forward(&mut self, backend: ForwardingBackend) -> Result<(), KernelError> {
        self.call(format!("see whether {backend:?} can forward"), |inner| inner.firewall().can_forward(backend))
    }

    fn needs_exclusive_lock(&mut self, intents: &[Intent]) -> bool {
        self.inner.firewall().needs_exclusive_lock(intents)
    }

    fn install(&mut self, attachment: &AttachmentId, intents: &[Intent]) -> Result<(), KernelError> {
        let what = format!("install {} firewall rules of {}", intents.len(), attachment.container);
        self.call(what, |inner| inner.firewall().install(attachment, intents))
    }

    fn compare(&mut self, attachment: &AttachmentId, intents: &[Intent]) -> Result<Vec<String>, KernelError> {
        let what = format!("compare the firewall rules of {}", attachment.container);
        self.call(what, |inner| inner.firewall().compare(attachment, intents))
    }

    fn remove(
        &mut self,
        plugin: PluginRules,
        attachment: &AttachmentId,
        known: Option<&[Intent]>,
    ) -> Result<(), KernelError> {
        let what = format!("remove the firewall rules of {} ({plugin:?})", attachment.container);
        self.call(what, |inner| inner.firewall().remove(plugin, attachment, known))
    }

    fn remove_shared(&mut self, network: &str) -> Result<(), KernelError> {
        let what = format!("remove the shared firewall rules of {network}");
        self.call(what, |inner| inner.firewall().remove_shared(network))
    }

    fn remove_invalid(
        &mut self,
        plugin: PluginRules,
        network: &str,
        valid: &[AttachmentId],
    ) -> Result<(), KernelError> {
        let what = format!("collect the firewall rules of {network} ({plugin:?})");
        self.call(what, |inner| inner.firewall().remove_invalid(plugin, network, valid))
    }
}

impl<K: Kernel> DnsServer for FaultyKernel<K> {
    fn usable(&mut self) -> Result<(), KernelError> {
        self.call("look for the DNS server".into(), |inner| inner.dns_server()?.usable())
    }

    fn add(&mut self, entry: &DnsEntry) -> Result<(), KernelError> {
        let what = format!("add the DNS entry of {}", entry.attachment.container);
        self.call(what, |inner| inner.dns_server()?.add(entry))
    }

    fn compare(&mut self, entry: &DnsEntry) -> Result<Option<String>, KernelError> {
        let what = format!("compare the DNS entry of {}", entry.attachment.container);
        self.call(what, |inner| inner.dns_server()?.compare(entry))
    }

    fn remove(&mut self, attachment: &AttachmentId, addresses: &[IpAddr]) -> Result<(), KernelError> {
        let what = format!("remove the DNS entry of {}", attachment.container);
        self.call(what, |inner| inner.dns_server()?.remove(attachment, addresses))
    }

    fn remove_invalid(&mut self, network: &str, valid: &[AttachmentId]) -> Result<(), KernelError> {
        self.call(format!("collect the DNS entries of {network}"), |inner| {
            inner.dns_server()?.remove_invalid(network, valid)
        })
    }
}
