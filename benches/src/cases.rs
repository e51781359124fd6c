//! The benchmark's cases. The candidates take turns, so that changes of the machine's speed affect all of them.

use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};

use crate::candidate::{Candidate, NumberedSandbox, Verb};
use crate::host::Host;
use crate::in_use;
use crate::network::{Chain, Implementation, Network};
use crate::operation::Operation;
use crate::process::Outcome;
use crate::statistics::Sample;

/// The name of the case with a plain bridge network on an empty host.
pub const PLAIN: &str = "IPv4, one by one";
/// The number of parallel operations in the parallel case.
pub const CONCURRENCY: usize = 16;
/// A case ends after this time, but not before [`MIN_ROUNDS`] rounds.
const MAX_DURATION: Duration = Duration::from_secs(5);
const MIN_ROUNDS: usize = 3;
/// The pause before each operation on a busy host. After a link is deleted, a kernel thread scans the conntrack
/// table, and that scan must not slow down the next operation.
const PAUSE: Duration = Duration::from_millis(200);

/// The paths of the compared programs.
#[derive(Debug, Clone)]
pub struct Paths {
    /// Directory of cnm's plugins.
    pub ours: PathBuf,
    /// Directory of the reference plugins.
    pub reference: PathBuf,
    /// The program `minimum`.
    pub minimum: PathBuf,
}

/// What else a host has, besides the measured network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Load {
    /// Nothing.
    Empty,
    /// The connections and rules of [`in_use`].
    InUse,
}

/// A case of the benchmark.
#[derive(Debug, Clone)]
pub struct Case {
    /// The name of this benchmark case in the report.
    pub name: String,
    /// The network.
    pub network: Network,
    /// The number of other endpoints on the network.
    pub present: usize,
    /// What else the host has.
    pub load: Load,
    /// The verbs that are measured. Each runs for all endpoints of a block before the next, except GC, which runs once.
    /// The last one must be DEL or GC.
    pub verbs: Vec<Verb>,
    /// The number of endpoints that a candidate attaches and detaches in one turn. With 1, the CPU is idle before each
    /// operation, because the kernel sleeps in DEL.
    pub block: usize,
    /// The number of parallel operations.
    pub concurrency: usize,
    /// The number of turns of each candidate.
    pub rounds: usize,
}

/// The times of one candidate for one verb in one case.
#[derive(Debug, Clone)]
pub struct Row {
    /// Name of the case.
    pub case: String,
    /// The verb, or `connect`.
    pub what: &'static str,
    /// The candidate.
    pub implementation: Implementation,
    /// The measured durations.
    pub sample: Sample,
}

/// A candidate on its own host.
struct Setup {
    candidate: Candidate,
    host: Host,
    next: usize,
    times: Vec<(Verb, Vec<Duration>, Duration)>,
}

impl Paths {
    /// Returns the candidates for this network.
    #[must_use]
    pub fn candidates(&self, network: Network) -> Vec<Candidate> {
        [
            (Implementation::Ours, &self.ours),
            (Implementation::Reference, &self.reference),
            (Implementation::Minimum, &self.minimum),
        ]
        .into_iter()
        // The program `minimum` only creates a link, so it cannot be compared with a chain of plugins.
        .filter(|(implementation, _)| {
            match implementation {
                Implementation::Ours => true,
                // No reference plugin provides container DNS.
                Implementation::Reference => network.chain != Chain::Names,
                Implementation::Minimum => matches!(network.chain, Chain::Bridge | Chain::Macvlan),
            }
        })
        .map(|(implementation, path)| Candidate { implementation, path: path.clone(), network })
        .collect()
    }
}

