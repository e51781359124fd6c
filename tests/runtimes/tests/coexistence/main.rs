//! Containers on hosts with other programs and settings that change the network. Neither side may notice the other.
//!
//! A neighbour is another program or a setting of the host. Each test runs the same connectivity probes on a host with
//! and without the neighbour, and checks that the neighbour works before, while and after cnm's containers run.

mod docker_rules;
mod final_reject;
mod real_programs;

use std::collections::BTreeMap;
use std::thread;

use cnm_runtime_tests::Machine;
use cnm_tests::connectivity::{
    Answers, Container, NamedServer, all_networks, ask_patiently, connect, for_each, outside_with_routes,
};
use cnm_tests::{Chain, Host, Namespace, OUTSIDE, Outcome, Root, Sandbox, UPLINK};
use serde_json::json;

/// The port of the host's own server.
const SSH: u16 = 22;

/// The results of the probes that test whether the neighbour works, by probe.
type Functions = BTreeMap<String, String>;

/// The machines of a test.
struct Stage<'a> {
    host: &'a Machine,
    outside: &'a Sandbox,
}

impl Stage<'_> {
    /// Asks the server at an address: `outside to 198.51.100.1:22`.
    fn ask(&self, functions: &mut Functions, name: &str, from: &Namespace, target: &str) {
        functions.insert(
            format!("{name} to {target}"),
            ask_patiently(from, target.parse().expect("address and port"), false),
        );
    }
}

/// A program or a setting of the host.
trait Neighbour: Sized {
    /// Returns the root file system with the program; `None` uses this machine's root file system.
    fn root() -> Option<Root> {
        None
    }

    /// Starts the neighbour on a host without containers.
    fn start(stage: &Stage<'_>) -> Self;

    /// Probes whether the neighbour works, for example at its published ports. Firewalls and settings have no probes.
    fn functions(&self, _: &Stage<'_>) -> Functions {
        Functions::new()
    }
}

/// A host without any neighbour.
struct Nothing;

impl Neighbour for Nothing {
    fn start(_: &Stage<'_>) -> Self {
        Self
    }
}

/// Asks whether a container of Docker reaches other machines, and whether these reach its published port 9000.
fn functions_of_docker(stage: &Stage<'_>, container: &Sandbox) -> Functions {
    let mut functions = Functions::new();
    stage.ask(&mut functions, "Docker's container", container, &format!("{}:80", OUTSIDE[0]));
    stage.ask(&mut functions, "outside", stage.outside, &format!("{}:9000", UPLINK[0]));
    functions
}

/// Returns all kinds of networks. Networks that have no accept rules of their own get the plugin `firewall`.
fn networks() -> Vec<Chain> {
    const ACCEPTED: [&str; 3] = ["nat", "routed", "lan"];
    let with_firewall = |chain: Chain| {
        let needs_none = ACCEPTED.contains(&chain.name()) || chain.kinds().contains(&"firewall".to_owned());
        if needs_none { chain } else { chain.with(json!({ "type": "firewall" })) }
    };
    all_networks().into_iter().map(with_firewall).collect()
}

fn describe(when: &str, outcomes: Vec<Outcome>) -> impl Iterator<Item = String> {
    outcomes.into_iter().map(move |one| format!("{when}: {}: {}{}", one.title, one.stdout.trim(), one.stderr))
}

/// Connects containers beside a neighbour. Returns who reaches whom, and what else is wrong.
fn observe<N: Neighbour>() -> (Answers, Vec<String>) {
    let host = N::root().map_or_else(Host::new, |root| Host::with_root(&root));
    let host = Machine::new(Box::new(host), &[]);
    let (outside, _server) = outside_with_routes(&host);
    let _ssh = NamedServer::start(&host, SSH, "ssh");
    let stage = Stage { host: &host, outside: &outside };
    let neighbour = N::start(&stage);
    let functions = || {
        let mut functions = neighbour.functions(&stage);
        stage.ask(&mut functions, "outside", &outside, &format!("{}:{SSH}", UPLINK[0]));
        stage.ask(&mut functions, "host", &host, &format!("{}:80", OUTSIDE[0]));
        functions
    };
    let before = functions();
    let mut problems = Vec::new();
    let mut connect = |letter| {
        let (containers, failures): (Vec<Container>, _) = connect(&host, &networks(), letter, host.plugins());
        problems.extend(describe("ADD", failures));
        containers
    };
    let (a, b) = (connect('a'), connect('b'));
    let (answers, with) = (Answers::ask(&host, &outside, &a, &b), functions());
    problems.extend(describe("CHECK", a.iter().filter_map(|one| one.check(&host).err()).collect()));
    for containers in [a, b] {
        problems.extend(describe("DEL", for_each(containers, |one| one.disconnect(&host))));
    }
    for (when, now) in [("with", with), ("after", functions())] {
        let changed = now.iter().filter(|(question, answer)| before.get(*question) != Some(answer));
        problems.extend(changed.map(|(question, answer)| {
            format!("{question}, {when} our containers: {answer}; before: {:?}", before.get(question))
        }));
    }
    (answers, problems)
}

/// Matches the probes from outside to a container's own address, which a firewall is meant to block.
const DIRECT_ACCESS: &str = ": outside to X";

/// Checks that the neighbour changes no probe's result, and that nothing else is wrong. Differences that contain a
/// string of `accepted` are the neighbour's purpose.
#[track_caller]
fn assert_good_neighbours<N: Neighbour>(accepted: &[&str]) {
    let (expected, (answers, mut problems)) = thread::scope(|scope| {
        let alone = scope.spawn(observe::<Nothing>);
        let beside = observe::<N>();
        (alone.join().expect("the host without a neighbour").0, beside)
    });
    problems.extend(answers.differences(&expected));
    problems.retain(|problem| !accepted.iter().any(|accepted| problem.contains(accepted)));
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}
