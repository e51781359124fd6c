//! A container in each pair of networks, with real traffic, from its start or upgrade to its disconnection.
//!
//! The expected results come from the rules in `docs/design/several-networks.md`. `CNM_SEED` selects another sample.

mod networks;
mod scenario;
mod traffic;

use cnm_tests::Random;

use self::networks::Kind;
use self::scenario::{Case, Publishers, Start};

fn list_cases(start: Start) -> Vec<Case> {
    let mut cases = Vec::new();
    for kinds in Kind::ALL.into_iter().flat_map(|first| Kind::ALL.map(|second| [first, second])) {
        for publishers in [Publishers::First, Publishers::Second, Publishers::Both] {
            cases.push(Case { kinds, publishers, start });
        }
    }
    cases.retain(Case::is_possible);
    cases
}

fn run_sample(start: Start, count: usize) {
    let mut random = Random(std::env::var("CNM_SEED").map_or(0x9a12_5eed, |seed| seed.parse().unwrap()));
    let mut cases = list_cases(start);
    for _ in 0..count {
        cases.swap_remove(random.below(cases.len())).run();
    }
}

#[test]
fn a_sample_follows_the_rules() {
    run_sample(Start::Current, 6);
}

mod released {
    mod main_path {
        #[test]
        fn a_sample_follows_the_rules_after_the_upgrade() {
            super::super::run_sample(super::super::Start::Upgraded, 8);
        }
    }
}

mod slow {
    use super::{Case, Start, list_cases};

    /// Defines a test for each part of the cases, so that they run in parallel.
    macro_rules! all_cases {
        ($($name:ident)*) => {
            const NAMES: &[&str] = &[$(stringify!($name)),*];
            $(
                #[test]
                fn $name() {
                    let part = NAMES.iter().position(|name| *name == stringify!($name)).unwrap();
                    let starts = [Start::Current, Start::Upgraded];
                    starts.into_iter().flat_map(list_cases).skip(part).step_by(NAMES.len()).for_each(Case::run);
                }
            )*
        };
    }

    all_cases!(
        part_00 part_01 part_02 part_03 part_04 part_05 part_06 part_07 part_08 part_09 part_10 part_11
        part_12 part_13 part_14 part_15 part_16 part_17 part_18 part_19 part_20 part_21 part_22 part_23
        part_24 part_25 part_26 part_27 part_28 part_29 part_30 part_31 part_32 part_33 part_34 part_35
        part_36 part_37 part_38 part_39 part_40 part_41 part_42 part_43 part_44 part_45 part_46 part_47
    );
}
