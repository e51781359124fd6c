//! Runs two operations of a plugin at the same time, as two processes on one host.
//!
//! Only one process runs at a time. It stops before its next call of the kernel when the schedule says so, and the
//! other process continues. All schedules with up to two context switches are tried. A process that waits for the host
//! lock lets the other process run.

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex};
use std::thread;

use cni_protocol::{AddResult, AttachmentId, Command, Error};
use fake_kernel::{FakeKernel, Fault, Faults, FaultyKernel, SandboxId};
use lifecycle::Ipam;
use model::{LockMode, LockableKernel};

use crate::case::Case;
use crate::failures::Failures;
use crate::ipam::ipam_result;
use crate::plugin::{Call, TestedPlugin};
use crate::request::attachment;
use crate::setup::TestSetup;
use crate::test_host::TestHost;

/// What one of two concurrent processes does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    /// ADD.
    Add,
    /// ADD that fails, because the IPAM plugin returns an error.
    AddWithIpamError,
    /// DEL of a container that is attached.
    Del,
    /// REPAIR of a container that is attached, after the firewall rules of the host were deleted.
    Repair,
}

impl Operation {
    /// Whether the container must be attached before the operation.
    const fn needs_attachment(self) -> bool {
        matches!(self, Self::Del | Self::Repair)
    }
}

/// The containers of the two processes, and the last octets of their addresses.
const CONTAINERS: [(&str, u8); 2] = [("one", 2), ("two", 3)];

const NO_ADDRESS: &str = "no address left";

/// Decides which process runs. The processes are 0 and 1.
struct Scheduler {
    state: Mutex<SchedulerState>,
    changed: Condvar,
}

struct SchedulerState {
    /// The kernel, while no process uses it.
    kernel: FakeKernel,
    running: usize,
    /// For each context switch, the number of calls that the running process makes before it.
    schedule: VecDeque<usize>,
    ended: [bool; 2],
    /// How each process holds the host lock.
    locks: [Option<LockMode>; 2],
}

impl SchedulerState {
    /// Counts a call of the running process, and switches to the other process if the schedule says so.
    fn count_call(&mut self) {
        let other = 1 - self.running;
        let Some(left) = self.schedule.front_mut() else { return };
        *left = left.saturating_sub(1);
        if *left == 0 && !self.ended[other] {
            self.schedule.pop_front();
            self.running = other;
        }
    }

    /// Whether a process has to wait for the host lock.
    fn is_locked_for(&self, id: usize, mode: LockMode) -> bool {
        self.locks[1 - id].is_some_and(|other| other == LockMode::Exclusive || mode == LockMode::Exclusive)
    }
}

/// Gives one process the shared kernel while it runs. At other times, the process has an empty kernel.
struct KernelAccess {
    id: usize,
    sandbox: SandboxId,
    scheduler: Arc<Scheduler>,
    has_kernel: bool,
}

impl KernelAccess {
    /// Called before each call of the kernel. Returns when the process may make the call.
    fn before_call(&mut self, what: &str, kernel: &mut FakeKernel) {
        let Scheduler { state, changed } = &*self.scheduler;
        let mut state = state.lock().unwrap();
        if self.has_kernel {
            std::mem::swap(&mut state.kernel, kernel);
            state.count_call();
            // Notify only on a switch. Otherwise the other thread would wake up at each call, only to wait again.
            if state.running != self.id {
                changed.notify_all();
            }
        }
        let lock = [LockMode::Shared, LockMode::Exclusive]
            .into_iter()
            .find(|mode| what == format!("take the host lock, {mode:?}"));
        loop {
            state = changed.wait_while(state, |state| state.running != self.id).unwrap();
            let Some(mode) = lock else { break };
            if !state.is_locked_for(self.id, mode) {
                state.locks[self.id] = lock;
                break;
            }
            assert!(!state.ended[1 - self.id], "the process waits for a lock of a process that has ended");
            state.running = 1 - self.id;
            changed.notify_all();
        }
        if what == "release the host lock" {
            state.locks[self.id] = None;
        }
        std::mem::swap(&mut state.kernel, kernel);
        self.has_kernel = true;
        kernel.select_sandbox(Some(self.sandbox));
        match state.locks[self.id] {
            Some(mode) => kernel.acquire_host_lock(mode).unwrap(),
            None => kernel.release_host_lock(),
        }
    }
}

