//! Compares the verdicts of `cnm trace` and `cnm status` with a real connection, whatever has broken it.

use crate::Finished;

/// Checks that cnm does not call a broken connection sound. If the output of the `trace` ends with a plain `REACHED`,
/// `status` must fail. Its warnings do not count, because a host may have some for unrelated reasons.
///
/// The caller has seen the connection fail. `works` tries it again, because it may have recovered since.
///
/// # Errors
/// With both outputs, if neither shows the fault.
pub fn check_fault_is_shown(
    trace: &Finished,
    status: impl FnOnce() -> Finished,
    works: impl FnOnce() -> bool,
) -> Result<(), String> {
    let trace = trace.text();
    if trace.lines().last() != Some("REACHED") {
        return Ok(());
    }
    let status = status();
    if !status.status.success() || works() {
        return Ok(());
    }
    Err(format!("the real connection fails, but cnm says:\n{trace}\n{}", status.text()))
}
