//! Random steps on two hosts with podman and systemd, and real traffic after each step.
//!
//! Two oracles judge the traffic. The *model* knows the manual, and nothing of cnm's code or state. A second pair of
//! hosts takes the same steps with the last release. `tests/README.md` says how to run, replay and shorten.
//!
//! | module | job |
//! |---|---|
//! | `network`, `step` | the networks and steps, and the text of a step |
//! | `model` | what the steps have created |
//! | `generator` | random steps that fit the model |
//! | `probe`, `expectations` | what must connect, resolve or be refused in a model |
//! | `world`, `server` | two real hosts, which take steps and answer probes |
//! | `judge` | compares the outcomes with both oracles |
//! | `run`, `shorten` | one run, and the search for fewer steps that still fail |

#![expect(clippy::print_stdout, reason = "the output is the report")]

mod expectations;
mod generator;
mod judge;
mod model;
mod network;
mod probe;
mod run;
mod server;
mod shorten;
mod step;
mod world;

use std::time::{Duration, Instant};
use std::{env, fs};

use self::generator::Generator;
use self::run::{Checks, Run};
use self::step::Step;

/// The seed and the length of the sample that CI runs.
const SAMPLE_SEED: u64 = 35;
const SAMPLE_LENGTH: usize = 150;

/// Reads a setting of `make soak`, which passes an empty string for one that is not set.
fn read_setting(name: &str) -> Option<String> {
    env::var(format!("CNM_SOAK_{name}")).ok().filter(|value| !value.is_empty())
}

fn read_number(name: &str) -> Option<u64> {
    read_setting(name).map(|text| text.parse().unwrap_or_else(|_| panic!("{name}={text} is not a number")))
}

fn read_steps(path: &str) -> Vec<Step> {
    let text = fs::read_to_string(path).unwrap_or_else(|error| panic!("read {path}: {error}"));
    Step::parse_lines(&text).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Returns the steps that the settings ask for, and their origin for the report.
fn choose_steps() -> (Box<dyn Iterator<Item = Step>>, String) {
    if let Some(path) = read_setting("STEPS") {
        return (Box::new(read_steps(&path).into_iter()), format!("STEPS={path}"));
    }
    let seed = read_number("SEED").unwrap_or(SAMPLE_SEED);
    let generator = Generator::new(seed);
    let steps: Box<dyn Iterator<Item = Step>> = match (read_number("LENGTH"), read_number("MINUTES")) {
        (Some(length), _) => Box::new(generator.take(length as usize)),
        (None, Some(minutes)) => {
            let end = Instant::now() + Duration::from_secs(minutes * 60);
            Box::new(generator.take_while(move |_| Instant::now() < end))
        }
        (None, None) => Box::new(generator.take(SAMPLE_LENGTH)),
    };
    (steps, format!("SEED={seed}"))
}

mod slow {
    mod main_path {
        use crate::*;

        #[test]
        fn random_steps_follow_the_model_and_the_last_release() {
            let (steps, origin) = choose_steps();
            println!("# {origin}");
            if let Some(text) = read_setting("SHORTEN") {
                let shortest = shorten::find_fewest_steps(steps.collect(), &text);
                println!("# These steps still show it:\n{}", Step::print_lines(&shortest));
                return;
            }

            let mut run = Run::start();
            for step in steps {
                run.take(&step, Checks::All);
                if run.has_stopped() {
                    break;
                }
            }
            let report = run.finish();
            assert!(
                report.violations.is_empty(),
                "{origin}:\n{}\n\nTo replay these steps, save them, and run: make soak STEPS=FILE\n{}",
                report.violations.join("\n"),
                Step::print_lines(&report.steps),
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::model::Model;
    use crate::network::NETWORKS;

    #[test]
    fn the_sample_has_every_step_every_network_and_every_kind_of_probe() {
        let mut model = Model::new();
        let mut missing = BTreeSet::from_iter(generator::list_verbs().chain(probe::KINDS));
        missing.extend(NETWORKS.iter().map(|network| network.name));
        for step in Generator::new(SAMPLE_SEED).take(SAMPLE_LENGTH) {
            let earlier_probes = expectations::list(&model);
            assert!(model.apply(&step), "{step} does not fit");
            for verb in step.to_string().split(" & ").filter_map(|action| action.split(' ').next()) {
                missing.remove(verb);
            }
            for network in model.running().flat_map(|container| container.networks()) {
                missing.remove(network.name);
            }
            let probes = expectations::list(&model);
            let lasting = probe::list_lasting(&earlier_probes, &probes);
            for probe in lasting.iter().chain(&probes).filter(|probe| !probe.has_host_with_release) {
                missing.retain(|kind| !probe.label.starts_with(&format!("{kind}:")));
            }
        }
        assert!(missing.is_empty(), "choose another SAMPLE_SEED, because this one lacks {missing:?}");
    }

    #[test]
    fn printed_steps_replay_to_the_same_model() {
        let steps = Vec::from_iter(Generator::new(7).take(500));
        let replayed = Step::parse_lines(&Step::print_lines(&steps).replace('\n', "   # comment\r\n")).unwrap();
        let [original, copy] = [steps, replayed].map(|steps| {
            let mut model = Model::new();
            assert!(steps.iter().all(|step| model.apply(step)));
            model
        });
        assert_eq!(original, copy);
    }
}
