//! Finds, inspects and signals processes that are not children of this process.

use std::fs;
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use model::errno::is_temporary;
use nix::errno::Errno;
use nix::libc;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
pub use nix::sys::signal::Signal;
use nix::time::{ClockId, clock_gettime};

use crate::file::{file_names, is_same_file};
use crate::process::pidfd;

/// How long to wait for a process to exit after a signal.
const END_TIMEOUT_MS: u16 = 10_000;

/// A handle of a process. It holds a pidfd, so signals never reach another process that reuses the PID.
#[derive(Debug)]
pub struct RunningProcess {
    id: u32,
    pidfd: OwnedFd,
}

/// Lists all processes in `/proc`.
pub fn list() -> io::Result<impl Iterator<Item = RunningProcess>> {
    let names = file_names(Path::new("/proc"))?;
    Ok(names.into_iter().filter_map(|name| RunningProcess::open(name.parse().ok()?, &[])))
}

/// Finds the processes in this network namespace whose first arguments after the program's name are `arguments`.
pub fn find_by_arguments(arguments: &[&str]) -> io::Result<Vec<RunningProcess>> {
    let mut processes = Vec::new();
    for name in file_names(Path::new("/proc"))? {
        if let Ok(id) = name.parse()
            && let Some(process) = RunningProcess::try_open(id, arguments)?
            && let Some(netns) = unless_out_of_reach(fs::read_link(process.path("ns/net")))?
            && netns == fs::read_link("/proc/thread-self/ns/net")?
        {
            processes.push(process);
        }
    }
    Ok(processes)
}

/// Reads `/proc/PID/cmdline` or `/proc/PID/environ`: the command line with the program's name, or each `NAME=VALUE`.
pub fn read_words(path: impl AsRef<Path>) -> io::Result<Vec<String>> {
    Ok(String::from_utf8_lossy(&fs::read(path)?).split_terminator('\0').map(str::to_owned).collect())
}

/// Converts the outcome of examining a process to `None` if the process has ended, or is hidden from this process. Only
/// a temporary error stays an error.
fn unless_out_of_reach<T>(outcome: io::Result<T>) -> io::Result<Option<T>> {
    match outcome {
        Err(error) if is_temporary(&error) => Err(error),
        outcome => Ok(outcome.ok()),
    }
}

impl RunningProcess {
    /// Like [`Self::try_open`], but also returns `None` after an error.
    #[must_use]
    pub fn open(id: u32, arguments: &[&str]) -> Option<Self> {
        Self::try_open(id, arguments).ok().flatten()
    }

    /// Opens the process `id`. Returns `None` if it does not exist, or its arguments do not begin with `arguments`.
    pub fn try_open(id: u32, arguments: &[&str]) -> io::Result<Option<Self>> {
        // Open the pidfd first, and check the arguments afterwards. In the opposite order, an unrelated process could
        // reuse the PID between the two steps, and would then get the signals.
        let Some(pidfd) = unless_out_of_reach(pidfd(id))? else { return Ok(None) };
        let process = Self { id, pidfd };
        let is_wanted = arguments.is_empty() || process.has_arguments(arguments)?;
        Ok(is_wanted.then_some(process))
    }

    /// Returns the process id.
    #[must_use]
    pub const fn id(&self) -> u32 {
        self.id
    }

    /// Returns the path `/proc/PID/NAME`.
    #[must_use]
    pub fn path(&self, name: &str) -> PathBuf {
        format!("/proc/{}/{name}", self.id).into()
    }

    /// Returns the process's arguments, without `argv[0]`. The list is empty if they cannot be read.
    #[must_use]
    pub fn arguments(&self) -> Vec<String> {
        self.read_arguments().unwrap_or_default()
    }

    pub(crate) fn read_arguments(&self) -> io::Result<Vec<String>> {
        Ok(read_words(self.path("cmdline"))?.into_iter().skip(1).collect())
    }

    fn has_arguments(&self, first: &[&str]) -> io::Result<bool> {
        let arguments = unless_out_of_reach(self.read_arguments())?.unwrap_or_default();
        Ok(arguments.get(..first.len()).is_some_and(|arguments| arguments == first))
    }

    /// Whether the process is in the same namespace as the calling thread. `kind` is a name in `/proc/PID/ns`.
    #[must_use]
    pub fn shares_namespace(&self, kind: &str) -> bool {
        is_same_file(&self.path(&format!("ns/{kind}")), Path::new(&format!("/proc/thread-self/ns/{kind}")))
    }

    /// Returns a field of `/proc/PID/status`. `None` if the process has ended.
    #[must_use]
    pub fn status(&self, field: &str) -> Option<String> {
        let status = fs::read_to_string(self.path("status")).ok()?;
        status.lines().find_map(|line| Some(line.strip_prefix(field)?.strip_prefix(':')?.trim().to_owned()))
    }

    /// Returns the CPU time of the process's main thread, in clock ticks. `None` if the process has ended.
    #[must_use]
    pub fn main_thread_ticks(&self) -> Option<u64> {
        let stat = fs::read_to_string(self.path(&format!("task/{}/stat", self.id))).ok()?;
        // `utime` and `stime` are the 12th and 13th field after the name, which may contain spaces.
        let (_, fields) = stat.rsplit_once(") ")?;
        fields.split(' ').skip(11).take(2).map(|ticks| ticks.parse::<u64>().ok()).sum()
    }

