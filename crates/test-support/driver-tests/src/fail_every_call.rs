//! Tests ADD and DEL with an injected failure at each of their kernel and IPAM calls.

use fake_kernel::Fault;

use crate::failures::Failures;
use crate::request::CONTAINER;
use crate::setup::TestSetup;
use crate::test_host::{AttachedHost, ERRNO, attached_hosts};

/// Tests that ADD rolls back when any of its kernel or IPAM calls fails, and that the next ADD succeeds.
///
/// # Panics
/// If a failed ADD leaves stale state, or the next ADD fails.
pub fn add_leaves_nothing_if_a_call_fails<S: TestSetup>() {
    let mut failures = Failures::default();
    for AttachedHost { name, before, after, .. } in attached_hosts::<S>() {
        let calls = before.clone().add(CONTAINER, Fault::Never).faults.calls();
        for (call, what) in (1..).zip(&calls) {
            let what = format!("{name}: ADD, call {call}: {what}");
            let mut host = before.clone();
            let outcome = host.add(CONTAINER, Fault::Refused { call, errno: ERRNO });
            assert!(outcome.faults.failed().is_some(), "{what}: ADD did not make this call");
            if outcome.result.is_ok() {
                // ADD may ignore the error only if it has done everything in another way.
                failures.expect_same_state(&what, &after.state(), &host.state());
                continue;
            }
            failures.expect_same_state(&what, &before.removable_state(), &host.removable_state());
            let what = format!("{what}; next ADD");
            if let Some(result) = failures.expect_ok(&what, host.add(CONTAINER, Fault::Never).result) {
                failures.expect_same_state(&what, &after.state(), &host.state());
                failures.expect_ok(&format!("{what}, CHECK"), host.check(CONTAINER, &result));
            }
        }
    }
    failures.assert_none();
}

/// If a call of DEL fails, DEL returns an error or has removed everything. The next DEL removes the rest.
///
/// # Panics
/// If a DEL reports success but leaves stale state, or the next DEL fails.
pub fn del_can_be_repeated_if_a_call_fails<S: TestSetup>() {
    let mut failures = Failures::default();
    for attached in attached_hosts::<S>() {
        let AttachedHost { name, before, after, .. } = &attached;
        for input in attached.del_inputs() {
            let calls = after.clone().del(CONTAINER, input, Fault::Never).faults.calls();
            let faults = |call| [Fault::Refused { call, errno: ERRNO }, Fault::AnswerLost { call, errno: ERRNO }];
            for (fault, what) in (1..).zip(&calls).flat_map(|(call, what)| faults(call).map(|fault| (fault, what))) {
                let what = format!("{name}: DEL {}, {fault:?}: {what}", input.describe());
                let mut host = after.clone();
                let result = host.del(CONTAINER, input, fault).result;
                if S::DEL_IGNORES_ERRORS {
                    failures.expect_ok(&what, result);
                } else if result.is_ok() {
                    let what = format!("{what}, DEL returned success");
                    failures.expect_same_state(&what, &before.removable_state(), &host.removable_state());
                }
                let what = format!("{what}; next DEL");
                failures.expect_ok(&what, host.del(CONTAINER, input, Fault::Never).result);
                failures.expect_same_state(&what, &before.removable_state(), &host.removable_state());
            }
        }
    }
    failures.assert_none();
}