/// Returns all cases. `endpoints` is the number of endpoints for each candidate in the longest ones.
#[must_use]
pub fn all(endpoints: usize) -> Vec<Case> {
    let plain = Network::plain();
    let case = |name: &str, block: usize, endpoints: usize| Case {
        name: name.to_owned(),
        network: plain,
        present: 0,
        load: Load::Empty,
        verbs: vec![Verb::Add, Verb::Del],
        block,
        concurrency: 1,
        rounds: endpoints.div_ceil(block).max(MIN_ROUNDS),
    };
    let present = |present: usize| Case { present, ..case(&format!("IPv4, {present} present"), 5, endpoints / 4) };
    let chain = |chain: Chain, backend: &'static str| {
        let network = Network { chain, backend, ..plain };
        Case { network, verbs: vec![Verb::Add, Verb::Check, Verb::Del], ..case(&network.name(), 5, endpoints / 4) }
    };
    let in_use = |chain: Chain, protocol: &'static str| {
        let network = Network { chain, protocol, ..plain };
        Case { network, present: 30, load: Load::InUse, ..case(&format!("busy host: {}", network.name()), 5, 15) }
    };
    let verbs = vec![Verb::Version, Verb::Status, Verb::Add, Verb::Check, Verb::Del];
    vec![
        Case { verbs, ..case(PLAIN, 20, endpoints) },
        Case { concurrency: CONCURRENCY, ..case("IPv4, 16 in parallel", 3 * CONCURRENCY, endpoints) },
        case("IPv4, alone, after idling", 1, endpoints / 2),
        present(200),
        Case { verbs: vec![Verb::Add, Verb::Gc], rounds: MIN_ROUNDS, ..case("IPv4, 500 to collect", 500, endpoints) },
        Case { network: Network { backend: "iptables", ..plain }, ..case("IPv4, iptables", 10, endpoints / 4) },
        Case { network: Network { dual_stack: true, ..plain }, ..case("dual stack", 10, endpoints / 4) },
        chain(Chain::Macvlan, "nftables"),
        Case {
            network: Network { chain: Chain::Macvlan, dual_stack: true, ..plain },
            ..case("macvlan, dual stack", 1, endpoints / 4)
        },
        chain(Chain::Podman, "nftables"),
        chain(Chain::Podman, "iptables"),
        chain(Chain::Nerdctl, "nftables"),
        chain(Chain::Names, "nftables"),
        // These come last, because the kernel has one conntrack table for all hosts.
        in_use(Chain::Bridge, "tcp"),
        in_use(Chain::Podman, "tcp"),
        in_use(Chain::Podman, "udp"),
    ]
}

impl Case {
    /// Measures all candidates.
    ///
    /// # Errors
    /// If an operation fails. The error has the program's output.
    pub fn run(&self, paths: &Paths) -> Result<Vec<Row>> {
        let mut setups = Vec::new();
        let mut candidates = paths.candidates(self.network);
        // Without GC the endpoints could not be removed.
        candidates.retain(|candidate| !self.verbs.contains(&Verb::Gc) || candidate.can(Verb::Gc));
        for candidate in candidates {
            let host = Host::new(self.present + self.block).context("make a host")?;
            candidate.prepare(&host)?;
            let mut setup = Setup { candidate, host, next: 0, times: Vec::new() };
            setup.fill(self.present)?;
            if self.load == Load::InUse {
                in_use::add_load(&setup.host)?;
            }
            setups.push(setup);
        }
        let begin = Instant::now();
        // The first round is not measured.
        for round in 0..=self.rounds {
            // Rotate the order, so that each round begins with a different candidate.
            for turn in 0..setups.len() {
                let count = setups.len();
                setups[(round + turn) % count].turn(self, round > 0)?;
            }
            if begin.elapsed() > MAX_DURATION && round >= MIN_ROUNDS {
                break;
            }
        }
        let rows = setups.into_iter().flat_map(|setup| {
            let implementation = setup.candidate.implementation;
            setup.times.into_iter().map(move |(verb, times, wall)| {
                let sample =
                    if self.concurrency > 1 { Sample::parallel(times, wall) } else { Sample::sequential(times) };
                Row { case: self.name.clone(), what: verb.as_str(), implementation, sample }
            })
        });
        Ok(rows.collect())
    }
}

impl Setup {
    /// Returns the numbers the next `count` endpoints. They use the last sandboxes of the host.
    fn endpoints(&mut self, count: usize) -> Vec<NumberedSandbox> {
        let sandboxes = self.host.sandboxes();
        let first = self.next;
        self.next += count;
        let free = &sandboxes[sandboxes.len() - count..];
        free.iter()
            .enumerate()
            .map(|(at, sandbox)| NumberedSandbox { number: first + at, sandbox: sandbox.clone() })
            .collect()
    }

