//! A fake host with a container runtime, an IPAM plugin and one network.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::net::IpAddr;

use cni_protocol::{AddResult, AttachmentId, Command, Error};
use fake_kernel::{FakeKernel, Fault, Faults, FaultyKernel, SandboxId};
use lifecycle::Ipam;
use model::{Change, Kernel, LinkName, LockableKernel, Netns};

use crate::case::Case;
use crate::ipam::{FakeIpam, Reservations};
use crate::plugin::{Call, TestedPlugin};
use crate::request::{CONTAINER, NETWORK, attachment, context, request};
use crate::setup::TestSetup;

/// The error that the tests inject: `EBUSY`, because no plugin treats it in a special way.
pub(crate) const ERRNO: i32 = 16;

/// The other container that is attached in some tests. It must not be affected.
const NEIGHBOUR: &str = "neighbour";

/// A host in memory, on which a test runs the plugin as a container runtime does.
#[derive(Debug, Clone)]
pub struct TestHost<S: TestSetup> {
    case: &'static Case,
    /// The kernel.
    pub kernel: FakeKernel,
    containers: BTreeMap<String, Container>,
    reservations: Reservations,
    setup: PhantomData<S>,
}

/// A container, as the runtime knows it.
#[derive(Debug, Clone)]
struct Container {
    /// The last octet of the container's addresses.
    number: u8,
    /// The container's sandbox, or `None` after it was deleted.
    sandbox: Option<SandboxId>,
    /// The result of the plugins before the tested plugin.
    prev_result: AddResult,
    /// The result of ADD, if the container is attached.
    result: Option<AddResult>,
}

/// What a request returned, and which calls the plugin made.
#[derive(Debug)]
pub struct Outcome<T> {
    /// The result or error of the plugin.
    pub result: Result<T, Error>,
    /// The calls of the kernel and the IPAM plugin, and which one failed.
    pub faults: Faults,
}

/// The optional inputs of DEL: `CNI_NETNS` and `prevResult`.
#[derive(Debug, Clone, Copy)]
pub struct DelInput<'a> {
    /// Whether `CNI_NETNS` is set.
    pub netns: bool,
    /// `prevResult` of the configuration. `runtimeConfig` is sent only together with it.
    pub prev_result: Option<&'a AddResult>,
}

impl DelInput<'_> {
    /// `CNI_NETNS` is set, but the configuration has no `prevResult`.
    pub const WITHOUT_PREV_RESULT: Self = Self { netns: true, prev_result: None };

    /// Describes the input, for messages.
    pub(crate) fn describe(&self) -> String {
        let with = |is_there: bool| if is_there { "with" } else { "without" };
        format!("{} CNI_NETNS, {} prevResult", with(self.netns), with(self.prev_result.is_some()))
    }
}

/// Names a link, for [`TestHost::change`].
pub fn link_named(name: &str) -> LinkName {
    LinkName::Name(name.into())
}

impl<S: TestSetup> TestHost<S> {
    /// Returns a host without containers.
    pub fn new(case: &'static Case) -> Self {
        let mut kernel = FakeKernel::without_sandbox().with_vlan_filtering();
        S::prepare_host(&mut kernel);
        Self { case, kernel, containers: BTreeMap::new(), reservations: Reservations::default(), setup: PhantomData }
    }

    /// Returns a host without containers, for the case with this name.
    pub fn for_case(name: &str) -> Self {
        Self::new(S::CASES.iter().find(|case| case.name == name).unwrap())
    }

    /// Returns this host with another container that is attached to the network.
    fn with_neighbour(mut self) -> Self {
        self.add_sandbox(NEIGHBOUR);
        let result = self.add(NEIGHBOUR, Fault::Never).result;
        result.unwrap_or_else(|error| panic!("{}: ADD of the neighbour: {error}", self.case.name));
        self
    }

