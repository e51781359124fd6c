//! Runs child processes and collects their output: IPAM plugins, plugins called by `cnm`, iptables. Also has helpers
//! for the current process: its path, user id, signal mask and inherited file descriptors.
//!
//! On Linux 5.11 and later, a child inherits only the file descriptors 0 to 2.
//!
//! [`run`] returns as soon as the child has ended. It does not wait for the pipes to be closed, because a grandchild
//! may keep them open. Input that the child has not read is discarded. To notice the child's end, `run` polls a pidfd
//! (pidfd_open(2)) together with the pipes. Kernels before 5.3 have no pidfd, so there `run` does wait until stdout and
//! stderr are closed.

pub mod fork;

use std::ffi::{CStr, OsStr, OsString};
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{Child, ChildStderr, ChildStdin, ChildStdout, Command, ExitStatus, Stdio};
use std::ptr;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::libc;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, Signal};

/// A binary cannot be started while it is open for writing (`ETXTBSY`). These are the delays before each retry, in
/// milliseconds. Like the reference plugins, cnm tries six times in five seconds.
const BUSY_PAUSES: [u64; 5] = [20, 180, 800, 1500, 2500];

/// Returns the path with which this process was executed (`AT_EXECFN`, getauxval(3)). It may be relative, and the file
/// may have been replaced since.
///
/// Unlike reading `/proc/self/exe` this needs no system call.
#[must_use]
pub fn own_path() -> Option<&'static Path> {
    // SAFETY: the function only reads the auxiliary vector, which the kernel has put on the stack.
    let text = unsafe { libc::getauxval(libc::AT_EXECFN) };
    let text = ptr::with_exposed_provenance::<libc::c_char>(usize::try_from(text).ok()?);
    if text.is_null() {
        return None;
    }
    // SAFETY: `AT_EXECFN` points to a NUL-terminated string on the initial stack, which nothing changes while the
    // process runs.
    let bytes = unsafe { CStr::from_ptr(text) }.to_bytes();
    Some(Path::new(OsStr::from_bytes(bytes)))
}

/// Whether the effective user id of this process is 0.
#[must_use]
pub fn is_root() -> bool {
    nix::unistd::geteuid().is_root()
}

/// Replaces this process with a program (exec), which keeps the terminal. Returns only if exec fails.
pub fn replace_process(program: impl AsRef<OsStr>, arguments: impl IntoIterator<Item = OsString>) -> io::Error {
    #[expect(clippy::disallowed_methods, reason = "exec starts no child process")]
    Command::new(program).args(arguments).exec()
}

/// Like [`replace_process`], but the program reads `input` from its standard input. Only the first 4,096 bytes are
/// passed, which is the smallest capacity of a pipe.
pub fn replace_process_with_input(
    program: &Path,
    arguments: impl IntoIterator<Item = OsString>,
    input: &[u8],
) -> io::Result<!> {
    let (reader, mut writer) = io::pipe()?;
    io::Write::write_all(&mut writer, &input[..input.len().min(libc::PIPE_BUF)])?;
    drop(writer);

    nix::unistd::dup2_stdin(reader)?;
    Err(replace_process(program, arguments))
}

/// Limits for a child process, which is killed if it exceeds any of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The maximum number of bytes on stdout, and separately on stderr.
    pub output: usize,
    /// The timeout in wall-clock time. `None` means no timeout.
    pub time: Option<Duration>,
}

impl Default for Limits {
    fn default() -> Self {
        Self { output: 16 << 20, time: None }
    }
}

/// A program to run, with its arguments, environment and input.
#[derive(Debug, Clone, Copy)]
pub struct Call<'a> {
    /// Path of the program, also its `argv[0]`. Without a slash it is searched in `PATH`.
    pub program: &'a Path,
    /// Arguments, from `argv[1]`.
    pub arguments: &'a [&'a str],
    /// Environment variables that are added to the inherited ones, or replace them.
    pub variables: &'a [(&'a str, &'a str)],
    /// The input for the child's stdin. The child need not read all of it.
    pub stdin: &'a [u8],
    /// The child's timeout and output limit.
    pub limits: Limits,
}

impl<'a> Call<'a> {
    /// Creates a call of `program` without arguments, input or timeout.
    #[must_use]
    pub fn new(program: &'a Path) -> Self {
        Self { program, arguments: &[], variables: &[], stdin: &[], limits: Limits::default() }
    }
}

/// The output of a child and its exit status.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Output {
    /// Exit status or signal.
    pub status: ExitStatus,
    /// What the child wrote to stdout.
    pub stdout: Vec<u8>,
    /// What the child wrote to stderr.
    pub stderr: Vec<u8>,
}

