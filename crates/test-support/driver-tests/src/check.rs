//! Tests that CHECK reports the changes of other programs.

use cni_protocol::AddResult;
use fake_kernel::Fault;

use crate::failures::Failures;
use crate::request::CONTAINER;
use crate::setup::TestSetup;
use crate::test_host::{TestHost, test_hosts};

/// A change by another program, and the error that CHECK must return after it.
pub struct Tamper<S: TestSetup> {
    /// Describes the change, for messages.
    pub name: &'static str,
    /// Tampers with the attachment of [`CONTAINER`], given its result of ADD. Returns `false` if the test case lacks
    /// the object to change.
    pub apply: fn(&mut TestHost<S>, &AddResult) -> bool,
    /// A substring of the error that CHECK must return.
    pub error: &'static str,
}

/// Tests that CHECK succeeds after ADD, returns the expected error after each [`Tamper`], and changes nothing itself.
///
/// # Panics
/// If CHECK is wrong, or a change applies to none of the cases.
pub fn check_reports_every_tamper<S: TestSetup>(tampers: &[Tamper<S>]) {
    let mut failures = Failures::default();
    let mut applied = vec![false; tampers.len()];
    for (case, mut host) in test_hosts::<S>() {
        let Some(result) = failures.expect_ok(&case, host.add(CONTAINER, Fault::Never).result) else { continue };
        let before = host.state();
        let what = format!("{case}: CHECK after ADD");
        failures.expect_ok(&what, host.check(CONTAINER, &result));
        failures.expect_same_state(&what, &before, &host.state());
        for (tamper, applied) in tampers.iter().zip(&mut applied) {
            let mut host = host.clone();
            if !(tamper.apply)(&mut host, &result) {
                continue;
            }
            *applied = true;
            let before = host.state();
            let what = format!("{case}: CHECK after {:?}", tamper.name);
            match host.check(CONTAINER, &result) {
                Ok(()) => failures.push(format!("{what} succeeds")),
                Err(error) if error.to_string().contains(tamper.error) => {
                    failures.expect_same_state(&what, &before, &host.state());
                }
                Err(error) => failures.push(format!("{what} returns another error than {:?}: {error}", tamper.error)),
            }
        }
    }
    for (tamper, applied) in tampers.iter().zip(applied) {
        assert!(applied, "{:?} applies to none of the cases", tamper.name);
    }
    failures.assert_none();
}
