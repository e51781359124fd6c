//! Tests which attachments GC removes, also after an error or a kill.

use cni_protocol::AddResult;
use fake_kernel::Fault;

use crate::case::Case;
use crate::failures::Failures;
use crate::setup::TestSetup;
use crate::test_host::{ERRNO, TestHost};

const CONTAINERS: [&str; 3] = ["one", "two", "three"];

/// Returns a host with the sandboxes of all [`CONTAINERS`], of which some are `attached`. Also returns the results of
/// ADD.
fn host_with<S: TestSetup>(case: &'static Case, attached: &[&str]) -> (TestHost<S>, Vec<AddResult>) {
    let mut host = TestHost::<S>::new(case);
    for container in CONTAINERS {
        host.add_sandbox(container);
    }
    let results = attached.iter().map(|container| host.add(container, Fault::Never).result.unwrap()).collect();
    (host, results)
}

/// GC removes invalid attachments and keeps the valid ones. A second GC changes nothing.
///
/// # Panics
/// If GC fails, or the state differs from a host with only the valid attachments.
pub fn gc_removes_only_invalid_attachments<S: TestSetup>() {
    let mut failures = Failures::default();
    for case in S::CASES {
        let (all_attached, results) = host_with::<S>(case, &CONTAINERS);
        for valid in [&CONTAINERS[..], &CONTAINERS[..2], &CONTAINERS[..1], &[]] {
            let what = format!("{}: GC with valid attachments {valid:?}", case.name);
            let (mut expected, _) = host_with::<S>(case, valid);
            let mut host = all_attached.clone();
            expected.prepare_gc(valid);
            host.prepare_gc(valid);
            failures.expect_ok(&what, host.gc(valid, Fault::Never).result);
            failures.expect_same_state(&what, &expected.removable_state(), &host.removable_state());
            for (container, result) in valid.iter().zip(&results) {
                failures.expect_ok(&format!("{what}: CHECK of {container}"), host.check(container, result));
            }
            let after_first = host.state();
            let what = format!("{what}, second time");
            failures.expect_ok(&what, host.gc(valid, Fault::Never).result);
            failures.expect_same_state(&what, &after_first, &host.state());
        }
    }
    failures.assert_none();
}

/// If a call of GC fails or is the last one before a kill, the next GC removes the rest.
///
/// # Panics
/// If GC returns success too early, or something is left after the next GC.
pub fn gc_can_be_repeated_after_an_error_or_a_kill<S: TestSetup>() {
    let mut failures = Failures::default();
    for case in S::CASES {
        let (all_attached, _) = host_with::<S>(case, &CONTAINERS);
        for valid in [&CONTAINERS[..1], &[]] {
            let mut before = all_attached.clone();
            before.prepare_gc(valid);
            let mut expected = before.clone();
            let calls = expected.gc(valid, Fault::Never).faults.calls();
            for (call, what) in (1..).zip(&calls) {
                for fault in [
                    Fault::Refused { call, errno: ERRNO },
                    Fault::AnswerLost { call, errno: ERRNO },
                    Fault::KilledBefore { call },
                    Fault::KilledAfter { call },
                ] {
                    let what = format!("{}: GC with valid attachments {valid:?}, {fault:?}: {what}", case.name);
                    let mut host = before.clone();
                    if host.gc(valid, fault).result.is_ok() {
                        let what = format!("{what}, GC returned success");
                        failures.expect_same_state(&what, &expected.state(), &host.state());
                    }
                    let what = format!("{what}; next GC");
                    failures.expect_ok(&what, host.gc(valid, Fault::Never).result);
                    failures.expect_same_state(&what, &expected.state(), &host.state());
                }
            }
        }
    }
    failures.assert_none();
}
