//! Kills ADD and DEL after each call, and checks that the next DEL or GC removes everything.

use cni_protocol::AddResult;
use fake_kernel::Fault;

use crate::failures::Failures;
use crate::plugin::TestedPlugin;
use crate::request::CONTAINER;
use crate::setup::TestSetup;
use crate::test_host::{AttachedHost, DelInput, ERRNO, TestHost, attached_hosts};

/// Checks on copies of a host that each of these operations restores the state `before` ADD: DEL with and without
/// `CNI_NETNS`, GC, and DEL after the sandbox was deleted. `prev_results` are the prevResults that the runtime may give
/// to DEL.
fn expect_clean_up<S: TestSetup>(
    failures: &mut Failures,
    what: &str,
    host: &TestHost<S>,
    before: &TestHost<S>,
    prev_results: &[Option<&AddResult>],
) {
    for &prev_result in prev_results {
        for netns in [true, false].into_iter().filter(|netns| *netns || !S::del_needs_sandbox(before.case())) {
            let input = DelInput { netns, prev_result };
            let what = format!("{what}; DEL {}", input.describe());
            let mut host = host.clone();
            failures.expect_ok(&what, host.del(CONTAINER, input, Fault::Never).result);
            failures.expect_same_state(&what, &before.removable_state(), &host.removable_state());
        }
    }

    let valid = before.neighbours();
    let mut before = before.clone();
    let mut collected = host.clone();
    before.prepare_gc(valid);
    collected.prepare_gc(valid);
    let gc = format!("{what}; GC");
    failures.expect_ok(&gc, collected.gc(valid, Fault::Never).result);
    failures.expect_same_state(&gc, &before.removable_state(), &collected.removable_state());

    let mut host = host.clone();
    before.destroy_sandbox(CONTAINER);
    host.destroy_sandbox(CONTAINER);
    let what = format!("{what}; DEL after the sandbox was deleted");
    let input = DelInput { netns: false, prev_result: None };
    failures.expect_ok(&what, host.del(CONTAINER, input, Fault::Never).result);
    failures.expect_same_state(&what, &before.removable_state(), &host.removable_state());
}

/// Runs ADD with a fault at each call, then checks the clean-up and another ADD.
fn add_with_fault_at_every_call<S: TestSetup>(fault: impl Fn(usize) -> Fault) {
    let mut failures = Failures::default();
    for AttachedHost { name, before, after, result } in attached_hosts::<S>() {
        let calls = before.clone().add(CONTAINER, Fault::Never).faults.calls();
        for (call, what) in (1..).zip(&calls) {
            let fault = fault(call);
            let what = format!("{name}: ADD, {fault:?}: {what}");
            let mut host = before.clone();
            let killed = host.add(CONTAINER, fault).result;
            assert!(
                killed.is_err() || !matches!(fault, Fault::KilledAfter { .. }),
                "{what}: the process was not killed"
            );
            // After a failed ADD, only a chained plugin can get a prevResult: the result of the plugins before it.
            let prev_results = if S::Plugin::IS_DRIVER { vec![None] } else { vec![None, Some(&result)] };
            expect_clean_up(&mut failures, &what, &host, &before, &prev_results);
            failures.expect_ok(&what, host.del(CONTAINER, DelInput::WITHOUT_PREV_RESULT, Fault::Never).result);
            let what = format!("{what}; DEL, next ADD");
            if let Some(result) = failures.expect_ok(&what, host.add(CONTAINER, Fault::Never).result) {
                failures.expect_same_state(&what, &after.state(), &host.state());
                failures.expect_ok(&format!("{what}, CHECK"), host.check(CONTAINER, &result));
            }
        }
    }
    failures.assert_none();
}

/// If ADD is killed after a call, the next DEL or GC removes everything.
///
/// # Panics
/// If something is left after a call.
pub fn nothing_is_left_after_a_killed_add<S: TestSetup>() {
    add_with_fault_at_every_call::<S>(|call| Fault::KilledAfter { call });
}

/// If a call of ADD succeeds in the kernel but returns an error, the next DEL or GC removes everything.
///
/// # Panics
/// If something is left after a call.
pub fn nothing_is_left_after_a_lost_answer_to_add<S: TestSetup>() {
    add_with_fault_at_every_call::<S>(|call| Fault::AnswerLost { call, errno: ERRNO });
}

/// If DEL is killed after a call, the next DEL or GC removes the rest.
///
/// # Panics
/// If something is left after a call.
pub fn nothing_is_left_after_a_killed_del<S: TestSetup>() {
    let mut failures = Failures::default();
    for attached in attached_hosts::<S>() {
        let AttachedHost { name, before, after, result } = &attached;
        for input in attached.del_inputs() {
            let calls = after.clone().del(CONTAINER, input, Fault::Never).faults.calls();
            for (call, what) in (1..).zip(&calls) {
                let what = format!("{name}: DEL {}, killed after call {call}: {what}", input.describe());
                let mut host = after.clone();
                let killed = host.del(CONTAINER, input, Fault::KilledAfter { call }).result;
                if S::DEL_IGNORES_ERRORS {
                    failures.expect_ok(&what, killed);
                }
                expect_clean_up(&mut failures, &what, &host, before, &[None, Some(result)]);
            }
        }
    }
    failures.assert_none();
}