impl Output {
    /// Formats the exit status as the reference plugins do: `exit status 1`, `signal: killed`.
    #[must_use]
    pub fn ending(&self) -> String {
        match (self.status.code(), self.status.signal()) {
            (Some(code), _) => format!("exit status {code}"),
            (None, Some(signal)) => format!("signal: {}", signal_name(signal)),
            (None, None) => self.status.to_string(),
        }
    }
}

/// Returns a signal's name as the reference plugins print it, for example `killed` for SIGKILL. These are Go's names.
fn signal_name(number: i32) -> String {
    match Signal::try_from(number) {
        Ok(Signal::SIGKILL) => "killed".into(),
        Ok(Signal::SIGTERM) => "terminated".into(),
        Ok(Signal::SIGINT) => "interrupt".into(),
        Ok(Signal::SIGSEGV) => "segmentation fault".into(),
        Ok(Signal::SIGABRT) => "aborted".into(),
        Ok(Signal::SIGPIPE) => "broken pipe".into(),
        Ok(other) => other.as_str().into(),
        Err(_) => number.to_string(),
    }
}

/// Runs a program and waits until it ends.
///
/// The child runs in the namespaces of the calling thread. The kernel kills the child as soon as that thread exits
/// (`PR_SET_PDEATHSIG`).
///
/// # Errors
/// If the program cannot be started, or was killed because it exceeded a limit (`TimedOut`, `FileTooLarge`). A non-zero
/// exit status is not an error; see [`Output::status`].
pub fn run(call: &Call<'_>) -> io::Result<Output> {
    restore_sigchld();
    let mut child = start(call, Stdio::piped())?;
    let output = Pipes::new(&mut child, call).and_then(Pipes::transfer);
    if output.is_err() {
        // Ignore an error: the child may have ended already.
        let _ = child.kill();
    }
    let status = child.wait()?;
    output.map(|(stdout, stderr)| Output { status, stdout, stderr })
}

/// Blocks SIGINT, SIGHUP, SIGQUIT and SIGTERM, so that this process is not ended in the middle of a change.
///
/// The children of [`run`] still receive these signals. So Ctrl-C ends such a child, and this process survives to
/// remove what the child has created.
pub fn block_termination_signals() -> io::Result<()> {
    let signals = [Signal::SIGINT, Signal::SIGHUP, Signal::SIGQUIT, Signal::SIGTERM];
    Ok(SigSet::from_iter(signals).thread_block()?)
}

/// Starts a program. Tries again if its file is open for writing.
#[expect(
    clippy::disallowed_methods,
    reason = "the only function that starts programs; the kernel does not tell when a file is closed"
)]
pub(crate) fn start(call: &Call<'_>, stderr: Stdio) -> io::Result<Child> {
    let mut command = Command::new(call.program);
    command.args(call.arguments).envs(call.variables.iter().copied());
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(stderr);
    let parent = Some(std::process::id());
    // SAFETY: the closure runs in the forked child before exec and makes four system calls. It neither allocates
    // nor takes a lock.
    unsafe { command.pre_exec(move || prepare_child(parent)) };
    for pause in BUSY_PAUSES.map(Duration::from_millis) {
        match command.spawn() {
            Err(error) if error.kind() == io::ErrorKind::ExecutableFileBusy => std::thread::sleep(pause),
            other => return other,
        }
    }
    command.spawn()
}

/// Prepares a forked child for exec, so that it inherits only the file descriptors 0 to 2. If the parent's PID is
/// given, also unblocks all signals, and makes the kernel kill the child when the parent exits.
pub(crate) fn prepare_child(parent: Option<u32>) -> io::Result<()> {
    if let Some(parent) = parent {
        nix::sys::prctl::set_pdeathsig(Signal::SIGKILL)?;
        // If the parent exited before the prctl(2) above, the kernel sends no death signal. So check that it is still
        // there.
        if nix::unistd::getppid().as_raw().cast_unsigned() != parent {
            return Err(Errno::ESRCH.into());
        }
        // The parent may have blocked signals (see `block_termination_signals`). Unblock them, because they would stay
        // blocked after exec.
        SigSet::empty().thread_set_mask()?;
    }
    // Set FD_CLOEXEC on the descriptors that the runtime has leaked to this process; cnm's own have it already. Ignore
    // the error of kernels before 5.11, which lack `CLOSE_RANGE_CLOEXEC`.
    // SAFETY: the call only sets a flag on descriptors; no memory is involved.
    unsafe { libc::syscall(libc::SYS_close_range, 3, libc::c_uint::MAX, libc::CLOSE_RANGE_CLOEXEC) };
    Ok(())
}