impl Scheduler {
    /// Takes the kernel back from a process that has ended, and lets the other process continue.
    fn end(&self, id: usize, kernel: &mut FakeKernel) {
        let mut state = self.state.lock().unwrap();
        std::mem::swap(&mut state.kernel, kernel);
        state.ended[id] = true;
        state.locks[id] = None;
        state.running = 1 - id;
        self.changed.notify_all();
    }
}

/// An IPAM plugin that always gives the same addresses, or an error. So the result does not depend on the schedule.
struct FixedIpam {
    case: &'static Case,
    number: u8,
    fails: bool,
}

impl Ipam for FixedIpam {
    fn add(&self) -> Result<AddResult, Error> {
        if self.fails { Err(Error::internal(NO_ADDRESS)) } else { Ok(ipam_result(self.case, self.number)) }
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
        Ok(())
    }
}

/// One of the two processes.
struct Process<P> {
    id: usize,
    container: &'static str,
    operation: Operation,
    plugin: P,
    /// The result of the plugins before this one; for REPAIR the result of ADD.
    prev_result: AddResult,
    ipam: Option<FixedIpam>,
    sandbox: SandboxId,
}

/// The result of ADD; `None` for DEL and REPAIR.
type OperationResult = Result<Option<AddResult>, Error>;

impl<P: TestedPlugin> Process<P> {
    /// Runs the operation. Returns its result and the number of its calls.
    fn run(&self, scheduler: &Arc<Scheduler>) -> (OperationResult, usize) {
        let Self { id, sandbox, .. } = *self;
        let mut access = KernelAccess { id, sandbox, scheduler: Arc::clone(scheduler), has_kernel: false };
        let faults = Faults::new(Fault::Never);
        // The empty kernel also chooses MAC addresses. Give each process a different sequence.
        let mut empty = FakeKernel::without_sandbox().with_macs_from(if id == 0 { 1 << 16 } else { 2 << 16 });
        // `Kernel::has_sandbox` is also called between calls that change something, so it may ask the empty kernel.
        empty.add_sandbox();
        let kernel = FaultyKernel::new(empty, faults.clone());
        let mut kernel = kernel.with_hook(Box::new(move |what, kernel| access.before_call(what, kernel)));
        let ipam = self.ipam.as_ref().map(|ipam| ipam as &dyn Ipam);
        let call = Call { kernel: &mut kernel, ipam, attachment: &attachment(self.container) };
        let result = match self.operation {
            Operation::Add | Operation::AddWithIpamError => self.plugin.add(call, self.prev_result.clone()).map(Some),
            Operation::Del => self.plugin.del(call, None).map(|()| None),
            Operation::Repair => self.plugin.repair(call, &self.prev_result).map(|()| None),
        };
        scheduler.end(id, kernel.inner_mut());
        (result, faults.calls().len())
    }
}

/// The host on which two operations run at the same time.
struct Scenario<S: TestSetup> {
    operations: [Operation; 2],
    /// The host before the operations. Containers with the operation DEL are attached.
    host: TestHost<S>,
    /// The state of the host without attached containers.
    detached_state: Vec<String>,
    sandboxes: [SandboxId; 2],
}

impl<S: TestSetup> Scenario<S> {
    fn new(case: &'static Case, operations: [Operation; 2]) -> Self {
        let mut host = TestHost::<S>::new(case);
        let sandboxes = CONTAINERS.map(|(container, _)| host.add_sandbox(container));
        let detached_state = host.removable_state();
        for ((container, number), operation) in CONTAINERS.into_iter().zip(operations) {
            if operation.needs_attachment() {
                host.reserve_address(container, number);
                host.add(container, Fault::Never).result.unwrap();
            }
        }
        if operations.contains(&Operation::Repair) {
            host.kernel.firewall_state_mut().flush();
        }
        Self { operations, host, detached_state, sandboxes }
    }

    fn uses_ipam(&self) -> bool {
        let case = self.host.case();
        S::Plugin::IS_DRIVER && (case.v4 || case.v6)
    }

    fn process(&self, id: usize) -> Process<S::Plugin> {
        let operation = self.operations[id];
        let (container, number) = CONTAINERS[id];
        let fails = operation == Operation::AddWithIpamError;
        let command = match operation {
            Operation::Add | Operation::AddWithIpamError => Command::Add,
            Operation::Del => Command::Del,
            Operation::Repair => Command::Check,
        };
        let is_repair = operation == Operation::Repair;
        Process {
            id,
            container,
            operation,
            plugin: self.host.clone().plugin(command, container, command != Command::Del),
            prev_result: if is_repair { self.host.result(container) } else { self.host.prev_result(container) },
            ipam: self.uses_ipam().then_some(FixedIpam { case: self.host.case(), number, fails }),
            sandbox: self.sandboxes[id],
        }
    }

