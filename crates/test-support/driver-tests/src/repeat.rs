//! Repeats ADD and DEL. Runtimes repeat DEL. A chained plugin must also allow a second ADD, because its interface
//! exists already.

use fake_kernel::Fault;

use crate::failures::Failures;
use crate::request::CONTAINER;
use crate::setup::TestSetup;
use crate::test_host::{AttachedHost, DelInput, ERRNO, TestHost, attached_hosts, test_hosts};

/// DEL succeeds and changes nothing if the container was never attached, or is already detached.
///
/// # Panics
/// If DEL fails or changes something.
pub fn del_can_be_repeated<S: TestSetup>() {
    let mut failures = Failures::default();
    for attached in attached_hosts::<S>() {
        let AttachedHost { name, before, after, .. } = &attached;
        for input in attached.del_inputs() {
            let what = format!("{name}: DEL {}", input.describe());
            let mut host = before.clone();
            let without_add = format!("{what}, without ADD");
            failures.expect_ok(&without_add, host.del(CONTAINER, input, Fault::Never).result);
            failures.expect_same_state(&without_add, &before.state(), &host.state());

            let mut host = after.clone();
            failures.expect_ok(&what, host.del(CONTAINER, input, Fault::Never).result);
            failures.expect_same_state(&what, &before.removable_state(), &host.removable_state());
            let after_first = host.state();
            let second = format!("{what}, second time");
            failures.expect_ok(&second, host.del(CONTAINER, input, Fault::Never).result);
            failures.expect_same_state(&second, &after_first, &host.state());
        }
    }
    failures.assert_none();
}

/// Checks on a copy of the host that DEL restores the state `before` ADD.
fn expect_del_removes_all<S: TestSetup>(failures: &mut Failures, what: &str, host: &TestHost<S>, before: &TestHost<S>) {
    let mut host = host.clone();
    let what = format!("{what}; DEL");
    failures.expect_ok(&what, host.del(CONTAINER, DelInput::WITHOUT_PREV_RESULT, Fault::Never).result);
    failures.expect_same_state(&what, &before.removable_state(), &host.removable_state());
}

/// A second ADD changes nothing. If the first one was killed, the second one does the rest. DEL removes everything,
/// also if a call of the second ADD failed.
///
/// # Panics
/// If the state is wrong after the second ADD or DEL.
pub fn add_can_be_repeated<S: TestSetup>() {
    let mut failures = Failures::default();
    for AttachedHost { name, before, after, .. } in attached_hosts::<S>() {
        let calls = before.clone().add(CONTAINER, Fault::Never).faults.calls();
        let killed = (1..).zip(&calls).map(|(call, what)| {
            let mut host = before.clone();
            let _ = host.add(CONTAINER, Fault::KilledAfter { call });
            (format!("{name}: ADD killed after call {call}: {what}; ADD"), host)
        });
        for (what, mut host) in killed.chain([(format!("{name}: ADD, ADD"), after.clone())]) {
            if let Some(result) = failures.expect_ok(&what, host.add(CONTAINER, Fault::Never).result) {
                failures.expect_same_state(&what, &after.state(), &host.state());
                failures.expect_ok(&format!("{what}, CHECK"), host.check(CONTAINER, &result));
            }
            expect_del_removes_all(&mut failures, &what, &host, &before);
        }
        let calls = after.clone().add(CONTAINER, Fault::Never).faults.calls();
        for (call, what) in (1..).zip(&calls) {
            let mut host = after.clone();
            let _ = host.add(CONTAINER, Fault::Refused { call, errno: ERRNO });
            let what = format!("{name}: ADD, ADD with an error at call {call}: {what}");
            expect_del_removes_all(&mut failures, &what, &host, &before);
        }
    }
    failures.assert_none();
}

/// A second ADD with another configuration succeeds, and so does CHECK with this configuration. DEL removes everything.
///
/// # Panics
/// If a command fails, or something is left after DEL.
pub fn add_can_be_repeated_with_another_configuration<S: TestSetup>() {
    let mut failures = Failures::default();
    for (name, before) in test_hosts::<S>() {
        let first = before.case();
        for second in S::CASES.iter().filter(|second| second.foreign_veth == first.foreign_veth) {
            let what = format!("{name}, then {}", second.name);
            let mut host = before.clone();
            failures.expect_ok(&what, host.add(CONTAINER, Fault::Never).result);
            let mut host = host.with_case(second);
            if let Some(result) = failures.expect_ok(&what, host.add(CONTAINER, Fault::Never).result) {
                failures.expect_ok(&format!("{what}, CHECK"), host.check(CONTAINER, &result));
            }
            expect_del_removes_all(&mut failures, &what, &host, &before.clone().with_case(second));
        }
    }
    failures.assert_none();
}
