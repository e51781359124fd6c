//! Services on a host with many clients: how long a query waits, and what a change costs the resolver and the watcher.

use std::fmt::Write;
use std::net::{Ipv4Addr, TcpListener, TcpStream, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use nix::unistd::Pid;

use crate::host::Host;
use crate::services::{cpu_time, find_resolver, median, open_dns_socket, receive_address, send_query, wait_until_idle};

/// The name of this benchmark case in the report.
const CASE: &str = "services on one host";

const CLIENTS: usize = 200;
/// The number of clients at the first measurement of the watcher.
const FEW_CLIENTS: usize = 20;
const SERVICES: usize = 10;
/// The sandboxes after the clients: three replicas of all services, a container without virtual addresses, and a job.
const REPLICAS: [usize; 3] = [CLIENTS, CLIENTS + 1, CLIENTS + 2];
const BYSTANDER: usize = CLIENTS + 3;
const JOB: usize = CLIENTS + 4;
/// The replica that leaves. It serves only the first service.
const LEAVING: usize = REPLICAS[2];
const PORT: u16 = 80;
const REPETITIONS: usize = 5;
/// How long the watcher gets for one connect or disconnect. It looks at the saved results once a second.
const WATCHER_TIME: Duration = Duration::from_millis(1500);
const QUERY_INTERVAL: Duration = Duration::from_millis(1);

/// A host with the network `shop` and a watcher.
struct BusyHost {
    host: Host,
    cnm: PathBuf,
    watcher: Child,
}

/// Measures the binaries in a directory, and returns a table.
///
/// # Errors
/// If a set-up fails.
pub fn run(directory: &Path) -> Result<String> {
    let host = BusyHost::new(directory)?;
    (0..FEW_CLIENTS).try_for_each(|client| host.cnm(&format!("connect shop sandbox{client}")))?;
    let watcher_with_few = host.measure_watcher()?;
    (FEW_CLIENTS..CLIENTS).try_for_each(|client| host.cnm(&format!("connect shop sandbox{client}")))?;
    let watcher_with_all = host.measure_watcher()?;

    let (address, longest_wait) = host.measure_first_lookups()?;
    let (with_tcp, late_connections) = host.measure_drains(address)?;
    for client in 0..CLIENTS {
        let send = move || UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?.send_to(b"", (address, PORT));
        host.host.run_in_sandbox(client, send)??;
    }
    let (with_udp, _) = host.measure_drains(address)?;

    let mut table = format!("\n{CASE}, {CLIENTS} clients with {SERVICES} virtual addresses each\n");
    for (what, milliseconds) in [
        ("longest wait of another container's query during all first lookups", longest_wait),
        ("a replica leaves, TCP clients: CPU time of cnm-resolver", with_tcp),
        ("a replica leaves, UDP clients: CPU time of cnm-resolver", with_udp),
        (&format!("a connect beside {FEW_CLIENTS} clients: CPU time of the watcher"), watcher_with_few),
        (&format!("a connect beside {CLIENTS} clients: CPU time of the watcher"), watcher_with_all),
    ] {
        writeln!(table, "  {what:<68}{milliseconds:>9.1} ms")?;
    }
    writeln!(table, "  {:<68}{late_connections:>7}", "connections to a replica after `cnm drain` has returned")?;
    Ok(table)
}

impl BusyHost {
    #[expect(clippy::disallowed_methods, reason = "the watcher runs until the host is dropped")]
    fn new(directory: &Path) -> Result<Self> {
        let host = Host::new(JOB + 1)?;
        let cnm = directory.join("cnm");
        let mut command = Command::new(&cnm);
        command.args(["repair", "--watch"]).env("NETCONFPATH", "/run/networks").stderr(Stdio::null());
        let watcher = host.run(move || command.spawn())?.context("start the watcher")?;

        let host = Self { host, cnm, watcher };
        host.cnm("network create --subnet 10.94.0.0/16 shop")?;
        for replica in REPLICAS {
            let count = if replica == LEAVING { 1 } else { SERVICES };
            let aliases: String = (0..count).map(|service| format!(" --alias s{service}")).collect();
            host.cnm(&format!("connect shop sandbox{replica}{aliases}"))?;
        }
        host.cnm(&format!("connect shop sandbox{BYSTANDER}"))?;
        Ok(host)
    }

    fn cnm(&self, arguments: &str) -> Result<()> {
        self.host.script(&format!("exec {} {arguments} >/dev/null", self.cnm.display()), "").map(drop)
    }

    /// Returns the watcher's CPU time for a connect, in milliseconds. That includes its idle cost meanwhile.
    #[expect(clippy::disallowed_methods, reason = "the watcher does not report when it is idle")]
    fn measure_watcher(&self) -> Result<f64> {
        let watcher = Pid::from_raw(self.watcher.id().cast_signed());
        let mut times = Vec::new();
        for _ in 0..REPETITIONS {
            thread::sleep(WATCHER_TIME);
            let start = cpu_time(watcher)?;
            self.cnm(&format!("connect shop sandbox{JOB}"))?;
            thread::sleep(WATCHER_TIME);
            times.push(milliseconds(cpu_time(watcher)? - start));
            self.cnm(&format!("disconnect shop sandbox{JOB}"))?;
        }
        Ok(median(times.into_iter()))
    }

    /// Lets all clients resolve all services at once, as after a boot. Returns the address of the first service, and
    /// the longest wait of the bystander's queries in milliseconds.
    fn measure_first_lookups(&self) -> Result<(Ipv4Addr, f64)> {
        let sockets = (0..CLIENTS).map(|client| open_dns_socket(&self.host, client)).collect::<Result<Vec<_>>>()?;
        let bystander = open_dns_socket(&self.host, BYSTANDER)?;
        let look_up_all = || {
            let mut address = Ipv4Addr::UNSPECIFIED;
            for service in (0..SERVICES).rev() {
                // Every release knows this form of the name.
                sockets.iter().try_for_each(|socket| send_query(socket, &format!("vip.s{service}")))?;
                for socket in &sockets {
                    address = receive_address(socket)?;
                }
            }
            anyhow::Ok(address)
        };

        let is_done = AtomicBool::new(false);
        thread::scope(|scope| {
            let waits = scope.spawn(|| find_longest_wait(&bystander, &is_done));
            let address = look_up_all();
            is_done.store(true, Ordering::Relaxed);
            Ok((address?, milliseconds(waits.join().ok().context("the bystander has panicked")??)))
        })
    }

    /// Drains a replica of the service at `address`, to which each client has just connected. Returns the resolver's
    /// CPU time in milliseconds, and the number of connections that the replica has got afterwards.
    fn measure_drains(&self, address: Ipv4Addr) -> Result<(f64, usize)> {
        let resolver = find_resolver(&self.host)?;
        let listen = |replica| anyhow::Ok(self.host.run_in_sandbox(replica, || TcpListener::bind(("0.0.0.0", PORT)))??);
        let listeners = REPLICAS.into_iter().map(listen).collect::<Result<Vec<_>>>()?;
        listeners.iter().try_for_each(|listener| listener.set_nonblocking(true))?;
        // Returns the number of connections that the last replica gets.
        let connect_all = || {
            let mut count = 0;
            for client in (0..CLIENTS).rev() {
                self.host.run_in_sandbox(client, move || TcpStream::connect((address, PORT)))??;
                let accepted = listeners.iter().map(|listener| listener.incoming().map_while(Result::ok).count());
                count += Vec::from_iter(accepted)[REPLICAS.len() - 1];
            }
            anyhow::Ok(count)
        };

        let mut times = Vec::new();
        let mut late_connections = 0;
        for _ in 0..REPETITIONS {
            ensure!(connect_all()? > 0, "the replica gets no connections before it is drained");
            let start = wait_until_idle(resolver)?;
            self.cnm(&format!("drain sandbox{LEAVING}"))?;
            late_connections += connect_all()?;
            times.push(milliseconds(wait_until_idle(resolver)? - start));
            self.cnm(&format!("drain --undo sandbox{LEAVING}"))?;
            wait_until_idle(resolver)?;
        }
        Ok((median(times.into_iter()), late_connections))
    }
}

impl Drop for BusyHost {
    fn drop(&mut self) {
        // The resolver ends with the last container.
        let ended = self.watcher.kill().and_then(|()| self.watcher.wait()).map_err(anyhow::Error::from);
        if let Err(error) = ended.and_then(|_| self.cnm("network rm --force shop")) {
            eprintln!("cannot clean up: {error}");
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "the pause between two queries")]
fn find_longest_wait(socket: &UdpSocket, is_done: &AtomicBool) -> Result<Duration> {
    let mut longest = Duration::ZERO;
    while !is_done.load(Ordering::Relaxed) {
        let start = Instant::now();
        send_query(socket, &format!("sandbox{BYSTANDER}"))?;
        receive_address(socket)?;
        longest = longest.max(start.elapsed());
        thread::sleep(QUERY_INTERVAL);
    }
    Ok(longest)
}

fn milliseconds(time: Duration) -> f64 {
    time.as_secs_f64() * 1000.0
}
