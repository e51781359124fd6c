//! Tests that kill a plugin with SIGKILL, and check that the next call removes what it has left.

use serde_json::Value;

use crate::process::{CONDITION_TIMEOUT, repeat};
use crate::{Call, Conf, Host, KillPoint, Sandbox, Snapshot, SystemCalls};

/// The number of parts into which a kill test is split, so that nextest runs them in parallel.
const PARTS: usize = 4;

/// Defines the tests `<name>::part_1` to `<name>::part_4`, which call `fn <name>(part: usize)` in the same module.
#[macro_export]
macro_rules! tests_in_parts {
    ($($name:ident),+ $(,)?) => {$(
        mod $name {
            #[test]
            fn part_1() {
                super::$name(0);
            }

            #[test]
            fn part_2() {
                super::$name(1);
            }

            #[test]
            fn part_3() {
                super::$name(2);
            }

            #[test]
            fn part_4() {
                super::$name(3);
            }
        }
    )+};
}

/// A plugin that is killed at every system call of ADD or DEL, and the state that its host must have afterwards.
#[derive(Debug)]
pub struct KillTest {
    host: Host,
    conf: Conf,
    /// The `prevResult` of a chained plugin.
    previous: Option<Value>,
    sandbox: Sandbox,
    before: Snapshot,
}

impl KillTest {
    /// Creates a test of a plugin that creates an interface.
    #[must_use]
    #[track_caller]
    pub fn new(host: Host, conf: Conf) -> Self {
        host.prepare_network(&conf);
        let sandbox = host.sandbox("one");
        Self::with_sandbox(host, conf, sandbox)
    }

    /// Returns a test of a chained plugin. `previous` is the result of the plugins before it.
    #[must_use]
    #[track_caller]
    pub fn chained(host: Host, conf: Conf, sandbox: Sandbox, previous: &Value) -> Self {
        let test = Self { previous: Some(previous.clone()), ..Self::with_sandbox(host, conf, sandbox) };
        test.add_and_del();
        Self { before: test.host.snapshot(), ..test }
    }

    /// Returns a test on a host that is already prepared.
    #[must_use]
    #[track_caller]
    pub fn with_sandbox(host: Host, conf: Conf, sandbox: Sandbox) -> Self {
        let before = host.snapshot();
        Self { host, conf, previous: None, sandbox, before }
    }

    /// Returns the host.
    #[must_use]
    pub const fn host(&self) -> &Host {
        &self.host
    }

    /// Returns the sandbox.
    #[must_use]
    pub const fn sandbox(&self) -> &Sandbox {
        &self.sandbox
    }

