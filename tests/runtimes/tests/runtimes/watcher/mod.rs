//! Runs a random sequence of actions on containers twice, with and without `cnm repair --watch`, and compares the
//! results. `CNM_SEED` and `CNM_STEPS` choose another sequence.

mod engines;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;

use cnm_runtime_tests::Machine;
use cnm_tests::{OUTSIDE, Plugins, Sandbox, UPLINK, Watcher, eventually};

use engines::Engine;

/// The containers, with their published ports. No name is a hexadecimal number, which podman could take for an id.
const CONTAINERS: [(&str, Option<u16>); 3] = [("web", Some(8080)), ("store", Some(8081)), ("private", None)];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    Run,
    Stop,
    Restart,
    Reload,
    Kill,
    Reboot,
}

#[derive(Debug, Clone, Copy)]
struct Step {
    /// The firewall is flushed this long before the action, so that the action overlaps with the repair.
    flush: Option<Duration>,
    action: Action,
    container: usize,
}

/// Returns steps that start all containers and then perform each action at least once.
fn random_steps() -> Vec<Step> {
    use Action::*;
    let variable = |name: &str, default: u64| std::env::var(name).map_or(default, |text| text.parse().expect(name));
    let mut state = variable("CNM_SEED", 1);
    let mut random = |count: usize| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) as usize % count
    };

    let mut steps = Vec::from_iter((0..3).map(|container| Step { flush: None, action: Run, container }));
    let mut actions = Vec::new();
    for _ in 0..variable("CNM_STEPS", 10) {
        if actions.is_empty() {
            actions = vec![Run, Run, Stop, Stop, Restart, Reload, Reload, Reload, Kill, Reboot];
        }
        let action = actions.swap_remove(random(actions.len()));
        let flush = (random(3) > 0).then(|| Duration::from_millis(random(120) as u64));
        steps.push(Step { flush, action, container: random(3) });
    }
    steps
}

/// What a run has seen.
#[derive(Debug, Default)]
struct Observations {
    /// What works after each step.
    working: Vec<BTreeSet<String>>,
    /// How often each kind of line is in the state at the end.
    left: BTreeMap<String, usize>,
}

/// One host, and which of its containers run.
struct Run<'a, E> {
    engine: &'a E,
    outside: Sandbox,
    is_running: [bool; 3],
}

impl<E: Engine> Run<'_, E> {
    fn perform(&mut self, Step { flush, action, container }: Step) {
        let (engine, (name, port)) = (self.engine, CONTAINERS[container]);
        let is_running = &mut self.is_running[container];
        // Actions that need a running container get one.
        if !*is_running && matches!(action, Action::Restart | Action::Reload | Action::Kill) {
            engine.remove(name);
            engine.run(name, port);
        }
        if let Some(pause) = flush {
            engine.machine().run("nft flush ruleset");
            #[expect(clippy::disallowed_methods, reason = "the pause is part of the random work")]
            std::thread::sleep(pause);
        }

        *is_running = matches!(action, Action::Run | Action::Restart | Action::Reload);
        match action {
            Action::Run => {
                engine.remove(name);
                engine.run(name, port);
            }
            Action::Stop => engine.remove(name),
            Action::Restart => engine.restart(name, port),
            Action::Reload => engine.reload(name),
            Action::Kill => engine.kill(name),
            Action::Reboot => {
                engine.reboot();
                self.is_running = [false; 3];
            }
        }
    }

    /// Returns what works now. Panics if a port leads to another container than its own, or two have the same address.
    fn observe(&self) -> BTreeSet<String> {
        let (mut working, mut addresses) = (BTreeSet::new(), BTreeSet::<Ipv4Addr>::new());
        for (name, port) in CONTAINERS.into_iter().zip(self.is_running).filter_map(|(one, runs)| runs.then_some(one)) {
            let sandbox = self.engine.sandbox(name);
            let text = sandbox.try_run("ip -4 -brief address show eth0").text();
            let Some(address) = text.split([' ', '/']).find_map(|word| word.parse().ok()) else { continue };
            assert!(addresses.insert(address), "two containers have {address}");
            working.insert(format!("{name} has an address"));

            // Only this container has a server.
            let _server = sandbox.echo_on(80);
            let ruleset = self.engine.machine().run("nft list ruleset");
            let rules = Vec::from_iter(ruleset.split(['\n', ',']).filter(|rule| rule.contains(" 808")));
            for published in [8080, 8081] {
                if port == Some(published) && self.outside.query_tcp((UPLINK[0], published)).is_some() {
                    working.insert(format!("{name} has its port"));
                }
                let is_target =
                    |rule: &&str| rule.contains(&format!("{published} ")) && rule.contains(&format!(" {address} "));
                assert!(port == Some(published) || !rules.iter().any(is_target), "port {published} leads to {name}");
            }
        }
        working
    }

    /// Checks that `cnm status` fails exactly if a container has lost its port or its outbound connectivity.
    fn assert_status(&self, working: &BTreeSet<String>) {
        let server = self.outside.echo();
        let mut running = CONTAINERS.into_iter().zip(self.is_running).filter_map(|(one, runs)| runs.then_some(one));
        let is_affected = running.any(|(name, port)| {
            let source = self.engine.sandbox(name).query_tcp((OUTSIDE[0], server.port()));
            source != UPLINK[0].parse().ok() || (port.is_some() && !working.contains(&format!("{name} has its port")))
        });
        let machine = self.engine.machine();
        let status = machine.try_cnm(&[("NETCONFPATH", &machine.file("net.d"))], "status");
        // containerd keeps a killed pod connected until it is removed.
        let stopped = CONTAINERS.into_iter().zip(self.is_running).filter(|(_, runs)| !runs);
        let endpoints =
            machine.run("ip -brief link show type veth").lines().filter(|line| line.starts_with("veth")).count();
        if is_affected || endpoints + stopped.count() == CONTAINERS.len() {
            assert_eq!(!status.status.success(), is_affected, "{working:?}\n{}{}", status.text(), status.error_text());
        }
    }
}

