//! What the reference plugins do not do, or cannot CHECK.

mod alternative_names;
mod link_kinds;
mod on_link_routes;

use cnm_tests::{Conf, Host, Sandbox, eventually};
use serde_json::Value;

/// Asserts that CHECK passes, and that a repair changes nothing.
#[track_caller]
fn assert_intact(host: &Host, conf: &Conf, sandbox: &Sandbox, result: &Value) {
    let conf = conf.clone().prev_result(result);
    // A chained plugin's repair always writes a file there, for DEL.
    let snapshot = || host.snapshot().without(&["file /run/cnm-repaired"]);
    let before = snapshot();
    for command in ["CHECK", "REPAIR"] {
        host.call(command, &conf, sandbox).run().succeeds_silently();
    }
    eventually("nothing has changed", || before.compare(&snapshot()));
}
