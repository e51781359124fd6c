//! `cnm trace`, and the probes of `cnm status`.

mod c_libraries;
mod command_line;
mod healthy_hosts;
mod limits;
mod other_programs;
mod random;
mod remedies;
mod services;
mod side_effects;
mod table;

use cnm_tests::Host;
use cnm_tests::trace::site::{BRIDGE, Site};
use cnm_tests::trace::{Probe, Shell};

const ALL_PROBES: [Probe; 6] = [Probe::Out4, Probe::Out6, Probe::Tcp4, Probe::Tcp6, Probe::Udp4, Probe::Udp6];

fn bridge_site(host: &Host) -> Site<'_> {
    Site::new(Shell::new(host), BRIDGE)
}

/// Returns the command that creates the table `guard` with the base chain `gate`, which has these `rules`.
fn nft(family: &str, hook: &str, rules: &str) -> String {
    let chain = format!("{{ type filter hook {hook} priority 10; {rules}; }}");
    format!("nft \"add table {family} guard; add chain {family} guard gate {chain}\"")
}