    /// Returns the containers that are attached, except [`CONTAINER`].
    pub(crate) fn neighbours(&self) -> &'static [&'static str] {
        if self.containers.contains_key(NEIGHBOUR) { &[NEIGHBOUR] } else { &[] }
    }

    /// The configuration of the network.
    pub const fn case(&self) -> &'static Case {
        self.case
    }

    /// Whether the configuration contains a string, for example the name of a key.
    pub fn conf_contains(&self, text: &str) -> bool {
        self.case.keys.contains(text)
    }

    /// Returns this host after the configuration of the network was changed.
    #[must_use]
    pub fn with_case(self, case: &'static Case) -> Self {
        Self { case, ..self }
    }

    /// Creates the sandbox of a container, and runs ADD of the plugins before the tested plugin.
    pub fn add_sandbox(&mut self, container: &str) -> SandboxId {
        let sandbox = self.kernel.add_sandbox();
        let number = u8::try_from(self.containers.len()).unwrap() + 2;
        let prev_result = S::Plugin::run_previous_plugins(self.case, &mut self.kernel, &attachment(container), number);
        S::prepare_sandbox(&mut self.kernel, &prev_result);
        self.containers
            .insert(container.to_owned(), Container { number, sandbox: Some(sandbox), prev_result, result: None });
        sandbox
    }

    /// Returns the result of the plugins before the tested plugin.
    pub fn prev_result(&self, container: &str) -> AddResult {
        self.containers[container].prev_result.clone()
    }

    /// Returns the result of ADD for an attached container.
    pub(crate) fn result(&self, container: &str) -> AddResult {
        self.containers[container].result.clone().unwrap()
    }

    /// Reserves the addresses that end with `number` for a container.
    pub(crate) fn reserve_address(&mut self, container: &str, number: u8) {
        self.reservations.borrow_mut().insert(container.to_owned(), number);
    }

    /// Releases the addresses of a container. Returns whether it had any.
    pub fn release_address(&mut self, container: &str) -> bool {
        self.reservations.borrow_mut().remove(container).is_some()
    }

    /// Selects a container's sandbox for the next calls of [`TestHost::kernel`].
    pub fn select_sandbox(&mut self, container: &str) {
        self.kernel.select_sandbox(self.sandbox_of(container));
    }

    fn sandbox_of(&self, container: &str) -> Option<SandboxId> {
        self.containers.get(container)?.sandbox
    }

    /// Applies a change as another program would, on the host or in [`CONTAINER`]'s sandbox. Returns whether it
    /// succeeded.
    pub fn change(&mut self, netns: Netns, change: Change) -> bool {
        self.select_sandbox(CONTAINER);
        self.kernel.apply(netns, &[change]).remove(0).is_ok()
    }

    /// Deletes the sandbox of a container.
    pub fn destroy_sandbox(&mut self, container: &str) {
        self.select_sandbox(container);
        self.kernel.destroy_sandbox();
        if let Some(container) = self.containers.get_mut(container) {
            container.sandbox = None;
        }
    }

    /// Deletes the sandboxes of all containers that are not `valid`, if GC needs that
    /// ([`TestSetup::gc_needs_deleted_sandbox`]).
    pub(crate) fn prepare_gc(&mut self, valid: &[&str]) {
        if S::gc_needs_deleted_sandbox(self.case) {
            let all: Vec<String> = self.containers.keys().cloned().collect();
            all.iter().filter(|name| !valid.contains(&name.as_str())).for_each(|name| self.destroy_sandbox(name));
        }
    }

    /// Parses the configuration for a command, and returns the plugin.
    pub fn plugin(&mut self, command: Command, container: &str, with_runtime_config: bool) -> S::Plugin {
        let runtime_config = if with_runtime_config { self.runtime_config(container) } else { String::new() };
        self.parse_plugin(command, container, &runtime_config)
    }

    /// Returns a container's additional configuration member, or an empty string if the container is unknown.
    fn runtime_config(&self, container: &str) -> String {
        self.containers.get(container).map(|container| S::runtime_config(container.number)).unwrap_or_default()
    }

    fn parse_plugin(&mut self, command: Command, container: &str, runtime_config: &str) -> S::Plugin {
        let stdin = self.configuration(runtime_config).into_bytes();
        let host = RefCell::new(&mut self.kernel);
        let plugin = S::Plugin::parse(request(command, container, stdin), &context(&host));
        plugin.unwrap_or_else(|error| panic!("{}: {error}", self.case.name))
    }

    /// Returns the JSON that a runtime sends to the plugin.
    fn configuration(&self, runtime_config: &str) -> String {
        let Case { keys, v4, v6, .. } = self.case;
        let ipam = if S::Plugin::IS_DRIVER && (*v4 || *v6) { r#""ipam": {"type": "fake"}"# } else { "" };
        let members = [*keys, ipam, runtime_config].into_iter().filter(|member| !member.is_empty());
        let members: String = members.map(|member| format!(", {member}")).collect();
        format!(r#"{{"cniVersion": "1.1.0", "name": "{NETWORK}", "type": "{}"{members}}}"#, S::Plugin::TYPE)
    }

    /// Runs a command of the plugin with a fault in one of its calls.
    fn call<T>(
        &mut self,
        plugin: &S::Plugin,
        container: &str,
        sandbox: Option<SandboxId>,
        fault: Fault,
        run: impl FnOnce(&S::Plugin, Call<'_>) -> Result<T, Error>,
    ) -> Outcome<T> {
        self.kernel.select_sandbox(sandbox);
        let faults = Faults::new(fault);
        let mut kernel = FaultyKernel::new(std::mem::take(&mut self.kernel), faults.clone());
        let result = self.containers.get(container).and_then(|container| container.result.as_ref());
        let previous_number = result.and_then(|result| result.ips.first()).map(|ip| match ip.address.addr() {
            IpAddr::V4(address) => address.octets()[3],
            IpAddr::V6(address) => format!("{:x}", address.segments()[7]).parse().unwrap(),
        });
        let ipam = FakeIpam {
            case: self.case,
            reservations: &self.reservations,
            container,
            previous_number,
            faults: faults.clone(),
        };
        let ipam = plugin.uses_ipam().then_some(&ipam as &dyn Ipam);
        let result = run(plugin, Call { kernel: &mut kernel, ipam, attachment: &attachment(container) });
        self.kernel = kernel.into_inner();
        // The kernel releases the lock when the process ends.
        self.kernel.release_host_lock();
        Outcome { result, faults }
    }

    /// Runs ADD for a container.
    pub fn add(&mut self, container: &str, fault: Fault) -> Outcome<AddResult> {
        let plugin = self.parse_plugin(Command::Add, container, &self.runtime_config(container));
        let prev_result = self.prev_result(container);
        let outcome = self
            .call(&plugin, container, self.sandbox_of(container), fault, |plugin, call| plugin.add(call, prev_result));
        if let Some(container) = self.containers.get_mut(container) {
            container.result = outcome.result.as_ref().ok().cloned();
        }
        outcome
    }

    /// Runs DEL for a container.
    pub fn del(&mut self, container: &str, input: DelInput<'_>, fault: Fault) -> Outcome<()> {
        let plugin = self.plugin(Command::Del, container, input.prev_result.is_some());
        let sandbox = if input.netns { self.sandbox_of(container) } else { None };
        self.call(&plugin, container, sandbox, fault, |plugin, call| plugin.del(call, input.prev_result))
    }

    /// Runs CHECK for a container. `prev_result` is the result of ADD.
    pub fn check(&mut self, container: &str, prev_result: &AddResult) -> Result<(), Error> {
        let plugin = self.parse_plugin(Command::Check, container, &self.runtime_config(container));
        self.call(&plugin, container, self.sandbox_of(container), Fault::Never, |plugin, call| {
            plugin.check(call, prev_result)
        })
        .result
    }

    /// Runs REPAIR for an attached container.
    pub fn repair(&mut self, container: &str, fault: Fault) -> Outcome<()> {
        let plugin = self.parse_plugin(Command::Check, container, &self.runtime_config(container));
        let prev_result = self.result(container);
        self.call(&plugin, container, self.sandbox_of(container), fault, |plugin, call| {
            plugin.repair(call, &prev_result)
        })
    }

    /// Runs GC. `valid` are the containers that are still attached.
    pub fn gc(&mut self, valid: &[&str], fault: Fault) -> Outcome<()> {
        let valid: Vec<AttachmentId> = valid.iter().copied().map(attachment).collect();
        let plugin = self.parse_plugin(Command::Gc, "", "");
        self.call(&plugin, "", None, fault, |plugin, call| plugin.gc(call, &valid))
    }

    /// Returns the state of the kernel and the IPAM plugin, with one line for each object.
    pub fn state(&self) -> Vec<String> {
        let reservations = self.reservations.borrow();
        let reservations =
            reservations.iter().map(|(container, number)| format!("reservation {number} of {container}"));
        self.kernel.snapshot().lines().map(str::to_owned).chain(reservations).collect()
    }

    /// Returns the state without the lines that may remain after DEL ([`TestSetup::may_remain`]).
    pub fn removable_state(&self) -> Vec<String> {
        self.state().into_iter().filter(|line| !S::may_remain(self.case, line)).collect()
    }
}

/// Returns two hosts for each case, before ADD of [`CONTAINER`]: one without other containers, and one with a
/// neighbour. The string describes the host, for messages.
pub fn test_hosts<S: TestSetup>() -> impl Iterator<Item = (String, TestHost<S>)> {
    S::CASES.iter().flat_map(|case| {
        let hosts = [
            (case.name.to_owned(), TestHost::new(case)),
            (format!("{} with a neighbour", case.name), TestHost::new(case).with_neighbour()),
        ];
        hosts.map(|(name, mut host)| {
            host.add_sandbox(CONTAINER);
            (name, host)
        })
    })
}

/// A host of [`test_hosts`] before and after ADD.
pub(crate) struct AttachedHost<S: TestSetup> {
    pub(crate) name: String,
    pub(crate) before: TestHost<S>,
    pub(crate) after: TestHost<S>,
    pub(crate) result: AddResult,
}

/// Runs ADD on each of the [`test_hosts`].
pub(crate) fn attached_hosts<S: TestSetup>() -> impl Iterator<Item = AttachedHost<S>> {
    test_hosts::<S>().map(|(name, before)| {
        let mut after = before.clone();
        let result = after.add(CONTAINER, Fault::Never).result.unwrap_or_else(|error| panic!("{name}: ADD: {error}"));
        AttachedHost { name, before, after, result }
    })
}

impl<S: TestSetup> AttachedHost<S> {
    /// All inputs with which DEL must work: with and without `CNI_NETNS`, with and without prevResult.
    pub(crate) fn del_inputs(&self) -> Vec<DelInput<'_>> {
        let all = [(true, true), (true, false), (false, true), (false, false)];
        let allowed = all.into_iter().filter(|(netns, _)| *netns || !S::del_needs_sandbox(self.before.case()));
        allowed.map(|(netns, known)| DelInput { netns, prev_result: known.then_some(&self.result) }).collect()
    }
}
