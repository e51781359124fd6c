//! Searches for fewer steps that still lead to a violation.

use crate::expectations;
use crate::model::Model;
use crate::probe::list_lasting;
use crate::run::{Checks, Run};
use crate::step::Step;

/// Removes ever shorter runs of steps, as long as a probe whose label has `text` is still wrong.
pub(crate) fn find_fewest_steps(steps: Vec<Step>, text: &str) -> Vec<Step> {
    let steps = replay(steps, text).unwrap_or_else(|| panic!("no wrong probe has `{text}` in its label"));
    let actions = Step::parse_lines(&Step::print_lines(&steps).replace(" & ", "\n")).expect("each action is a step");
    let steps = if actions.len() > steps.len() { replay(actions, text).unwrap_or(steps) } else { steps };
    remove_runs(steps, |candidate| replay(candidate, text))
}

/// `replay` returns the steps up to the violation, or `None` if there is none.
fn remove_runs<T: Clone>(mut steps: Vec<T>, replay: impl Fn(Vec<T>) -> Option<Vec<T>>) -> Vec<T> {
    let mut length = steps.len() / 2;
    while length > 0 {
        let mut start = 0;
        while start < steps.len() {
            let mut candidate = steps.clone();
            candidate.drain(start..steps.len().min(start + length));
            match replay(candidate) {
                Some(shorter) => steps = shorter,
                None => start += length,
            }
        }
        length /= 2;
    }
    steps
}

fn replay(candidate: Vec<Step>, text: &str) -> Option<Vec<Step>> {
    // Many candidates never get such a probe, which the model shows without a host.
    let mut model = Model::new();
    let mut steps = Vec::new();
    let mut useful_length = 0;
    for step in candidate {
        let earlier_probes = expectations::list(&model);
        if !model.apply(&step) {
            continue;
        }
        steps.push(step);
        let probes = expectations::list(&model);
        if list_lasting(&earlier_probes, &probes).iter().chain(&probes).any(|probe| probe.label.contains(text)) {
            useful_length = steps.len();
        }
    }
    if useful_length == 0 {
        return None;
    }

    println!("# trying {useful_length} steps");
    let mut run = Run::start();
    for (index, step) in steps[..useful_length].iter().enumerate() {
        run.take(step, Checks::Matching(text));
        if run.violations().iter().any(|violation| violation.contains(text)) {
            return Some(steps[..=index].to_vec());
        }
        if run.has_stopped() {
            break;
        }
    }
    None
}

#[test]
fn only_the_needed_steps_stay() {
    let fails = |steps: Vec<usize>| [3, 17, 18].iter().all(|needed| steps.contains(needed)).then_some(steps);
    assert_eq!(remove_runs(Vec::from_iter(0..40), fails), [3, 17, 18]);
}
