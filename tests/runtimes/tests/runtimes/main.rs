//! Tests with container runtimes: containerd, `ctr` and podman, and the calls that nerdctl and CRI-O make, which Debian
//! 12 does not have. podman 5 runs on Debian 13, whose root file system is created by `scripts/debian-root`.
//! `make test-podman6` runs the same tests with podman 6. `deb` and `dist` test the files of a release. `scenarios`
//! runs Nomad, containerd 2 and Apptainer on Debian sid.
//!
//! The tests in `cnm_only`, `docker`, `kubernetes` and `podman5` are about features that the reference plugins do not
//! have. All other tests also pass with the reference plugins.

mod application;
mod cluster;
mod compose;
mod containerd;
mod crio;
mod ctr;
mod deb;
mod dist;
mod docker;
mod kubernetes;
mod manual;
mod nerdctl;
mod overlay;
mod podman;
mod podman5;
mod scenarios;
mod services;
mod units;
mod upgrade;
mod watcher;

use std::net::IpAddr;

use cnm_tests::{Namespace, eventually};

/// Checks that an echo server answers at `target` by TCP and UDP. Returns the source address that it sees.
#[track_caller]
fn assert_answers(client: &Namespace, target: (&str, u16)) -> IpAddr {
    let check = |protocol: &str, answer: Option<IpAddr>| {
        answer.ok_or_else(|| format!("{} gets no answer by {protocol} from {target:?}", client.label()))
    };
    let seen = eventually("a published port answers", || check("TCP", client.query_tcp(target)));
    eventually("a published port answers", || check("UDP", client.query_udp(target)));
    seen
}

/// Checks that there is no answer at `target` by TCP and UDP.
#[track_caller]
fn assert_no_answer(client: &Namespace, target: (&str, u16)) {
    for (protocol, answer) in [("TCP", client.query_tcp(target)), ("UDP", client.query_udp(target))] {
        assert_eq!(answer, None, "{} gets an answer by {protocol} from {target:?}", client.label());
    }
}