    /// Attaches endpoints that are not measured.
    fn fill(&mut self, count: usize) -> Result<()> {
        let endpoints: Vec<NumberedSandbox> = self.host.sandboxes()[..count]
            .iter()
            .enumerate()
            .map(|(number, sandbox)| NumberedSandbox { number, sandbox: sandbox.clone() })
            .collect();
        self.next = count;
        let additions: Vec<_> =
            endpoints.iter().map(|endpoint| self.candidate.operation(Verb::Add, endpoint, None)).collect();
        // The first ADD runs alone, because it creates the bridge.
        self.host.run(move || {
            let (first, rest) = additions.split_at(count.min(1));
            run_in_parallel(first, 1).and_then(|_| run_in_parallel(rest, 4)).map(drop)
        })?
    }

    fn record(&mut self, verb: Verb, times: &[Duration], wall: Duration) {
        let at = self.times.iter().position(|(known, ..)| *known == verb).unwrap_or_else(|| {
            self.times.push((verb, Vec::new(), Duration::ZERO));
            self.times.len() - 1
        });
        self.times[at].1.extend_from_slice(times);
        self.times[at].2 += wall;
    }

    /// Runs all verbs for one block of endpoints.
    fn turn(&mut self, case: &Case, is_measured: bool) -> Result<()> {
        let endpoints = self.endpoints(case.block);
        let mut previous: Vec<Option<String>> = vec![None; endpoints.len()];
        for verb in case.verbs.iter().copied() {
            if !self.candidate.can(verb) {
                continue;
            }
            let operations: Vec<_> = endpoints
                .iter()
                .zip(&previous)
                .take(if verb == Verb::Gc { 1 } else { endpoints.len() })
                .map(|(endpoint, previous)| self.candidate.operation(verb, endpoint, previous.as_deref()))
                .collect();
            let concurrency = case.concurrency;
            let (outcomes, wall) = match case.load {
                Load::Empty => self.host.run(move || run_in_parallel(&operations, concurrency))??,
                Load::InUse => self.host.run(move || run_with_pauses(&operations))??,
            };
            if is_measured {
                let times: Vec<Duration> = outcomes.iter().map(|outcome| outcome.elapsed).collect();
                self.record(verb, &times, wall);
            }
            if verb == Verb::Add {
                previous = outcomes.into_iter().map(|outcome| Some(outcome.output)).collect();
            }
        }
        Ok(())
    }
}

/// Runs the operations one after the other, each after a [`PAUSE`]. Also returns the sum of their times.
fn run_with_pauses(operations: &[Operation]) -> Result<(Vec<Outcome>, Duration)> {
    let mut outcomes = Vec::new();
    for operation in operations {
        #[expect(clippy::disallowed_methods, reason = "the pause is part of the method")]
        std::thread::sleep(PAUSE);
        outcomes.push(operation.run()?);
    }
    let total = outcomes.iter().map(|outcome| outcome.elapsed).sum();
    Ok((outcomes, total))
}

/// Runs the operations, `concurrency` of them in parallel. Also returns the total time.
fn run_in_parallel(operations: &[Operation], concurrency: usize) -> Result<(Vec<Outcome>, Duration)> {
    let begin = Instant::now();
    if concurrency == 1 {
        let outcomes = operations.iter().map(Operation::run).collect::<Result<Vec<_>>>()?;
        return Ok((outcomes, begin.elapsed()));
    }
    let next = AtomicUsize::new(0);
    let mut outcomes = std::thread::scope(|scope| -> Result<Vec<(usize, Outcome)>> {
        let workers: Vec<_> = (0..concurrency)
            .map(|_| {
                scope.spawn(|| -> Result<Vec<(usize, Outcome)>> {
                    let mut done = Vec::new();
                    loop {
                        let at = next.fetch_add(1, Ordering::Relaxed);
                        let Some(operation) = operations.get(at) else { return Ok(done) };
                        done.push((at, operation.run()?));
                    }
                })
            })
            .collect();
        let mut all = Vec::new();
        for worker in workers {
            all.extend(worker.join().map_err(|_| anyhow!("a worker panicked"))??);
        }
        Ok(all)
    })?;
    let wall = begin.elapsed();
    outcomes.sort_by_key(|(at, _)| *at);
    Ok((outcomes.into_iter().map(|(_, outcome)| outcome).collect(), wall))
}
