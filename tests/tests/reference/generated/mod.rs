//! Generated inputs, which must keep two properties:
//!
//! 1. If the ADD of the reference plugins succeeds, so does cnm's, with an equivalent result.
//! 2. After any successful ADD, CHECK passes, a repair changes nothing, and DEL leaves nothing.

mod changes;
mod differences;
mod input;
mod site;

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::{env, thread};

use cnm_tests::{Host, NormalizedState, Plugins, Random};

use self::differences::GENERATED_DIFFERENCES;
use self::input::{Input, Ipam, Network};
use self::site::Site;
use crate::differences::{DIFFERENCES, Difference};

const fn network(plugin: &'static str, ipam: Ipam) -> Network {
    Network { plugin, ipam }
}

/// The networks that need no other program, and no kernel module.
const NETWORKS: [Network; 12] = [
    network("bridge", Ipam::Ipv4),
    network("bridge", Ipam::DualStack),
    network("bridge", Ipam::Static),
    network("macvlan", Ipam::Ipv4),
    network("macvlan", Ipam::DualStack),
    network("macvlan", Ipam::Static),
    network("ptp", Ipam::Ipv4),
    network("ptp", Ipam::DualStack),
    network("vxlan-overlay", Ipam::DualStack),
    network("loopback", Ipam::None),
    network("host", Ipam::None),
    network("none", Ipam::None),
];

/// The reference plugins, with their accepted differences.
struct Reference<'a> {
    plugins: Plugins,
    differences: &'a [Difference],
}

impl Reference<'_> {
    fn accepts(&self, fault: &str) -> bool {
        let (key, _values) = fault.split_once(" → ").unwrap_or((fault, ""));
        self.differences.iter().chain(DIFFERENCES).any(|difference| difference.matches(key))
    }
}

/// What an input has shown.
#[derive(Default)]
struct Trial {
    is_added: bool,
    faults: Vec<String>,
}

fn number_from_environment(name: &str, default: u64) -> u64 {
    env::var(name).map_or(default, |text| text.parse().expect("a number"))
}

fn seeded_random() -> Random {
    Random(number_from_environment("CNM_SEED", 112).max(1))
}

fn try_input(input: &Input, reference: Option<&Reference<'_>>) -> Trial {
    let site = Site::new(input, &Plugins::under_test());
    let before = site.snapshot();
    let result = site.add();
    let added = site.snapshot();

    let mut faults = Vec::new();
    if let Some(reference) = reference.filter(|_| input.is_comparable()) {
        let other_site = Site::new(input, &reference.plugins);
        match (&result, other_site.add()) {
            (_, Err(_)) => {}
            (Err(outcome), Ok(_)) => {
                faults.push(format!(
                    "only cnm's ADD fails: {}",
                    Vec::from_iter(outcome.stdout.split_whitespace()).join(" ")
                ));
            }
            (Ok(result), Ok(other_result)) => {
                let other_state = other_site.describe(&other_result, &other_site.snapshot());
                faults.extend(compare_states(input, &site.describe(result, &added), &other_state));
                faults.extend(compare_ports(input, &site, &other_site));
            }
        }
        faults.retain(|fault| !reference.accepts(&format!("{input}, {fault}")));
    }

    if let Ok(result) = &result {
        faults.extend(site.finish(result, &before, &added));
    }
    Trial { is_added: result.is_ok(), faults }
}

/// Leaves out the plugins' own files, and the firewall, whose default backend differs.
fn compare_states(input: &Input, state: &NormalizedState, other: &NormalizedState) -> Vec<String> {
    let mut differences = state.differences(other);
    differences.retain(|(key, _)| !key.contains(": file /") && !key.contains(" iptables"));
    if input.has_route_keys_beyond_its_version() {
        differences.retain(|(key, _)| !key.contains(" route") && !key.contains(".routes["));
    }
    differences.iter().map(|(key, values)| format!("{key} → {values}")).collect()
}

fn compare_ports(input: &Input, site: &Site<'_>, other_site: &Site<'_>) -> Vec<String> {
    if !input.has_plugin("portmap") || !matches!(input.network.plugin, "bridge" | "ptp") {
        return Vec::new();
    }
    let [open, other_open] = [site, other_site].map(Site::list_open_addresses);
    if open == other_open { Vec::new() } else { vec![format!("the port is open at → {open:?} / {other_open:?}")] }
}

