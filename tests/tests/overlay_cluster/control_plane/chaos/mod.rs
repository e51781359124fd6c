//! Random work and faults on a cluster that users have set up. When the faults end, `cnm status` names exactly the
//! networks that hosts define differently. When those are corrected, everything works, and nothing is left at the end.
//!
//! A seed repeats the steps, but not their timing. `CNM_SEED=N` runs the seeds N, N + 1 and N + 2.

mod checks;
mod steps;
mod verdicts;
mod world;

use cnm_tests::Random;

use world::World;

const STEPS: usize = 40;

/// Runs a sequence, and calls `after_step` after each of its steps.
fn run(offset: u64, after_step: fn(&World)) {
    let first = std::env::var("CNM_SEED").map_or(1, |text| text.parse().expect("CNM_SEED is a number"));
    let seed: u64 = first + offset;
    eprintln!("seed {seed}");
    // Without the factor, the first numbers of xorshift are similar for all small seeds.
    let mut random = Random(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1);

    let mut world = World::new(3 + random.below(2));
    steps::begin(&mut world, &mut random);
    for _ in 0..STEPS {
        steps::perform_any(&mut world, &mut random);
        after_step(&world);
    }
    steps::end_faults(&mut world);

    checks::settle("definitions", || {
        steps::remove_unnoticed_leavers(&world);
        checks::definitions(&world)
    });
    steps::correct_definitions(&mut world);
    steps::correct_requested_addresses(&mut world);
    steps::start_last_containers(&mut world);
    checks::settle("tables and traffic", || [checks::tables(&world), checks::traffic(&world)].concat());
    checks::settle("cnm status", || checks::statuses(&world));

    // With a closed VXLAN port, everything else looks as before.
    world.lan.run("nft add table bridge closed ; add chain bridge closed c { type filter hook forward priority 0 ; }");
    world.lan.run("nft add rule bridge closed c udp dport 4789 drop");
    assert_eq!(checks::statuses_in_isolation(&world), [""; 0]);
    after_step(&world);
    world.lan.run("nft delete table bridge closed");

    steps::remove_everything(&mut world);
    checks::settle("the end", || checks::leftovers(&world));
}

mod slow {
    #[test]
    fn the_cluster_recovers_from_the_first_sequence() {
        super::run(0, |_| {});
    }

    #[test]
    fn the_cluster_recovers_from_the_second_sequence() {
        super::run(1, |_| {});
    }

    #[test]
    fn the_cluster_recovers_from_the_third_sequence() {
        super::run(2, |_| {});
    }

    /// The comparison lets the cluster settle between the steps, so the other sequences go without it.
    #[test]
    fn no_step_breaks_a_connection_that_trace_and_status_call_sound() {
        super::run(0, super::verdicts::compare);
    }
}