    /// Prepares a call of the plugin.
    pub fn call(&self, command: &str) -> Call<'_> {
        let with_previous = |previous: &Value| self.conf.clone().prev_result(previous);
        let conf = self.previous.as_ref().map_or_else(|| self.conf.clone(), with_previous);
        self.host.call(command, &conf, &self.sandbox)
    }

    /// Kills ADD at each system call. After each, `clean_up` must restore the state of the host.
    ///
    /// # Panics
    /// If the state is not restored. The message lists the differences.
    #[track_caller]
    pub fn kill_add(&self, part: usize, clean_up: impl Fn(&Self)) {
        self.kill(part, |_| {}, |test| test.call("ADD"), clean_up, Self::compare_with_before);
    }

    /// Kills DEL at each system call. After each, `clean_up` must restore the state of the host.
    ///
    /// # Panics
    /// If the state is not restored. The message lists the differences.
    #[track_caller]
    pub fn kill_del(&self, part: usize, clean_up: impl Fn(&Self)) {
        self.kill(part, Self::add, |test| test.call("DEL"), clean_up, Self::compare_with_before);
    }

    /// For each system call of this part: runs `prepare`, kills `call` there, runs `clean_up` and then `check`.
    ///
    /// # Panics
    /// If `check` returns an error.
    #[track_caller]
    pub fn kill<'a>(
        &'a self,
        part: usize,
        prepare: impl Fn(&Self),
        call: impl Fn(&'a Self) -> Call<'a>,
        clean_up: impl Fn(&Self),
        check: impl Fn(&Self) -> Result<(), String>,
    ) {
        prepare(self);
        let (calls, outcome) = SystemCalls::count(call(self));
        outcome.succeeds();
        clean_up(self);
        check(self).expect("the state is restored after a call that was not killed");
        let points = calls.kill_points();
        // The shortest call, DEL of `bandwidth`, has eight kill points.
        assert!(points.len() >= 8, "only {points:?}");
        let points: Vec<KillPoint> = points.into_iter().skip(part).step_by(PARTS).collect();
        self.kill_at(&points, 2, prepare, call, clean_up, check);
    }

    /// Kills ADD only before each change of the network. These kill points are few enough for slow machines.
    ///
    /// After each kill only the names of the links are compared, and the whole state at the end.
    ///
    /// # Panics
    /// If the state is not restored. The message lists the differences.
    #[track_caller]
    pub fn kill_add_before_each_change(&self, clean_up: impl Fn(&Self)) {
        let before = self.links();
        let (points, outcome) = KillPoint::before_changes(self.call("ADD"));
        outcome.succeeds();
        clean_up(self);
        self.compare_with_before().expect("the state is restored after a call that was not killed");
        let check = |test: &Self| {
            let now = test.links();
            if now == before { Ok(()) } else { Err(format!("the links are {now:?}, not {before:?}")) }
        };
        // ADD of `dummy` makes three changes.
        self.kill_at(&points, 3, |_| {}, |test| test.call("ADD"), clean_up, check);
        self.compare_with_before().expect("the state is restored after all kills");
    }

    /// Returns the names of all links of the host and the sandbox.
    #[track_caller]
    fn links(&self) -> Vec<String> {
        self.host.links().into_iter().chain(self.sandbox.links()).map(|link| link.name).collect()
    }

    /// Kills a call at each of `points`. At least `least` of the calls must really be killed.
    #[track_caller]
    fn kill_at<'a>(
        &'a self,
        points: &[KillPoint],
        least: usize,
        prepare: impl Fn(&Self),
        call: impl Fn(&'a Self) -> Call<'a>,
        clean_up: impl Fn(&Self),
        check: impl Fn(&Self) -> Result<(), String>,
    ) {
        let mut survived = Vec::new();
        for point in points {
            prepare(self);
            let outcome = point.kill(call(self));
            clean_up(self);
            if let Err(difference) = check(self) {
                panic!("after SIGKILL at {} number {}: {difference}", point.system_call, point.number);
            }
            if outcome.status.code().is_some() {
                survived.push(point);
            }
        }
        // The counted run may have made more system calls than the others, e.g. to rebuild a cache, or because nothing
        // is left to change.
        let killed = points.len() - survived.len();
        assert!(
            killed >= least && survived.len() <= (points.len() / 4).max(1),
            "only {killed} of {} calls were killed; not at: {survived:?}",
            points.len()
        );
    }

    /// Runs ADD.
    ///
    /// # Panics
    /// If ADD fails.
    #[track_caller]
    pub fn add(&self) {
        self.call("ADD").run().succeeds();
    }

    /// Runs DEL.
    ///
    /// # Panics
    /// If DEL fails.
    #[track_caller]
    pub fn del(&self) {
        self.host.del(&self.conf, &self.sandbox).succeeds_silently();
    }

    /// Runs ADD, then DEL.
    ///
    /// # Panics
    /// If ADD or DEL fails.
    #[track_caller]
    pub fn add_and_del(&self) {
        self.add();
        self.del();
    }

    /// Runs DEL with an empty `CNI_NETNS`.
    ///
    /// # Panics
    /// If DEL fails.
    #[track_caller]
    pub fn del_without_netns(&self) {
        self.host.call("DEL", &self.conf, &self.sandbox).netns("").run().succeeds_silently();
    }

    /// Runs GC without valid attachments.
    ///
    /// # Panics
    /// If GC fails.
    #[track_caller]
    pub fn gc(&self) {
        self.host.gc(&self.conf).succeeds_silently();
    }

    /// Compares the state of the host with its state before the test. Retries for up to 30 seconds, because the kernel
    /// completes some changes after the plugin has ended.
    ///
    /// # Errors
    /// Returns the differences.
    pub fn compare_with_before(&self) -> Result<(), String> {
        repeat(CONDITION_TIMEOUT, || self.before.compare(&self.host.snapshot()))
    }
}