/// Tries the `inputs`, or those whose description contains `CNM_INPUT`.
#[track_caller]
#[expect(clippy::print_stdout, reason = "a long run shows each fault at once")]
fn assert_properties(inputs: &[Input], reference: Option<&Reference<'_>>) {
    let filter = env::var("CNM_INPUT").unwrap_or_default();
    let next = Mutex::new(inputs.iter().filter(|input| input.to_string().contains(&filter)));
    let trials = Mutex::new(Vec::new());
    thread::scope(|scope| {
        for _ in 0..6 {
            scope.spawn(|| {
                loop {
                    let Some(input) = next.lock().expect("no input panics").next() else { break };
                    let mut trial = try_input(input, reference);
                    trial.faults = trial.faults.iter().map(|fault| format!("{input}, {fault}")).collect();
                    trial.faults.retain(|fault| !GENERATED_DIFFERENCES.iter().any(|known| known.matches(fault)));
                    trial.faults.iter().for_each(|fault| println!("{fault}"));
                    trials.lock().expect("no input panics").push(trial);
                }
            });
        }
    });

    let trials = trials.into_inner().expect("no input panics");
    let added_count = trials.iter().filter(|trial| trial.is_added).count();
    let wrong_count = trials.iter().filter(|trial| !trial.faults.is_empty()).count();
    println!("{} inputs, {added_count} with a successful ADD", trials.len());
    assert_eq!(wrong_count, 0, "the inputs above break a property; values are cnm's / the reference plugins'");
    assert!(added_count * 2 > trials.len(), "too few inputs get past ADD to show anything");
}

const DHCP_NETWORK: Network = network("macvlan", Ipam::Dhcp);

/// Tries each change alone.
pub(crate) fn compare_each_change(plugins: Plugins, differences: &[Difference]) {
    let networks = [&NETWORKS[..], &[DHCP_NETWORK]].concat();
    let inputs = input::each_change(&mut seeded_random(), &networks, &changes::list_all());
    assert_properties(&inputs, Some(&Reference { plugins, differences }));
}

/// Tries `CNM_SEED_COUNT` combinations of changes.
pub(crate) fn compare_combinations(plugins: Plugins, differences: &[Difference]) {
    let inputs = combine(&[&NETWORKS[..], &[DHCP_NETWORK]].concat(), 600);
    assert_properties(&inputs, Some(&Reference { plugins, differences }));
}

/// Tries each key of `ipvlan`, and the VLAN keys of `bridge`, which need a kernel with all features.
pub(crate) fn compare_vlans_and_ipvlan(plugins: Plugins, differences: &[Difference]) {
    let mut changes = changes::list_all();
    changes.retain(|change| match change.plugin {
        "bridge" => change.path.starts_with("vlan"),
        "ipvlan" => ["master", "linkInContainer", "mode", "flag", "mtu", "ipam"].contains(&change.path),
        _ => false,
    });
    let networks = [network("bridge", Ipam::Ipv4), network("ipvlan", Ipam::Ipv4)];
    let inputs = input::each_change(&mut seeded_random(), &networks, &changes);
    assert_properties(&inputs, Some(&Reference { plugins, differences }));
}

fn combine(networks: &[Network], default_count: u64) -> Vec<Input> {
    let mut random = seeded_random();
    let changes = changes::list_all();
    let count = number_from_environment("CNM_SEED_COUNT", default_count);
    (0..count).map(|_| input::combine(&mut random, networks, &changes)).collect()
}

/// The reference plugins have no repair, and do not list their keys.
mod cnm_only {
    use super::*;

    #[test]
    fn each_key_of_the_varied_plugins_has_values() {
        let host = Host::new();
        let changes = changes::list_all();
        for plugin in BTreeSet::from_iter(changes.iter().map(|change| change.plugin)) {
            for key in host.run(&format!("{} --keys", host.plugins().program(plugin).display())).lines() {
                let has_values = changes.iter().any(|change| change.plugin == plugin && change.path.ends_with(key));
                assert!(has_values, "values.txt lacks the key {key} of {plugin}");
            }
        }
    }

    mod smoke {
        use super::*;

        #[test]
        fn after_a_successful_add_check_passes_a_repair_changes_nothing_and_del_leaves_nothing() {
            assert_properties(&combine(&NETWORKS, 60), None);
        }
    }
}
