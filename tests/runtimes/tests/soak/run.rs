//! One run: takes each step in the model and in both worlds, and judges the probes after it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use cnm_tests::{Plugins, try_eventually};

use crate::expectations;
use crate::judge::Judge;
use crate::model::Model;
use crate::probe::{Probe, Question, list_lasting};
use crate::step::Step;
use crate::world::{Observer, World, in_parallel};

/// The timeout of a probe's first attempt, which most refused ones use up.
const BRIEF: Duration = Duration::from_millis(400);
/// The timeout of later attempts. Gossip and the watcher take a moment to reach the expected state.
const PATIENT: Duration = Duration::from_secs(2);
/// The number of steps between two reports on the daemons.
const REPORT_INTERVAL: usize = 100;

/// What is checked after a step.
#[derive(Clone, Copy)]
pub(crate) enum Checks<'a> {
    All,
    /// Only the probes whose label has this text are judged.
    Matching(&'a str),
}

pub(crate) struct Run {
    model: Model,
    probes: Vec<Probe>,
    /// The world that the steps upgrade, followed by the one that keeps the release.
    worlds: Vec<World>,
    judge: Judge,
    /// The labels of the probes that were wrong after the last step, which are reported only once.
    wrong_labels: BTreeSet<String>,
    /// Whether the upgraded world has left the model, so that no further step can be judged.
    has_stopped: bool,
    started: Instant,
    probe_count: usize,
    report: Report,
}

#[derive(Default)]
pub(crate) struct Report {
    /// The steps up to the last violation.
    pub(crate) steps: Vec<Step>,
    pub(crate) violations: Vec<String>,
    /// The number of steps at the last violation.
    last_violation: usize,
}

impl Run {
    pub(crate) fn start() -> Self {
        let old = Plugins::last_release();
        Self {
            model: Model::new(),
            probes: Vec::new(),
            worlds: in_parallel([Plugins::under_test(), old.clone()], |new| World::start(&old, &new)),
            judge: Judge::new(),
            wrong_labels: BTreeSet::new(),
            has_stopped: false,
            started: Instant::now(),
            probe_count: 0,
            report: Report::default(),
        }
    }

    pub(crate) const fn has_stopped(&self) -> bool {
        self.has_stopped
    }

    pub(crate) fn violations(&self) -> &[String] {
        &self.report.violations
    }

    /// Takes a step, unless it does not fit the model.
    pub(crate) fn take(&mut self, step: &Step, checks: Checks<'_>) {
        let before = self.model.clone();
        if !self.model.apply(step) {
            return println!("# does not fit: {step}");
        }
        self.report.steps.push(step.clone());
        println!("{step:70} # {}, {} s", self.report.steps.len(), self.started.elapsed().as_secs());

        let probes = expectations::list(&self.model);
        let lasting = list_lasting(&self.probes, &probes);
        self.probes = probes;
        let keys = BTreeSet::from_iter(lasting.iter().filter_map(|probe| match &probe.question {
            Question::Continue(key) => Some(key.as_str()),
            _ => None,
        }));
        let results = in_parallel(&mut self.worlds, |world| {
            // A socket would keep an ended container's network namespace alive.
            world.close_connections_except(&keys);
            world.take(step, &before, &self.model)
        });

        if let Some(Err(error)) = results.get(1) {
            self.add_violation(format!(
                "UNKNOWN: the release fails, so only the model judges the later steps: {error}"
            ));
            self.worlds.truncate(1);
        }
        if let Err(error) = &results[0] {
            self.has_stopped = true;
            return self.add_violation(format!("FAILED {error}"));
        }

        let mut wrong_labels = self.check(&self.probes.clone(), checks);
        // Data that is sent before the watcher has restored NAT would get a reset.
        wrong_labels.extend(self.check(&lasting, checks));
        self.wrong_labels = wrong_labels;
        if self.report.steps.len().is_multiple_of(REPORT_INTERVAL) {
            self.worlds[0].report_daemons();
        }
    }

    fn add_violation(&mut self, violation: String) {
        println!("# {}", violation.replace('\n', "\n#   "));
        self.report.last_violation = self.report.steps.len();
        self.report.violations.push(format!("step {}: {violation}", self.report.steps.len()));
    }

    /// Repeats the wrong probes until they are right, or the time for that is over. Returns the wrong labels.
    fn check(&mut self, probes: &[Probe], checks: Checks<'_>) -> BTreeSet<String> {
        self.probe_count += probes.len();
        let observers = in_parallel(&self.worlds, World::observe);
        let mut pending = Vec::from_iter(probes);
        let mut timeout = BRIEF;
        let mut wrong_labels = BTreeSet::new();
        let mut new_violations = BTreeMap::new();
        let settled = try_eventually(|| {
            new_violations = self.judge_all(&observers, &pending, timeout);
            if let Checks::Matching(text) = checks {
                new_violations.retain(|label, _| label.contains(text));
            }
            wrong_labels.extend(new_violations.keys().filter(|label| self.wrong_labels.contains(*label)).cloned());
            new_violations.retain(|label, _| !wrong_labels.contains(label));
            pending.retain(|probe| new_violations.contains_key(&probe.label));
            timeout = PATIENT;
            if pending.is_empty() { Ok(()) } else { Err(String::new()) }
        });
        drop(observers);

        if settled.is_err() {
            for (label, violation) in new_violations {
                wrong_labels.insert(label);
                self.add_violation(violation);
            }
            self.worlds[0].save_state(self.report.steps.len());
        }
        wrong_labels
    }

    /// Asks each world, and returns the violations by their labels.
    fn judge_all(&self, observers: &[Observer<'_>], probes: &[&Probe], timeout: Duration) -> BTreeMap<String, String> {
        let outcomes = in_parallel(observers, |observer| in_parallel(probes, |probe| observer.ask(probe, timeout)));
        let mut violations = BTreeMap::new();
        for (index, probe) in probes.iter().enumerate() {
            let of_release = outcomes.get(1).and_then(|outcomes| outcomes[index].as_ref());
            if let Some(outcome) = &outcomes[0][index]
                && let Some(violation) = self.judge.find_violation(probe, outcome, of_release)
            {
                violations.insert(probe.label.clone(), violation);
            }
        }
        violations
    }

    /// Removes the containers, the networks and cnm, and prints what each removal leaves.
    pub(crate) fn finish(mut self) -> Report {
        println!("# {} steps, {} probes", self.report.steps.len(), self.probe_count);
        self.worlds.truncate(1);
        if !self.has_stopped
            && let Err(error) = self.worlds[0].remove_everything(&self.model)
        {
            self.add_violation(format!("FAILED {error}"));
        }
        self.report.steps.truncate(self.report.last_violation);
        self.report
    }
}