    /// Returns the path of the process's control group (cgroup v2).
    #[must_use]
    pub fn control_group(&self) -> Option<String> {
        let groups = fs::read_to_string(self.path("cgroup")).ok()?;
        groups.lines().find_map(|line| line.strip_prefix("0::")).map(str::to_owned)
    }

    /// Returns the name of the systemd service in which the process runs.
    #[must_use]
    pub fn service(&self) -> Option<String> {
        let groups = fs::read_to_string(self.path("cgroup")).ok()?;
        let mut names = groups.lines().filter_map(|line| line.rsplit('/').next());
        names.find(|name| name.ends_with(".service")).map(Into::into)
    }

    /// Sends a signal. It is no error if the process has ended.
    ///
    /// # Errors
    /// If the caller has no permission to signal the process.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        // SAFETY: the arguments are an open descriptor, integers, and a null `siginfo_t` pointer, which
        // pidfd_send_signal(2) allows.
        let result = unsafe {
            let none = std::ptr::null::<libc::siginfo_t>();
            libc::syscall(libc::SYS_pidfd_send_signal, self.pidfd.as_raw_fd(), signal as libc::c_int, none, 0)
        };
        match Errno::result(result) {
            Ok(_) | Err(Errno::ESRCH) => Ok(()),
            Err(errno) => Err(errno.into()),
        }
    }

    /// Ends the process with a signal, and waits until it has ended.
    ///
    /// # Errors
    /// If the caller has no permission to signal the process, or the process does not exit within ten seconds.
    pub fn end(&self, signal: Signal) -> io::Result<()> {
        self.signal(signal)?;
        let mut polled = [PollFd::new(self.pidfd.as_fd(), PollFlags::POLLIN)];
        if poll(&mut polled, PollTimeout::from(END_TIMEOUT_MS))? > 0 {
            return Ok(());
        }
        let advice = "check its state with `ps`, and try again once it has exited";
        let message = format!("process {} did not exit after {signal}; {advice}", self.id);
        Err(io::Error::new(io::ErrorKind::TimedOut, message))
    }
}

/// Returns the `/proc/PID` directories of the processes for which [`is_process_named`] is true.
pub fn processes_named(name: &str) -> Vec<String> {
    processes_matching(|other| other == name)
}

/// Like [`processes_named`], for all names that `is_wanted` accepts.
pub fn processes_matching(is_wanted: impl Fn(&str) -> bool) -> Vec<String> {
    let entries = file_names(Path::new("/proc")).unwrap_or_default();
    entries.iter().map(|entry| format!("/proc/{entry}")).filter(|process| has_name(process, &is_wanted)).collect()
}

/// Returns when the process with the directory `/proc/PID` has started.
pub fn start_time(process: &str) -> io::Result<SystemTime> {
    /// The unit of the times in `/proc/PID/stat`, on all architectures that cnm supports.
    const TICK: Duration = Duration::from_millis(10);
    /// The position of the field `starttime` after the process's name, which may contain spaces.
    const POSITION: usize = 19;

    let stat = fs::read_to_string(format!("{process}/stat"))?;
    let ticks = stat.rsplit_once(')').and_then(|(_, fields)| fields.split_whitespace().nth(POSITION)?.parse().ok());
    let ticks: u64 = ticks.ok_or(io::ErrorKind::InvalidData)?;
    let uptime = Duration::from(clock_gettime(ClockId::CLOCK_BOOTTIME)?);
    Ok(SystemTime::now() - uptime + TICK.mul_f64(ticks as f64))
}

/// Whether the process with the directory `/proc/PID` is called `name`, and runs as root.
///
/// A process counts only if it is in the same network namespace and the same user namespace as the calling process.
/// That leaves out rootless container engines, and engines that run inside a container.
#[must_use]
pub fn is_process_named(process: &str, name: &str) -> bool {
    has_name(process, |other| other == name)
}

fn has_name(process: &str, is_wanted: impl Fn(&str) -> bool) -> bool {
    let inode = |path: &str| fs::metadata(path).ok().map(|metadata| metadata.ino());
    let is_shared = |kind| inode(&format!("{process}/ns/{kind}")) == inode(&format!("/proc/self/ns/{kind}"));
    fs::read_to_string(format!("{process}/comm")).is_ok_and(|comm| is_wanted(comm.trim_end()))
        && fs::metadata(process).is_ok_and(|metadata| metadata.uid() == 0)
        && is_shared("net")
        && is_shared("user")
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "another process than those of this crate is needed")]
    fn a_process_is_recognised_by_its_arguments_and_can_be_killed() {
        let arguments = ["-u", "-", "/dev/null"];
        let mut child =
            Command::new("cat").args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        // The kernel shows the arguments a moment after the program was started.
        child.stdin.as_mut().unwrap().write_all(b"x").unwrap();
        child.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        assert!(RunningProcess::open(child.id(), &["-"]).is_none());
        assert!(RunningProcess::open(child.id(), &["-u", "-", "/dev/null", "-"]).is_none());
        let process = RunningProcess::open(child.id(), &["-u"]).unwrap();
        assert_eq!(find_by_arguments(&arguments).unwrap().len(), 1);
        process.end(Signal::SIGKILL).unwrap();
        child.wait().unwrap();
        process.signal(Signal::SIGHUP).unwrap();
        assert!(find_by_arguments(&arguments).unwrap().is_empty());
    }
}