/// Lets SIGHUP, SIGINT and SIGTERM end this process even if it is the first process of a container, for which the
/// kernel discards signals without a handler.
pub fn end_on_signals_as_init() {
    extern "C" fn exit(signal: libc::c_int) {
        // SAFETY: _exit(2) may be called in a signal handler.
        unsafe { libc::_exit(128 + signal) }
    }
    if std::process::id() == 1 {
        for signal in [libc::SIGHUP, libc::SIGINT, libc::SIGTERM] {
            // SAFETY: the handler only ends the process.
            unsafe { libc::signal(signal, exit as extern "C" fn(libc::c_int) as libc::sighandler_t) };
        }
    }
}

/// Restores the default action of SIGCHLD if the signal is ignored.
///
/// If a runtime ignores SIGCHLD, the plugins that it starts inherit this setting. The kernel would then discard the
/// exit status of the plugin's children, and waiting for a child would fail.
fn restore_sigchld() {
    let mut current = std::mem::MaybeUninit::<libc::sigaction>::zeroed();
    // SAFETY: `sigaction` only writes the current action into `current`, which has the right type and size. All zeroes
    // are a valid value of that type. The default action runs no code of this process.
    unsafe {
        let is_known = libc::sigaction(libc::SIGCHLD, ptr::null(), current.as_mut_ptr()) == 0;
        if is_known && current.assume_init_ref().sa_sigaction == libc::SIG_IGN {
            libc::signal(libc::SIGCHLD, libc::SIG_DFL);
        }
    }
}

struct Pipes<'a> {
    /// The input that has not been written to the child yet.
    input: &'a [u8],
    stdin: Option<ChildStdin>,
    stdout: Option<ChildStdout>,
    stderr: Option<ChildStderr>,
    /// Readable when the child has ended. `None` on kernels before 5.3.
    pidfd: Option<OwnedFd>,
    stdout_bytes: Vec<u8>,
    stderr_bytes: Vec<u8>,
    output_limit: usize,
    deadline: Option<Instant>,
}

impl<'a> Pipes<'a> {
    fn new(child: &mut Child, call: &Call<'a>) -> io::Result<Self> {
        let pipes = Self {
            input: call.stdin,
            stdin: child.stdin.take(),
            stdout: child.stdout.take(),
            stderr: child.stderr.take(),
            pidfd: pidfd(child.id()).ok(),
            stdout_bytes: Vec::new(),
            stderr_bytes: Vec::new(),
            output_limit: call.limits.output,
            deadline: call.limits.time.map(|time| Instant::now() + time),
        };
        let [standard @ .., _pidfd] = pipes.descriptors();
        for descriptor in standard.into_iter().flatten() {
            fcntl(descriptor, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
        }
        Ok(pipes)
    }

    /// Returns the descriptors of stdin, stdout, stderr and the pidfd. A closed descriptor is `None`.
    fn descriptors(&self) -> [Option<BorrowedFd<'_>>; 4] {
        [
            self.stdin.as_ref().map(AsFd::as_fd),
            self.stdout.as_ref().map(AsFd::as_fd),
            self.stderr.as_ref().map(AsFd::as_fd),
            self.pidfd.as_ref().map(AsFd::as_fd),
        ]
    }

    /// Writes the child's input and reads its output until the child has ended. Returns the bytes of stdout and stderr.
    fn transfer(mut self) -> io::Result<(Vec<u8>, Vec<u8>)> {
        self.write()?;
        loop {
            let [is_stdin_ready, is_stdout_ready, is_stderr_ready, has_ended] = self.wait()?;
            if is_stdin_ready {
                self.write()?;
            }
            if is_stdout_ready || has_ended {
                read(&mut self.stdout, &mut self.stdout_bytes, self.output_limit)?;
            }
            if is_stderr_ready || has_ended {
                read(&mut self.stderr, &mut self.stderr_bytes, self.output_limit)?;
            }
            let output_closed = self.stdout.is_none() && self.stderr.is_none();
            if has_ended || (self.pidfd.is_none() && output_closed) {
                return Ok((self.stdout_bytes, self.stderr_bytes));
            }
        }
    }

    /// Waits until a descriptor is ready, a signal arrives or the timeout expires. Returns which of stdin, stdout,
    /// stderr and the pidfd are ready.
    fn wait(&self) -> io::Result<[bool; 4]> {
        let descriptors = self.descriptors();
        // One set of flags fits all descriptors: stdin only becomes writable, and the others only readable.
        let flags = PollFlags::POLLIN | PollFlags::POLLOUT;
        let mut polled: Vec<PollFd<'_>> = descriptors.iter().flatten().map(|fd| PollFd::new(*fd, flags)).collect();
        match poll(&mut polled, self.time_left()?) {
            Ok(_) | Err(Errno::EINTR) => {}
            Err(errno) => return Err(errno.into()),
        }
        // `POLLERR` and `POLLHUP` count as ready, too: the next read or write reports them.
        let mut ready = polled.iter().map(|polled| polled.any().unwrap_or(true));
        Ok(descriptors.map(|descriptor| descriptor.is_some() && ready.next().unwrap_or(false)))
    }

    /// Returns the time until the deadline, as a timeout for poll(2).
    fn time_left(&self) -> io::Result<PollTimeout> {
        let Some(deadline) = self.deadline else { return Ok(PollTimeout::NONE) };
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err(io::Error::new(io::ErrorKind::TimedOut, "the program took too long and was killed"));
        }
        // Round up to milliseconds. Otherwise poll(2) would return just before the deadline, and the loop would spin.
        Ok(PollTimeout::try_from(left + Duration::from_millis(1)).unwrap_or(PollTimeout::MAX))
    }

