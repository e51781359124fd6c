//! Comparison with the reference plugins: the same calls on two hosts must give the same results and the same state.
//! The accepted differences are in `differences.rs`.

mod cases;
mod differences;
mod generated;
mod keys;
mod macvlan;
mod newest;
mod own_keys;
mod portmap;
mod ptp;
mod sbr;
mod second_network;
mod static_ipam;
mod vm;

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::thread;

use cases::Case;
use cnm_tests::{Host, NormalizedState, Plugins, RandomNames, Sandbox};
use differences::{DIFFERENCES, Difference, OLDER_DIFFERENCES};

/// Runs the cases with cnm's plugins and with `reference`. All differences must be in `accepted` or `required`, and
/// each of `required` must occur.
#[track_caller]
fn compare(reference: &Plugins, cases: &[Case], accepted: &[&[Difference]], required: &[&[Difference]]) {
    let [accepted, required] = [accepted, required].map(|lists| lists.iter().copied().flatten().collect::<Vec<_>>());
    let ours = Plugins::under_test();
    let differences = Mutex::new(Vec::new());
    let next = Mutex::new(cases.iter());
    thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                loop {
                    let Some(case) = next.lock().expect("no case panics").next() else { break };
                    let found = run(case, &ours).differences(&run(case, reference));
                    let named = found.into_iter().map(|(key, values)| (format!("{}, {key}", case.name), values));
                    differences.lock().expect("no case panics").extend(named);
                }
            });
        }
    });
    let differences = differences.into_inner().expect("no case panics");
    let mut used = BTreeSet::new();
    let mut unknown = Vec::new();
    for (key, values) in &differences {
        match required.iter().position(|difference| difference.matches(key)) {
            Some(n) => {
                used.insert(n);
            }
            None if accepted.iter().any(|difference| difference.matches(key)) => {}
            None => unknown.push(format!("{key}: {values}")),
        }
    }
    unknown.sort();
    assert!(unknown.is_empty(), "ours / the reference plugin's:\n{}", unknown.join("\n"));
    // The reference plugins have no differences to themselves.
    if !ours.is_reference() {
        let unused = required.iter().enumerate().filter(|(n, _)| !used.contains(n));
        let unused: Vec<String> =
            unused.map(|(_, difference)| format!("{} ({})", difference.key, difference.reason)).collect();
        assert!(unused.is_empty(), "these differences no longer occur, delete them:\n{}", unused.join("\n"));
    }
}

/// Runs a case on a new host: ADD and, if the case says so, CHECK for each sandbox, then DEL twice.
fn run(case: &Case, plugins: &Plugins) -> NormalizedState {
    let host = Host::with_plugins(plugins.clone());
    for (path, content) in &case.files {
        host.write_file(path, content);
    }
    for line in &case.prepare {
        host.run(line);
    }
    let sandboxes = host.sandboxes(case.endpoints);
    for (sandbox, line) in
        sandboxes.iter().flat_map(|sandbox| case.prepare_sandbox.iter().map(move |line| (sandbox, line)))
    {
        sandbox.run(line);
    }
    let (mut state, mut names) = (NormalizedState::default(), RandomNames::default());
    let call = |verb: &str, conf: &cnm_tests::Conf, sandbox: &Sandbox| {
        host.call(verb, conf, sandbox).args(&case.args).ifname(&case.ifname).run()
    };
    let outcomes: Vec<_> = sandboxes.iter().map(|sandbox| call("ADD", &case.conf, sandbox)).collect();
    names.collect(&host, &sandboxes);
    for (sandbox, outcome) in sandboxes.iter().zip(&outcomes) {
        state.add_outcome(&format!("ADD of {}", sandbox.name()), outcome, &names);
    }
    if outcomes.iter().all(|outcome| outcome.status.success()) {
        state.add_state("added", &host, &names);
        sandboxes.iter().for_each(|sandbox| state.add_order_of_default_routes("added", sandbox));
    }
    for (sandbox, outcome) in sandboxes.iter().zip(&outcomes) {
        let result = serde_json::from_str(&outcome.stdout).ok().filter(|_| outcome.status.success());
        let conf = result.map_or_else(|| case.conf.clone(), |result| case.conf.clone().prev_result(&result));
        if case.check && outcome.status.success() {
            state.add_outcome(&format!("CHECK of {}", sandbox.name()), &call("CHECK", &conf, sandbox), &names);
        }
        for time in ["first", "second"] {
            state.add_outcome(&format!("{time} DEL of {}", sandbox.name()), &call("DEL", &conf, sandbox), &names);
        }
    }
    state.add_state("deleted", &host, &names);
    state
}

/// Hundreds of cases, each on two hosts.
mod slow {
    use super::*;

    #[test]
    fn results_and_state_match_the_reference_plugins() {
        compare(&Plugins::reference(), &cases::all(), &[], &[DIFFERENCES, OLDER_DIFFERENCES]);
    }

    #[test]
    fn every_twentieth_case_matches_the_reference_plugins() {
        let cases = Vec::from_iter(cases::all().into_iter().step_by(20));
        compare(&Plugins::reference(), &cases, &[DIFFERENCES, OLDER_DIFFERENCES], &[]);
    }
}
