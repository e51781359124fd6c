//! Tests that REPAIR undoes the changes of other programs.

use fake_kernel::Fault;

use crate::check::Tamper;
use crate::failures::Failures;
use crate::request::CONTAINER;
use crate::setup::TestSetup;
use crate::test_host::{DelInput, ERRNO, TestHost, attached_hosts};

/// REPAIR changes nothing after ADD. After each change by another program it restores the state, also if the first
/// REPAIR was killed or has failed. Afterwards DEL removes everything.
///
/// `permanent` names the changes that cannot be undone, for example because a link was deleted. REPAIR must fail for
/// them.
///
/// # Panics
/// If the state is wrong after REPAIR or DEL, or REPAIR succeeds although it cannot undo a change.
pub fn repair_restores_every_tamper<S: TestSetup>(tampers: &[Tamper<S>], permanent: &[&str]) {
    let mut failures = Failures::default();
    let exists = |name: &&str| tampers.iter().any(|tamper| tamper.name == *name);
    assert!(permanent.iter().all(exists), "a change of {permanent:?} does not exist");
    for attached in attached_hosts::<S>() {
        let case = &attached.name;
        let result = &attached.result;
        let mut host = attached.after.clone();
        let what = format!("{case}: REPAIR after ADD");
        failures.expect_ok(&what, host.repair(CONTAINER, Fault::Never).result);
        failures.expect_same_state(&what, &attached.after.state(), &host.state());
        for tamper in tampers {
            let mut tampered = attached.after.clone();
            if !(tamper.apply)(&mut tampered, result) {
                continue;
            }
            let what = format!("{case}: REPAIR after {:?}", tamper.name);
            let outcome = tampered.clone().repair(CONTAINER, Fault::Never);
            if permanent.contains(&tamper.name) {
                if outcome.result.is_ok() {
                    failures.push(format!("{what} succeeds"));
                }
                continue;
            }
            if failures.expect_ok(&what, outcome.result).is_none() {
                continue;
            }
            // Inject faults only on the host without a second container: REPAIR makes the same calls on both hosts.
            let calls = if attached.after.neighbours().is_empty() { outcome.faults.calls().len() } else { 0 };
            let calls = 1..=calls;
            let faults = calls.flat_map(|call| [Fault::KilledAfter { call }, Fault::Refused { call, errno: ERRNO }]);
            for fault in faults.chain([Fault::Never]) {
                let what = format!("{what}, first with {fault:?}");
                let mut host = tampered.clone();
                let _ = host.repair(CONTAINER, fault);
                for container in host.neighbours().iter().chain([&CONTAINER]) {
                    failures.expect_ok(&what, host.repair(container, Fault::Never).result);
                }
                failures.expect_ok(&format!("{what}: CHECK"), host.check(CONTAINER, result));
                if fault == Fault::Never {
                    // Do not compare the bridge: the tamper may have replaced it.
                    failures.expect_same_state(&what, &attached.after.removable_state(), &state_of(&host));
                }
                let input = DelInput { netns: true, prev_result: Some(result) };
                failures.expect_ok(&format!("{what}: DEL"), host.del(CONTAINER, input, Fault::Never).result);
                failures.expect_same_state(
                    &format!("{what}: DEL"),
                    &attached.before.removable_state(),
                    &state_of(&host),
                );
            }
        }
    }
    failures.assert_none();
}

/// Returns the state that DEL removes, without the note in aliases that another program has replaced the bridge.
fn state_of<S: TestSetup>(host: &TestHost<S>) -> Vec<String> {
    host.removable_state().iter().map(|line| line.replace("foreign:cni0 ", "")).collect()
}
