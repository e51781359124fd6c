//! Limits of processes, memory and file sizes. These numbers are the same in each run; times are only measured, by
//! `make bench`.
//!
//! The tests use the release build in `bin/`, or the programs in `CNM_TEST_BIN`.

use std::path::{Path, PathBuf};

use cnm_benches::candidate::Candidate;
use cnm_benches::counts::{self, Measurement};
use cnm_benches::network::{Chain, Implementation, Network};

/// The limit for the memory of each plugin, in bytes.
const MEMORY_LIMIT: u64 = 4_000_000;
/// The limit for the size of all plugins together, in bytes.
const SIZE_LIMIT: u64 = 6_000_000;

fn candidate() -> Candidate {
    candidate_for(Network::plain())
}

fn candidate_for(network: Network) -> Candidate {
    let path = match std::env::var_os("CNM_TEST_BIN") {
        Some(directory) if !directory.is_empty() => PathBuf::from(directory),
        _ => Path::new(env!("CARGO_MANIFEST_DIR")).join("../bin"),
    };
    let program = path.join("bridge");
    assert!(program.is_file(), "{} is missing; build it with: make", program.display());
    // The path must be absolute, because plugins are started in another working directory.
    let path = path.canonicalize().expect("a directory that has files has a path");
    let implementation =
        if path == Path::new("/usr/lib/cni") { Implementation::Reference } else { Implementation::Ours };
    Candidate { implementation, path, network }
}

#[test]
fn with_nftables_no_verb_starts_a_process() {
    let counts = counts::count(&candidate(), &[Measurement::Calls]).expect("every verb succeeds");
    let offenders: Vec<String> = counts
        .iter()
        .filter(|counts| counts.children > 0)
        .map(|counts| format!("{} starts {}", counts.verb.as_str(), counts.children))
        .collect();
    assert!(offenders.is_empty(), "{}", offenders.join(", "));
    assert!(counts.iter().any(|counts| counts.netlink_sends > 0), "strace has logged no netlink message");
}

#[test]
fn with_nftables_no_verb_of_a_chain_starts_a_process() {
    for chain in [Chain::Podman, Chain::Nerdctl] {
        let counts = counts::count(&candidate_for(Network { chain, ..Network::plain() }), &[Measurement::Calls]);
        for counts in counts.expect("every verb succeeds") {
            let (chain, verb) = (chain.name(), counts.verb.as_str());
            assert_eq!(counts.children, 0, "{chain}: {verb} starts processes");
        }
    }
}

/// `iptables` must be the nf_tables variant, as Debian installs it.
#[test]
fn with_iptables_no_verb_of_a_chain_starts_a_process() {
    for chain in [Chain::Podman, Chain::Nerdctl] {
        let network = Network { chain, backend: "iptables", ..Network::plain() };
        for counts in counts::count(&candidate_for(network), &[Measurement::Calls]).expect("every verb succeeds") {
            let (chain, verb) = (chain.name(), counts.verb.as_str());
            assert_eq!(counts.children, 0, "{chain}: {verb} starts processes");
        }
    }
}

#[test]
fn no_verb_needs_four_megabytes_of_memory() {
    let counts = counts::count(&candidate(), &[Measurement::PeakMemory]).expect("every verb succeeds");
    for counts in counts {
        let peak = counts.peak_kib * 1024;
        assert!(peak > 0, "{}: its memory was not measured", counts.verb.as_str());
        assert!(
            peak < MEMORY_LIMIT,
            "{} has a peak of {peak} bytes, the limit is {MEMORY_LIMIT}",
            counts.verb.as_str()
        );
    }
}

#[test]
fn all_plugins_together_are_smaller_than_six_megabytes() {
    let size = counts::size("plugins under test", &candidate().path).expect("the directory can be read");
    assert!(size.bytes < SIZE_LIMIT, "{} are {} bytes, the limit is {SIZE_LIMIT}", size.names, size.bytes);
}
