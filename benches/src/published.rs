//! Published ports: the time of ADD and DEL, and of a new connection. The measured container publishes one port besides
//! many other containers, or many ports.

use std::fmt::Write as _;
use std::io::Write as _;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::os::fd::AsFd;
use std::process::{Command, Stdio};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};

use crate::candidate::{Candidate, NumberedSandbox, Verb};
use crate::cases::{Paths, Row};
use crate::host::Host;
use crate::network::{Implementation, Network};
use crate::operation::Operation;
use crate::statistics::Sample;

/// All cases.
pub const CASES: [Case; 5] = [
    Case { others: 0, ports: 1 },
    Case { others: 999, ports: 1 },
    Case { others: 9_999, ports: 1 },
    Case { others: 0, ports: 100 },
    Case { others: 0, ports: 10_000 },
];
/// The reference plugin is not measured with more ports: it takes more than a minute for 1,000.
const REFERENCE_RANGE: usize = 100;
/// The first published port of the measured container. Other containers use the next ones.
const PORT: usize = 20_000;
/// The sandbox indices of the measured container and of a client outside the host.
const SERVER: usize = 0;
const CLIENT: usize = 1;
const HOST: &str = "198.51.100.1";
/// The number of connections for each candidate.
const CONNECTIONS: usize = 300;
const ROUNDS: usize = 20;
const MIN_ROUNDS: usize = 3;
/// Rounds end after this time, but not before [`MIN_ROUNDS`].
const MAX_DURATION: Duration = Duration::from_secs(3);

/// One case.
#[derive(Debug, Clone, Copy)]
pub struct Case {
    /// The number of other containers, which publish one port each.
    others: usize,
    /// The number of ports of the measured container.
    ports: usize,
}

impl Case {
    /// Returns the name of this benchmark case in the report.
    #[must_use]
    pub fn name(self) -> String {
        match self {
            Self { others, ports: 1 } => format!("{} published", others + 1),
            Self { ports, .. } => format!("{ports} ports"),
        }
    }
}

/// A candidate on its own host.
struct Setup {
    candidate: Candidate,
    host: Host,
    /// The result of `bridge` for the measured container.
    previous: Value,
    server: TcpListener,
    ports: usize,
    times: [Vec<Duration>; 2],
}

/// Measures a case. cnm's plugins are measured with both firewall backends.
///
/// # Errors
/// If an operation or a connection fails.
pub fn run(paths: &Paths, case: Case) -> Result<Vec<Row>> {
    let mut setups = Vec::new();
    for backend in ["nftables", "iptables"] {
        let mut candidates = paths.candidates(Network { backend, ..Network::plain() });
        // The reference plugins have only iptables.
        let reference = backend == "iptables" && case.ports <= REFERENCE_RANGE;
        candidates.retain(|one| {
            one.implementation == Implementation::Ours || one.implementation == Implementation::Reference && reference
        });
        for candidate in candidates {
            let implementation = candidate.implementation.as_str();
            let setup = Setup::new(candidate, case.ports).and_then(|setup| setup.fill(case.others).map(|()| setup));
            setups.push(setup.with_context(|| format!("{implementation}, {backend}"))?);
        }
    }
    let begin = Instant::now();
    for round in 1..=ROUNDS {
        for setup in &mut setups {
            setup.round(true)?;
        }
        if begin.elapsed() > MAX_DURATION && round >= MIN_ROUNDS {
            break;
        }
    }
    let mut measured = Vec::new();
    for setup in setups {
        let connections = setup.connections()?;
        let [add, del] = setup.times;
        let samples = [(Verb::Add.as_str(), add), (Verb::Del.as_str(), del), ("connect", connections)];
        let samples = samples.map(|(what, times)| (what, Sample::sequential(times)));
        measured.push((setup.candidate, samples));
    }
    Ok(rows(&case.name(), &measured))
}