    /// Writes input until the pipe is full. Closes the pipe when everything was written, or when the child has closed
    /// its stdin.
    fn write(&mut self) -> io::Result<()> {
        while let Some(pipe) = &mut self.stdin {
            if self.input.is_empty() {
                self.stdin = None;
                break;
            }
            match pipe.write(self.input) {
                Ok(written) => self.input = &self.input[written..],
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::BrokenPipe => self.stdin = None,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

/// Reads a pipe until it would block. Closes the pipe at the end of file.
fn read(pipe: &mut Option<impl Read>, into: &mut Vec<u8>, limit: usize) -> io::Result<()> {
    let mut buffer = [0; 16 << 10];
    while let Some(open) = pipe {
        match open.read(&mut buffer) {
            Ok(0) => *pipe = None,
            Ok(length) if into.len() + length > limit => {
                let text = format!("the program printed more than {limit} bytes and was killed");
                return Err(io::Error::new(io::ErrorKind::FileTooLarge, text));
            }
            Ok(length) => into.extend_from_slice(&buffer[..length]),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Duplicates a file descriptor that this process has inherited, for example a listening socket from systemd.
///
/// # Errors
/// If there is no such descriptor.
pub fn inherited_descriptor(number: RawFd) -> io::Result<OwnedFd> {
    // SAFETY: this fcntl(2) call takes no pointers. On success, it returns a new descriptor that nothing else owns.
    unsafe {
        let copy = Errno::result(libc::fcntl(number, libc::F_DUPFD_CLOEXEC, 3))?;
        Ok(OwnedFd::from_raw_fd(copy))
    }
}

/// Takes ownership of all inherited file descriptors above 2. Call this before anything else opens a file.
///
/// # Errors
/// If the descriptors cannot be listed. The call can then be repeated.
pub fn take_inherited_descriptors() -> io::Result<Vec<OwnedFd>> {
    let names = crate::file::file_names(Path::new("/proc/self/fd"))?;
    let numbers = names.iter().filter_map(|name| name.parse::<RawFd>().ok()).filter(|number| *number > 2);
    // SAFETY: these fcntl(2) calls take no pointers. Rust opens every descriptor with FD_CLOEXEC. So a descriptor
    // without that flag is inherited, and no other value owns it.
    let take = |number| unsafe {
        (libc::fcntl(number, libc::F_GETFD) == 0).then(|| {
            libc::fcntl(number, libc::F_SETFD, libc::FD_CLOEXEC);
            OwnedFd::from_raw_fd(number)
        })
    };
    Ok(numbers.filter_map(take).collect())
}

/// Opens a pidfd for the process `id`: a descriptor that becomes readable when the process ends. Fails, for example,
/// if the process does not exist or the kernel is older than 5.3.
pub(crate) fn pidfd(id: u32) -> io::Result<OwnedFd> {
    // SAFETY: the call takes two integers; a result that is not negative is a new descriptor that nothing
    // else owns. The kernel sets close-on-exec on it.
    unsafe {
        let descriptor = Errno::result(libc::syscall(libc::SYS_pidfd_open, id, 0))?;
        Ok(OwnedFd::from_raw_fd(RawFd::try_from(descriptor).map_err(io::Error::other)?))
    }
}

#[cfg(test)]
mod tests;
