//! Child processes, and waiting with a timeout.

use std::io::Write;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// After this time a test gives up waiting for a process. nextest ends a test after 15 minutes.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(180);

/// After this time [`eventually`] gives up. While other tests run, firewalld needs five seconds to start.
pub(crate) const CONDITION_TIMEOUT: Duration = Duration::from_secs(30);

/// The pauses of [`eventually`] grow, because most conditions start programs, which take CPU time from other tests.
const MIN_PAUSE: Duration = Duration::from_millis(5);
const MAX_PAUSE: Duration = Duration::from_millis(250);

/// Repeats `ask` until it returns `Ok`, for at most 30 seconds.
///
/// # Panics
/// If the wait times out. The message has the last error of `ask`.
pub fn eventually<T>(what: &str, ask: impl FnMut() -> Result<T, String>) -> T {
    repeat(CONDITION_TIMEOUT, ask).unwrap_or_else(|why| panic!("{what}: {why}"))
}

/// Like [`eventually`], for a test that goes on after a timeout.
///
/// # Errors
/// Returns the last error of `ask`.
pub fn try_eventually<T>(ask: impl FnMut() -> Result<T, String>) -> Result<T, String> {
    repeat(CONDITION_TIMEOUT, ask)
}

/// Repeats `ask` until it returns `Ok`, or until `limit` has passed.
///
/// # Errors
/// Returns the last error of `ask`.
#[expect(clippy::disallowed_methods, reason = "not every condition has an event; the number of repetitions is limited")]
pub(crate) fn repeat<T>(limit: Duration, mut ask: impl FnMut() -> Result<T, String>) -> Result<T, String> {
    let start = Instant::now();
    loop {
        match ask() {
            Err(_) if start.elapsed() < limit => thread::sleep((start.elapsed() / 4).clamp(MIN_PAUSE, MAX_PAUSE)),
            answer => return answer,
        }
    }
}

/// A process that has ended.
#[derive(Debug, Clone)]
pub struct Finished {
    /// Program and arguments, for messages.
    pub command: String,
    /// Exit status or signal.
    pub status: ExitStatus,
    /// Standard output. Empty if it was not collected.
    pub stdout: Vec<u8>,
    /// Standard error.
    pub stderr: Vec<u8>,
}

impl Finished {
    /// Standard output as text.
    #[must_use]
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.stdout).into_owned()
    }

    /// Standard error as text.
    #[must_use]
    pub fn error_text(&self) -> String {
        String::from_utf8_lossy(&self.stderr).into_owned()
    }

    /// Returns the standard output of a process that must have succeeded.
    ///
    /// # Panics
    /// If the process has failed.
    #[must_use]
    #[track_caller]
    pub fn expect_success(&self) -> String {
        assert!(self.status.success(), "`{}` failed ({}): {}", self.command, self.status, self.error_text());
        self.text()
    }
}

/// A running process. If it is dropped without [`Running::finish`], it is killed.
#[derive(Debug)]
pub struct Running {
    command: String,
    pid: Pid,
    done: Option<Receiver<std::io::Result<Finished>>>,
    /// The thread that waits for the process.
    collector: JoinHandle<()>,
}

impl Running {
    /// Starts `command` in the calling thread's namespaces with `input` on its standard input. Its output is collected,
    /// unless the caller has redirected it.
    ///
    /// # Panics
    /// If the program cannot be started. The message says which package it is in.
    #[track_caller]
    pub(crate) fn start(command: &mut Command, input: Option<Vec<u8>>) -> Self {
        let program = command.get_program().to_string_lossy().into_owned();
        let arguments: Vec<String> = command.get_args().map(|text| text.to_string_lossy().into_owned()).collect();
        let line = format!("{program} {}", arguments.join(" "));
        if input.is_some() {
            command.stdin(Stdio::piped());
        }
        let child = match command.spawn() {
            Ok(child) => child,
            Err(error) => panic!("cannot start `{line}`: {error}; {}", install_hint(&program)),
        };
        let pid = Pid::from_raw(i32::try_from(child.id()).expect("a process id fits"));
        let (tell, done) = channel();
        let name = line.clone();
        let collector = thread::spawn(move || {
            // Sending fails only if the test has stopped waiting.
            let _ = tell.send(collect(name, child, input));
        });
        Self { command: line, pid, done: Some(done), collector }
    }

    /// Returns the process id.
    #[must_use]
    pub fn pid(&self) -> i32 {
        self.pid.as_raw()
    }

    /// Whether the process is still running.
    #[must_use]
    pub fn is_running(&self) -> bool {
        !self.collector.is_finished()
    }

    /// Sends a signal, unless the process has exited: its PID may then belong to a process of another test.
    pub fn signal(&self, signal: Signal) {
        if self.is_running() {
            // Ignore ESRCH: the process may have just exited.
            let _ = kill(self.pid, signal);
        }
    }

    /// Waits until the process ends.
    ///
    /// # Panics
    /// If the process does not end in time. It is killed first.
    #[must_use]
    #[track_caller]
    pub fn finish(mut self) -> Finished {
        let done = self.done.take().expect("finished only once");
        match done.recv_timeout(TIMEOUT) {
            Ok(result) => result.unwrap_or_else(|error| panic!("`{}`: {error}", self.command)),
            Err(_) => {
                self.signal(Signal::SIGKILL);
                let _ = done.recv_timeout(TIMEOUT);
                panic!("`{}` does not end", self.command)
            }
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(done) = self.done.take() {
            self.signal(Signal::SIGKILL);
            let _ = done.recv_timeout(TIMEOUT);
        }
    }
}

/// Writes the input, reads the whole output and waits for the end.
fn collect(command: String, mut child: Child, input: Option<Vec<u8>>) -> std::io::Result<Finished> {
    let feeder = child.stdin.take().zip(input).map(|(mut pipe, bytes)| {
        thread::spawn(move || {
            // Ignore the error: a process need not read all of its input.
            let _ = pipe.write_all(&bytes);
        })
    });
    let output = child.wait_with_output()?;
    if let Some(feeder) = feeder {
        let _ = feeder.join();
    }
    Ok(Finished { command, status: output.status, stdout: output.stdout, stderr: output.stderr })
}

/// Returns the command that installs the Debian package of a program.
pub(crate) fn install_hint(program: &str) -> String {
    let name = program.rsplit('/').next().unwrap_or(program);
    let package = match name {
        "ip" | "bridge" | "ss" | "tc" => "iproute2",
        "nft" => "nftables",
        "iptables" | "ip6tables" | "iptables-save" | "ip6tables-save" => "iptables",
        "ping" => "iputils-ping",
        "strace" => "strace",
        "tcpdump" => "tcpdump",
        "containerd" | "ctr" => "containerd",
        "runc" => "runc",
        "podman" => "podman",
        "conntrack" => "conntrack",
        "ethtool" => "ethtool",
        "iperf3" => "iperf3",
        "busybox" => "busybox-static",
        "vtysh" => "frr",
        "aardvark-dns" => "aardvark-dns",
        "dnsmasq" => "dnsmasq-base",
        _ => return format!("is {program} there and executable?"),
    };
    format!("install it with: apt-get install --no-install-recommends {package}")
}