    /// Runs both processes. The first one continues for the first number of calls in the schedule, then the second one
    /// for the second number, and so on. If the first number is 0, the second process begins.
    fn run(&self, schedule: &[usize]) -> ([(OperationResult, usize); 2], FakeKernel) {
        let state = SchedulerState {
            kernel: self.host.kernel.clone(),
            running: usize::from(schedule.first() == Some(&0)),
            schedule: schedule.iter().copied().filter(|calls| *calls > 0).collect(),
            ended: [false; 2],
            locks: [None; 2],
        };
        let scheduler = Arc::new(Scheduler { state: Mutex::new(state), changed: Condvar::new() });
        let [first, second] = [0, 1].map(|id| self.process(id));
        let results = thread::scope(|scope| {
            let second = scope.spawn(|| second.run(&scheduler));
            let first = first.run(&scheduler);
            [first, second.join().unwrap()]
        });
        let kernel = scheduler.state.lock().unwrap().kernel.clone();
        (results, kernel)
    }

    /// Runs both processes, and checks their results and the state of the host.
    fn check(&self, failures: &mut Failures, schedule: &[usize]) {
        let what = format!("{}: {:?}, schedule {schedule:?}", self.host.case().name, self.operations);
        let (results, kernel) = self.run(schedule);
        let mut host = self.host.clone();
        host.kernel = kernel;
        // `FixedIpam` does not change the host's reservations.
        for (container, _) in CONTAINERS {
            host.release_address(container);
        }
        let mut any_attached = false;
        for (id, (result, _)) in results.into_iter().enumerate() {
            let (container, number) = CONTAINERS[id];
            let operation = self.operations[id];
            let ipam_fails = operation == Operation::AddWithIpamError && self.uses_ipam();
            let result = match result {
                Ok(None) if operation == Operation::Repair => Ok(Some(self.host.result(container))),
                result => result,
            };
            match result {
                Err(error) if ipam_fails && error.msg.contains(NO_ADDRESS) && error.details.is_empty() => {}
                Err(error) => failures.push(format!("{what}: {operation:?} of {container}: {error}")),
                Ok(_) if ipam_fails => failures.push(format!("{what}: ADD of {container} succeeds without an address")),
                Ok(None) => {}
                Ok(Some(result)) => {
                    any_attached = true;
                    if operation != Operation::AddWithIpamError {
                        host.reserve_address(container, number);
                        failures.expect_ok(&format!("{what}: CHECK of {container}"), host.check(container, &result));
                    }
                }
            }
        }
        if !any_attached {
            failures.expect_same_state(&what, &self.detached_state, &host.removable_state());
        }
    }
}

/// Runs two operations at the same time, with all schedules, for the cases with these names. Afterwards CHECK must
/// succeed for containers that are attached. If no container is attached, no state may remain.
///
/// # Panics
/// If an operation fails, CHECK fails, or something is left.
pub fn run_concurrently<S: TestSetup>(cases: &[&str], operations: [Operation; 2]) {
    let exists = |name: &&str| S::CASES.iter().any(|case| case.name == *name);
    assert!(!cases.is_empty() && cases.iter().all(exists), "a case of {cases:?} does not exist");
    // The cases run at the same time, because their threads mostly wait for each other.
    thread::scope(|scope| {
        for case in S::CASES.iter().filter(|case| cases.contains(&case.name)) {
            scope.spawn(move || try_all_schedules::<S>(case, operations));
        }
    });
}

fn try_all_schedules<S: TestSetup>(case: &'static Case, operations: [Operation; 2]) {
    let mut failures = Failures::default();
    let scenario = Scenario::<S>::new(case, operations);
    // The number of calls depends on the order: the last DEL also removes what the network shares.
    let [(_, first_early), (_, second_late)] = scenario.run(&[]).0;
    let [(_, first_late), (_, second_early)] = scenario.run(&[0]).0;
    let first = first_early.max(first_late);
    let second = second_early.max(second_late);

    let mut schedules: Vec<Vec<usize>> = (0..=first).map(|calls| vec![calls]).collect();
    schedules.extend((1..=first).flat_map(|one| (1..=second).map(move |two| vec![one, two])));
    schedules.extend((1..=second).flat_map(|one| (1..=first).map(move |two| vec![0, one, two])));
    for schedule in schedules {
        scenario.check(&mut failures, &schedule);
    }
    failures.assert_none();
}
