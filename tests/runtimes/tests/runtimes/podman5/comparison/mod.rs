//! Runs the same command lines with podman's own drivers and with cnm's, and compares what the containers get.
//!
//! `cases.txt` has the command lines, and the table in `docs/reference/podman.md` has the permitted differences.

mod lab;
mod names;
mod observations;
mod table;

use std::panic::resume_unwind;
use std::{fs, thread};

use lab::{Lab, User};
use observations::Observations;
use table::Table;

/// Reads a file at a path relative to the repository.
fn read(path: &str) -> String {
    let path = format!("{}/../../{path}", env!("CARGO_MANIFEST_DIR"));
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("read {path}: {error}"))
}

/// Returns the cases of a group of `cases.txt`.
fn cases(group: &str) -> Vec<String> {
    let text = read("tests/runtimes/tests/runtimes/podman5/comparison/cases.txt");
    let lines = text.lines().skip_while(|line| *line != format!("[{group}]")).skip(1);
    let cases = Vec::from_iter(lines.take_while(|line| !line.is_empty()).map(str::to_owned));
    assert!(!cases.is_empty(), "there is no group {group}");
    cases
}

/// Runs the cases with one driver on a new host. Returns podman's major version, and what each case has shown.
fn run_cases(driver: &str, user: User, cases: &[String]) -> (String, Vec<Observations>) {
    let mut lab = Lab::new(driver, user, cases);
    let mut all = Vec::new();
    for (number, case) in cases.iter().enumerate() {
        let observations = lab.run(number, case);
        let removal = lab.remove_all();
        assert!(removal.is_ok() || !driver.starts_with("cnm-"), "{case}: {removal:?}");
        // After an error, podman and its own drivers leave bridges and names behind.
        if removal.is_err() || observations.has_failed_in_podman() {
            lab = Lab::new(driver, user, cases);
        }
        all.push(observations);
    }
    (lab.version(), all)
}

/// Compares the drivers in the cases of a group. The group's first word is podman's driver.
fn compare(group: &str, user: User) {
    let cases = cases(group);
    let driver = group.split(' ').next().expect("a word");
    let ((version, with_podman), (_, with_cnm)) = thread::scope(|scope| {
        let podman = scope.spawn(|| run_cases(driver, user, &cases));
        let cnm = run_cases(&format!("cnm-{driver}"), user, &cases);
        (podman.join().unwrap_or_else(|panic| resume_unwind(panic)), cnm)
    });

    let version = format!("podman {version}");
    let mut table = Table::read(&read("docs/reference/podman.md"), &[&[driver, &version], user.words()].concat());
    if driver == "macvlan" && user != User::Root {
        // pasta responds to every ARP request, and sends to the MAC address that it has seen last. So with both
        // drivers, connections work only by chance.
        table.ignore(&["outgoing connections", "access from containers", "external names"]);
        assert_eq!(with_podman[0].error, "", "a group's first case must work with podman's driver");
    } else {
        assert!(with_podman[0].has_connection(), "a group's first case must work: {}", with_podman[0].error);
    }
    let mut problems = Vec::new();
    for ((case, podman), cnm) in cases.iter().zip(&with_podman).zip(&with_cnm) {
        let mut unlisted = podman.differences(cnm);
        table.remove_listed(case, &mut unlisted);
        let mut lines = Vec::from_iter(unlisted.iter().map(ToString::to_string));
        lines.extend(cnm.wrong_promise.clone());
        if !lines.is_empty() {
            problems.push(format!("{case}\n    {}", lines.join("\n    ")));
        }
    }
    problems.extend(table.unconfirmed_rows().map(|row| format!("no case shows this row's difference: {row}")));
    assert!(problems.is_empty(), "{version}:\n{}", problems.join("\n"));
}

/// Defines a test for each group of cases.
macro_rules! compare_groups {
    ($user:ident: $($test:ident),+) => {
        $(
            #[test]
            fn $test() {
                super::compare(&stringify!($test).replace('_', " "), super::User::$user);
            }
        )+
    };
}

mod root {
    compare_groups!(Root: bridge_addresses, bridge_routes, bridge_names, bridge_ports, bridge_changes, bridge_mistakes);
    compare_groups!(Root: bridge_usual, bridge_builds, bridge_pods, bridge_unmanaged, macvlan_subnets, macvlan_dhcp);
}

/// Rootless podman's network namespace is not on the LAN, so it has neither a LAN's bridge nor a DHCP server.
mod rootless {
    compare_groups!(Rootless: bridge_addresses, bridge_routes, bridge_names, bridge_ports, bridge_changes);
    compare_groups!(Rootless: bridge_usual, bridge_pods, bridge_mistakes, macvlan_subnets);
}

/// podman 6.1 can let pasta forward the published ports.
mod newest {
    compare_groups!(RootlessWithPasta: bridge_usual, bridge_ports, bridge_changes);
}