/// Returns the links, rules and files of a host, without their random parts.
fn what_is_left(machine: &Machine) -> BTreeMap<String, usize> {
    let files = "find /var/lib/cni /run -type f ( -path */cni/* -o -path /run/cnm* ) -not -name *.lock";
    let text =
        ["ip -brief address", "nft --stateless list ruleset", files].map(|command| machine.run(command)).concat();
    // The kernel reports up to a second later that a bridge has lost its last port.
    let text = text.replace(" DOWN ", " ").replace(" UP ", " ");
    // A port can be part of the uplink's random link-local address.
    let lines = text.lines().filter(|line| !line.starts_with("eth0"));
    let mut counts = BTreeMap::new();
    for line in lines.filter(|line| line.contains("10.88.") || line.contains("808") || line.starts_with(['/', 'v'])) {
        let kind = line.replace(|character: char| character.is_ascii_hexdigit() || ": ".contains(character), "");
        *counts.entry(kind).or_default() += 1;
    }
    counts
}

/// Runs the random steps. If `unwatched` has the observations of a run without the watcher, this run has the watcher,
/// and everything that worked in that run must work after the same step.
fn work<E: Engine>(plugins: &Plugins, unwatched: Option<&Observations>) -> Observations {
    let engine = E::start(plugins);
    let machine = engine.machine();
    let mut run = Run { engine: &engine, outside: machine.outside(), is_running: [false; 3] };
    let start_watcher = || unwatched.map(|_| Watcher::start(machine, &machine.file("net.d")));
    let (mut watcher, mut log, mut observations) = (start_watcher(), Vec::new(), Observations::default());

    for (number, step) in random_steps().into_iter().enumerate() {
        if step.action == Action::Reboot {
            log.extend(watcher.take().iter().flat_map(Watcher::log));
        }
        run.perform(step);
        watcher = watcher.or_else(start_watcher);

        let mut expected = unwatched.map(|observations| observations.working[number].clone()).unwrap_or_default();
        for ((name, port), _) in CONTAINERS.into_iter().zip(run.is_running).filter(|(_, is_running)| *is_running) {
            expected.insert(format!("{name} has an address"));
            let is_repaired = unwatched.is_some() && !plugins.is_reference();
            expected.extend(port.filter(|_| is_repaired).map(|_| format!("{name} has its port")));
        }
        observations.working.push(eventually(&format!("step {number}, {step:?}: {expected:?}"), || {
            let working = run.observe();
            if working.is_superset(&expected) { Ok(working) } else { Err(format!("only {working:?}")) }
        }));
        if unwatched.is_none() && !plugins.is_reference() {
            run.assert_status(&observations.working[number]);
        }
    }

    CONTAINERS.into_iter().for_each(|(name, _)| engine.remove(name));
    log.extend(watcher.iter().flat_map(Watcher::log));
    let repairs = log.iter().filter(|line| line.contains("repaired")).count();
    assert_eq!(repairs > 0, unwatched.is_some() && !plugins.is_reference(), "{log:#?}");
    if plugins.is_reference() {
        let files = machine.run("find /run /var/lib/cni -maxdepth 2 ( -name cnm* -o -name *.idx -o -name repaired )");
        // The watcher holds a lock in this file from its start, so that the plugins know that it runs.
        let expected = if unwatched.is_some() { "/run/cnm-networks.lock\n" } else { "" };
        assert_eq!((files.as_str(), machine.ruleset().mentions("cnm")), (expected, Vec::new()));
    }
    observations.left = what_is_left(machine);
    observations
}

fn compare<E: Engine>(plugins: &Plugins) {
    let unwatched = work::<E>(plugins, None);
    assert!(unwatched.working[2].contains("web has its port"), "{unwatched:#?}");
    let watched = work::<E>(plugins, Some(&unwatched));
    for (kind, count) in &watched.left {
        assert!(unwatched.left.get(kind) >= Some(count), "{kind} is left: {watched:#?} {unwatched:#?}");
    }
    if plugins.is_reference() {
        assert_eq!((watched.working, watched.left), (unwatched.working, unwatched.left));
    }
}

mod cnm_only {
    mod slow {
        use cnm_runtime_tests::Podman;

        use super::super::engines::Pods;
        use super::super::{Plugins, compare};

        #[test]
        fn the_watcher_does_no_harm_to_podman() {
            compare::<Podman>(&Plugins::under_test());
        }

        #[test]
        fn the_watcher_does_no_harm_to_containerd() {
            compare::<Pods>(&Plugins::under_test());
        }

        #[test]
        fn the_watcher_changes_nothing_beside_podman_with_the_reference_plugins() {
            compare::<Podman>(&Plugins::reference());
        }

        #[test]
        fn the_watcher_changes_nothing_beside_containerd_with_the_reference_plugins() {
            compare::<Pods>(&Plugins::reference());
        }
    }
}
