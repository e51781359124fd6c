//! The CPU time of TCP traffic between two network namespaces.
//!
//! One thread is client and server. The kernel forwards a packet within the system call that sends it, so the thread's
//! time has the whole path. The paths take turns about every millisecond, so that changes of the machine's speed affect
//! all of them.

use std::fs::File;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddrV4, TcpListener, TcpStream};
use std::os::fd::AsRawFd;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::sched::{CloneFlags, CpuSet, sched_getcpu, sched_setaffinity, setns};
use nix::sys::socket::{MsgFlags, send, setsockopt, sockopt};
use nix::time::{ClockId, clock_gettime};
use nix::unistd::Pid;

/// How often each path is measured with each kind of traffic.
const ROUNDS: usize = 300;
/// The kinds of traffic, each with the operations of one turn.
const KINDS: [(Operation, usize); 3] = [(Sockets::request, 60), (Sockets::new_connection, 12), (Sockets::upload, 8)];
/// The bytes of one upload.
const UPLOAD: usize = 256 * 1024;
const TIMEOUT: Duration = Duration::from_secs(5);

type Operation = fn(&mut Sockets) -> Result<()>;

/// The network path from a client to a server.
#[derive(Debug)]
pub struct Path {
    /// The network namespace of the client.
    pub client: File,
    /// The network namespace of the server.
    pub server: File,
    /// Where the client connects to.
    pub address: SocketAddrV4,
    /// The port at which the server listens.
    pub port: u16,
}

/// Requests, new connections and uploads in a second of CPU time.
pub type Rates = [f64; 3];

/// The sockets of one path.
struct Sockets {
    path: Path,
    listener: TcpListener,
    /// Both ends of the request connection and of the upload connection.
    connections: Vec<(TcpStream, TcpStream)>,
    buffer: Vec<u8>,
}

/// Measures all paths.
///
/// # Errors
/// If a client does not reach its server.
pub fn measure(paths: Vec<Path>) -> Result<Vec<Rates>> {
    measure_kinds(paths, KINDS, ROUNDS)
}

/// Like [`measure`], for a machine whose clocks count instructions, and so have almost no noise.
pub(crate) fn count_instructions(paths: Vec<Path>) -> Result<Vec<Rates>> {
    measure_kinds(paths, KINDS, 15)
}

/// Measures only the new connections of all paths.
pub(crate) fn measure_connections(paths: Vec<Path>) -> Result<Vec<f64>> {
    let [_, connections, _] = KINDS;
    Ok(measure_kinds(paths, [connections], ROUNDS)?.concat())
}

fn measure_kinds<const N: usize>(
    paths: Vec<Path>,
    kinds: [(Operation, usize); N],
    rounds: usize,
) -> Result<Vec<[f64; N]>> {
    // Use a new thread, so that no thread has to switch back to its original namespace.
    std::thread::spawn(move || measure_here(paths, kinds, rounds))
        .join()
        .ok()
        .context("the measurement has panicked")?
}

fn measure_here<const N: usize>(
    paths: Vec<Path>,
    kinds: [(Operation, usize); N],
    rounds: usize,
) -> Result<Vec<[f64; N]>> {
    let mut processor = CpuSet::new();
    processor.set(sched_getcpu()?)?;
    sched_setaffinity(Pid::from_raw(0), &processor)?;
    let mut all = paths.into_iter().map(Sockets::open).collect::<Result<Vec<_>>>()?;

    let count = all.len();
    let mut rates = vec![[0.0; N]; count];
    for (kind, (operation, repetitions)) in kinds.into_iter().enumerate() {
        let mut times = vec![Vec::new(); count];
        for round in 0..rounds {
            for index in (0..count).map(|turn| if round % 2 == 0 { turn } else { count - 1 - turn }) {
                times[index].push(all[index].take_turn(operation, repetitions)?);
            }
        }
        for (rates, mut times) in rates.iter_mut().zip(times) {
            times.sort_unstable();
            rates[kind] = repetitions as f64 / times[rounds / 2].as_secs_f64();
        }
    }
    Ok(rates)
}

#[expect(clippy::disallowed_methods, reason = "the thread ends in there")]
fn enter(netns: &File) -> Result<()> {
    Ok(setns(netns, CloneFlags::CLONE_NEWNET)?)
}

impl Sockets {
    fn open(path: Path) -> Result<Self> {
        enter(&path.server)?;
        let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, path.port))?;
        enter(&path.client)?;
        let mut sockets = Self { path, listener, connections: Vec::new(), buffer: vec![0; UPLOAD] };

        for _ in 0..2 {
            let (client, server) = sockets.connect()?;
            for stream in [&client, &server] {
                stream.set_nodelay(true)?;
                stream.set_read_timeout(Some(TIMEOUT))?;
                // Use Reno: other congestion control algorithms may pace by a timer, whose CPU time is not charged to
                // this thread.
                setsockopt(stream, sockopt::TcpCongestion, &"reno".into())?;
            }
            sockets.connections.push((client, server));
        }
        // Warm up, so that the TCP window has grown before the measurement.
        (0..32).try_for_each(|_| sockets.upload())?;
        Ok(sockets)
    }

    fn connect(&self) -> Result<(TcpStream, TcpStream)> {
        let address = self.path.address;
        let client =
            TcpStream::connect_timeout(&address.into(), TIMEOUT).with_context(|| format!("connect to {address}"))?;
        Ok((client, self.listener.accept()?.0))
    }

    fn take_turn(&mut self, operation: Operation, repetitions: usize) -> Result<Duration> {
        enter(&self.path.client)?;
        // Warm up the CPU caches.
        (0..repetitions / 4).try_for_each(|_| operation(self))?;

        let now = || clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).map(Duration::from);
        let start = now()?;
        (0..repetitions).try_for_each(|_| operation(self))?;
        Ok(now()? - start)
    }

    fn request(&mut self) -> Result<()> {
        exchange(&self.connections[0])
    }

    fn new_connection(&mut self) -> Result<()> {
        let connection = self.connect()?;
        exchange(&connection)?;
        // A reset leaves no socket in TIME_WAIT.
        Ok(setsockopt(&connection.0, sockopt::Linger, &nix::libc::linger { l_onoff: 1, l_linger: 0 })?)
    }

    fn upload(&mut self) -> Result<()> {
        let (client, server) = &mut self.connections[1];
        let mut left = UPLOAD;
        while left > 0 {
            let sent = send(client.as_raw_fd(), &self.buffer[..left], MsgFlags::MSG_DONTWAIT)?;
            ensure!(sent > 0, "the connection is closed");
            server.read_exact(&mut self.buffer[..sent])?;
            left -= sent;
        }
        Ok(())
    }
}

/// Sends one byte in each direction.
pub(crate) fn exchange((client, server): &(TcpStream, TcpStream)) -> Result<()> {
    for (mut sender, mut receiver) in [(client, server), (server, client)] {
        sender.write_all(b"?")?;
        receiver.read_exact(&mut [0])?;
    }
    Ok(())
}

/// Returns the heading of a table of [`row`]s.
#[must_use]
pub fn heading(case: &str) -> String {
    format!(
        "\n{:<64} {:>9} {:>12} {:>7}\n",
        format!("{case}: rate per CPU second"),
        "requests",
        "connections",
        "upload"
    )
}

/// Returns the line that compares two paths.
#[must_use]
pub fn row(what: &str, ours: Rates, other: Rates) -> String {
    let [requests, connections, upload] = std::array::from_fn(|kind| ours[kind] / other[kind]);
    format!("  {what:<62} {requests:>9.2} {connections:>12.2} {upload:>7.2}\n")
}