/// Returns the rows of the report: cnm's plugins with each backend, and the reference plugins.
fn rows(name: &str, measured: &[(Candidate, [(&'static str, Sample); 3])]) -> Vec<Row> {
    let mut rows = Vec::new();
    for backend in ["nftables", "iptables"] {
        let case = format!("{name}, {backend}");
        for (candidate, samples) in measured {
            if candidate.implementation == Implementation::Reference || candidate.network.backend == backend {
                let row = |(what, sample): &(&'static str, Sample)| Row {
                    case: case.clone(),
                    what,
                    implementation: candidate.implementation,
                    sample: sample.clone(),
                };
                rows.extend(samples.iter().map(row));
            }
        }
    }
    rows
}

impl Setup {
    /// Creates a host with the measured container and a client outside.
    fn new(candidate: Candidate, ports: usize) -> Result<Self> {
        let host = Host::new(2)?;
        candidate.prepare(&host)?;
        let endpoint = NumberedSandbox { number: 0, sandbox: host.sandboxes()[SERVER].clone() };
        let attach = candidate.operation(Verb::Add, &endpoint, None);
        let result = host.run(move || attach.run())??.output;
        let previous = serde_json::from_str(&result).context("the bridge's result")?;
        for line in [
            "ip link add uplink type veth peer name eth0 netns sandbox1",
            "ip address add 198.51.100.1/24 dev uplink",
            "ip link set uplink up",
            "ip -n sandbox1 address add 198.51.100.2/24 dev eth0",
            "ip -n sandbox1 link set eth0 up",
        ] {
            host.command(line)?;
        }
        let server = host.run_in_sandbox(SERVER, || TcpListener::bind((Ipv4Addr::UNSPECIFIED, 80)))??;
        let mut setup = Self { candidate, host, previous, server, ports, times: Default::default() };
        // An unmeasured round creates the rules that all containers share.
        setup.round(false)?;
        Ok(setup)
    }

    /// Returns the call of portmap for a container. `address` is given for other containers than the measured one.
    fn operation(&self, verb: Verb, number: usize, address: Option<Ipv4Addr>) -> Operation {
        let endpoint = NumberedSandbox { number, sandbox: self.host.sandboxes()[SERVER].clone() };
        let mut previous = self.previous.clone();
        if let Some(address) = address {
            previous["ips"][0]["address"] = json!(format!("{address}/16"));
        }
        let mappings: Vec<Value> = (0..self.ports)
            .map(|at| json!({"hostPort": PORT + number + at, "containerPort": 80 + at, "protocol": "tcp"}))
            .collect();
        let mut configuration = json!({
            "cniVersion": "1.0.0",
            "name": "bench",
            "type": "portmap",
            "capabilities": {"portMappings": true},
            "runtimeConfig": {"portMappings": mappings},
        });
        if self.candidate.implementation == Implementation::Ours {
            configuration["backend"] = json!(self.candidate.network.backend);
        }
        let program = self.candidate.path.join("portmap");
        let invocation = self.candidate.invocation(program, &self.candidate.path, verb, &endpoint);
        Operation { steps: vec![(invocation, Some(configuration))], previous: Some(previous), pass_results: false }
    }

    /// Publishes ports of `count` other containers.
    fn fill(&self, count: usize) -> Result<()> {
        if self.candidate.network.backend == "iptables" {
            // Create the rules of the reference plugin directly, because it would need an hour.
            let rules = iptables_rules(count);
            return self.host.run(move || restore(&rules))?;
        }
        let additions: Vec<Operation> =
            (1..=count).map(|number| self.operation(Verb::Add, number, Some(address_of(number)))).collect();
        self.host.run(move || additions.iter().try_for_each(|addition| addition.run().map(drop)))?
    }

    /// Runs ADD and DEL.
    fn round(&mut self, is_measured: bool) -> Result<()> {
        for (verb, times) in [Verb::Add, Verb::Del].into_iter().zip(0..) {
            let operation = self.operation(verb, 0, None);
            let elapsed = self.host.run(move || operation.run())??.elapsed;
            if is_measured {
                self.times[times].push(elapsed);
            }
        }
        Ok(())
    }

    /// Publishes the port, and measures new connections from outside the host. The port is the last in all lists of
    /// rules.
    fn connections(&self) -> Result<Vec<Duration>> {
        let operation = self.operation(Verb::Add, 0, None);
        self.host.run(move || operation.run())??;
        let server = TcpListener::from(self.server.as_fd().try_clone_to_owned()?);
        let accepting: JoinHandle<Result<()>> = std::thread::spawn(move || {
            for _ in 0..=CONNECTIONS {
                server.accept().context("accept")?;
            }
            Ok(())
        });
        let target = SocketAddr::new(HOST.parse()?, u16::try_from(PORT)?);
        let times = self.host.run_in_sandbox(CLIENT, move || {
            let connect = |_| {
                let begin = Instant::now();
                let stream = TcpStream::connect_timeout(&target, Duration::from_secs(5));
                let elapsed = begin.elapsed();
                stream.with_context(|| format!("connect to {target}")).map(|_| elapsed)
            };
            (0..=CONNECTIONS).map(connect).collect::<Result<Vec<_>>>()
        })??;
        ensure!(accepting.join().is_ok_and(|done| done.is_ok()), "the server failed");
        // Discard the first connection, which includes neighbour resolution.
        Ok(times[1..].to_vec())
    }
}

/// Returns the address of another container.
fn address_of(number: usize) -> Ipv4Addr {
    Ipv4Addr::from_bits(0x0a58_1000 + u32::try_from(number).unwrap_or_default())
}

/// Returns the rules that the reference plugin creates for `count` containers.
fn iptables_rules(count: usize) -> String {
    let (mut chains, mut rules) = (String::from("*nat\n"), String::new());
    for number in 1..=count {
        let (chain, port, address) = (format!("CNI-DN-{number:021x}"), PORT + number, address_of(number));
        // Writing to a String cannot fail.
        let _ = writeln!(chains, ":{chain} - [0:0]");
        let _ = write!(
            rules,
            "-A CNI-HOSTPORT-DNAT -p tcp -m comment --comment \"dnat name: \\\"bench\\\" id: \\\"{number:064x}\\\"\" \
             -m multiport --dports {port} -j {chain}\n\
             -A {chain} -s 10.88.0.0/16 -p tcp -m tcp --dport {port} -j CNI-HOSTPORT-SETMARK\n\
             -A {chain} -s 127.0.0.1/32 -p tcp -m tcp --dport {port} -j CNI-HOSTPORT-SETMARK\n\
             -A {chain} -p tcp -m tcp --dport {port} -j DNAT --to-destination {address}:80\n",
        );
    }
    format!("{chains}{rules}COMMIT\n")
}

#[expect(clippy::disallowed_methods, reason = "setting up is done by iptables-restore")]
fn restore(rules: &str) -> Result<()> {
    let mut command = Command::new("iptables-restore");
    command.arg("--noflush").stdin(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().context("start iptables-restore")?;
    child.stdin.take().context("no pipe")?.write_all(rules.as_bytes())?;
    let output = child.wait_with_output()?;
    if !output.status.success() {
        bail!("iptables-restore: {}: {}", output.status, String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(())
}
