//! Starts and upgrades cnm's daemons, such as the DNS server `cnm-resolver` and the DHCP client.
//!
//! A plugin starts a daemon when it needs one ([`Daemon::start`]). A running daemon watches its own binary
//! ([`watch_binary`]). When an upgrade has replaced that file, the daemon executes the new binary
//! ([`NewBinary::execute`]).

use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use std::{env, thread};

use model::errno::is_temporary;
use nix::fcntl::{FcntlArg, FdFlag, OFlag, fcntl, open};
use nix::sys::signal::SigSet;
use nix::sys::stat::Mode;

use crate::log::{self, DAEMON_NAME};
use crate::process::{self, Call, Limits, own_path, prepare_child};
use crate::programs;
use crate::user_namespace::is_in_user_namespace;

/// The timeout for the start of a daemon. For comparison, the DNS server `cnm-resolver` starts in half a second on a
/// host with 1,000 containers.
const START_TIMEOUT: Duration = Duration::from_secs(20);
/// How often a starting daemon is polled for readiness.
const READY_INTERVAL: Duration = Duration::from_millis(1);
/// How often a daemon checks whether its binary was replaced.
pub const UPGRADE_INTERVAL: Duration = Duration::from_secs(1);
/// The only environment variables that a daemon inherits. `systemd-run --user` needs them.
const INHERITED_VARIABLES: [&str; 2] = ["XDG_RUNTIME_DIR", "DBUS_SESSION_BUS_ADDRESS"];

/// Whether systemd runs (`sd_booted(3)`). After a temporary error, assumes that it does, so that a call of `systemctl`
/// decides.
#[must_use]
pub fn has_systemd() -> bool {
    Path::new("/run/systemd/system").try_exists().unwrap_or_else(|error| is_temporary(&error))
}

/// Whether [`Daemon::start`] has started this process.
#[must_use]
pub fn is_started_on_demand() -> bool {
    env::var_os(DAEMON_NAME).is_some()
}

/// A daemon that runs as long as containers need it.
#[derive(Debug, Clone, Copy)]
pub struct Daemon<'a> {
    /// The daemon's name in the log, and the prefix of its systemd unit.
    pub name: &'a str,
    /// The path of the daemon's binary.
    pub program: &'a Path,
    /// The daemon's command line arguments.
    pub arguments: &'a [&'a str],
    /// The file that receives the daemon's output. A daemon that runs as a systemd service logs to the journal instead.
    pub log: &'a Path,
}

impl Daemon<'_> {
    /// Starts the daemon in the background, and waits until `is_ready` returns true.
    ///
    /// # Errors
    /// If the daemon exits with a failure, the error contains the daemon's output. If the daemon is not ready in time,
    /// the error is `TimedOut`.
    pub fn start(&self, mut is_ready: impl FnMut() -> bool) -> io::Result<()> {
        let program = std::path::absolute(self.program)?.into_os_string();
        let direct_command: Vec<OsString> =
            [program].into_iter().chain(self.arguments.iter().map(Into::into)).collect();

        // The empty prefix starts the daemon without systemd.
        for prefix in self.systemd_run_prefixes().into_iter().chain([Vec::new()]) {
            let command = [prefix, direct_command.clone()].concat();
            if wait_until_ready(self.spawn(&command)?, &mut is_ready)? {
                return Ok(());
            }
        }
        Err(io::Error::other(fs::read_to_string(self.log).unwrap_or_default().trim()))
    }

    /// Returns the `systemd-run` prefixes that start the daemon in its own unit, in the order in which to try them.
    ///
    /// Without its own unit, the daemon would be killed when systemd stops the caller's unit or login session. There
    /// are two types of units:
    ///
    /// - systemd restarts a service after a crash. But a service runs in systemd's namespaces, and systemd must be
    ///   allowed to execute the binary, which SELinux may deny.
    /// - A scope keeps the caller's namespaces and permissions. Without its default dependencies, the scope outlives
    ///   the containers at a shutdown.
    fn systemd_run_prefixes(&self) -> Vec<Vec<OsString>> {
        if !has_systemd() {
            return Vec::new();
        }
        let Ok(systemd_run) = programs::find("systemd-run", "systemd") else { return Vec::new() };
        let namespace = |process: &str, kind: &str| fs::read_link(format!("/proc/{process}/ns/{kind}")).ok();
        let shares_systemd_namespaces = ["mnt", "net", "pid", "user"]
            .into_iter()
            .all(|kind| namespace("self", kind).is_some_and(|inode| Some(inode) == namespace("1", kind)));

        let name = self.name;
        let mut units = Vec::new();
        if shares_systemd_namespaces {
            // With `Type=exec`, systemd-run fails if the binary cannot be executed. The exit status is 203 then.
            units.push(format!(
                "--unit={name}-{} --setenv={DAEMON_NAME}={name} -pSyslogIdentifier={name} -pLimitNOFILE=524288 \
                 -pType=exec -pRestart=on-failure -pRestartPreventExitStatus=203 -pRestartSec=300ms \
                 -pStartLimitIntervalSec=0",
                std::process::id()
            ));
        }
        if is_in_user_namespace() && !shares_systemd_namespaces {
            // The caller is rootless, so use the user's instance of systemd. A shutdown stops all its other slices.
            units.push("--user --scope --slice=-.slice -pDefaultDependencies=no".to_owned());
        } else {
            units.push("--scope -pDefaultDependencies=no".to_owned());
        }

        let mut prefixes = Vec::new();
        for options in units {
            let mut prefix = vec![systemd_run.clone().into_os_string(), "--quiet".into(), "--collect".into()];
            prefix.extend(options.split(' ').map(OsString::from));
            prefixes.push(prefix);
        }
        prefixes
    }

    /// Starts a command in a session of its own, without the environment and the OOM score of the container runtime.
    fn spawn(&self, command: &[OsString]) -> io::Result<Child> {
        let log = File::options().append(true).create(true).open(self.log)?;
        log.set_len(0)?;
        #[expect(clippy::disallowed_methods, reason = "the daemon writes to its log, not to the plugin's stdout")]
        let mut daemon = Command::new(&command[0]);
        daemon.args(&command[1..]).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        daemon.env_clear().env(DAEMON_NAME, self.name);
        daemon.envs(INHERITED_VARIABLES.into_iter().filter_map(|name| Some((name, env::var_os(name)?))));
        // Leave the runtime's working directory, so that the daemon does not keep that file system busy.
        daemon.current_dir("/");

        // SAFETY: the function runs in the forked child before exec. It neither allocates nor takes a lock.
        unsafe { daemon.pre_exec(detach) };
        daemon.spawn()
    }
}

/// Starts a short-lived program that outlives this process, and does not keep its caller's pipes open. The program
/// appends its log to the file `log`, and has this `name` in syslog.
pub fn start_in_background(name: &str, program: &Path, arguments: &[&str], log: &Path) -> io::Result<()> {
    let log = File::options().append(true).create(true).open(log)?;
    #[expect(clippy::disallowed_methods, reason = "nobody waits for the program's output")]
    let mut command = Command::new(program);
    command.args(arguments).env(DAEMON_NAME, name).stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
    // SAFETY: the function runs in the forked child before exec. It neither allocates nor takes a lock.
    unsafe { command.pre_exec(detach) };
    command.spawn().map(drop)
}

/// Gives a forked child its own session, and resets its descriptors, signal mask and OOM score. Runs before exec.
fn detach() -> io::Result<()> {
    nix::unistd::setsid()?;
    SigSet::empty().thread_set_mask()?;
    // Ignore errors: only a privileged process may lower its OOM score.
    let _ = open(c"/proc/self/oom_score_adj", OFlag::O_WRONLY, Mode::empty())
        .and_then(|score| nix::unistd::write(score, b"0"));
    // `None` lets the child outlive its parent: with the parent's PID as its argument, `prepare_child` would make the
    // kernel kill the child when the parent exits.
    prepare_child(None)
}

/// Waits until a daemon is ready. Returns `false` if the command that starts it fails.
#[expect(clippy::disallowed_methods, reason = "systemd-run ends before the daemon is ready, so no event reports it")]
fn wait_until_ready(mut command: Child, is_ready: &mut impl FnMut() -> bool) -> io::Result<bool> {
    let start = Instant::now();
    while !is_ready() {
        if command.try_wait()?.is_some_and(|status| !status.success()) {
            return Ok(false);
        }
        if start.elapsed() > START_TIMEOUT {
            let advice = "the host may be overloaded: see the system journal, and try again";
            let message = format!("the daemon was not ready after {START_TIMEOUT:?}; {advice}");
            return Err(io::Error::new(io::ErrorKind::TimedOut, message));
        }
        thread::sleep(READY_INTERVAL);
    }
    Ok(true)
}

/// A new binary that was installed over the binary of this process.
#[derive(Debug)]
pub struct NewBinary {
    path: PathBuf,
}

/// Starts a thread that calls `notify` once, when this process's binary has been replaced by a working cnm binary.
pub fn watch_binary(notify: impl FnOnce(NewBinary) + Send + 'static) {
    let path = own_path().filter(|path| path.is_absolute()).map(Path::to_owned).or_else(|| env::current_exe().ok());
    let Some(path) = path else { return };

    let watch = move || {
        // The inode, size and ctime of the new file, and the number of iterations that have found that file.
        let mut new_file = None;
        let mut iterations: u64 = 0;
        loop {
            #[expect(clippy::disallowed_methods, reason = "polls, because Linux limits each user's inotify instances")]
            thread::sleep(UPGRADE_INTERVAL);
            let Ok(running) = fs::metadata("/proc/self/exe") else { continue };
            let Ok(file) = fs::metadata(&path) else { continue };
            if (file.dev(), file.ino()) == (running.dev(), running.ino()) {
                continue;
            }

            let file_identity = Some((file.ino(), file.len(), file.ctime(), file.ctime_nsec()));
            iterations = if file_identity == new_file { iterations + 1 } else { 1 };
            new_file = file_identity;
            // The test of a good binary can fail, too, so repeat it with pauses that double. Warn only once.
            if iterations.is_power_of_two() {
                match test_new_binary(&path) {
                    Ok(()) => return notify(NewBinary { path }),
                    Err(warning) if iterations == 1 => log::warn(warning),
                    Err(_) => {}
                }
            }
        }
    };
    if let Err(error) = thread::Builder::new().stack_size(256 << 10).spawn(watch) {
        log::warn(format!("cannot watch this daemon's binary, so restart the daemon after an upgrade: {error}"));
    }
}

/// Fails with a warning that says why the new binary `program` cannot be executed.
fn test_new_binary(program: &Path) -> Result<(), String> {
    let path = program.display();
    match programs::try_is_own_daemon(program) {
        Ok(true) => prints_version(program).ok_or_else(|| {
            format!(
                "{path} was replaced, but the new binary does not work; the old binary keeps running. Run \
                 `{path} --version` to see why, and reinstall cnm"
            )
        }),
        Ok(false) => Err(format!(
            "{path} was replaced by another project's file; the old binary keeps running, but cannot be started \
             again: reinstall cnm (`cnm install`, or its package)"
        )),
        Err(error) => Err(format!("{path} was replaced, but cannot be read: {error}; trying again")),
    }
}

/// Whether `PROGRAM --version` succeeds. It fails if the binary is incomplete, or for another architecture.
fn prints_version(program: &Path) -> bool {
    let limits = Limits { time: Some(START_TIMEOUT), ..Limits::default() };
    process::run(&Call { arguments: &["--version"], limits, ..Call::new(program) })
        .is_ok_and(|output| output.status.success())
}

impl NewBinary {
    /// Replaces this process with the new binary, which gets the same arguments and inherits `descriptors`. Returns
    /// only if exec fails.
    #[must_use]
    pub fn execute(&self, descriptors: &[BorrowedFd<'_>]) -> io::Error {
        log::info(format!("executing the new {}", self.path.display()));
        for descriptor in descriptors {
            // Clear `FD_CLOEXEC`, so that the descriptor survives exec.
            if let Err(errno) = fcntl(descriptor.as_fd(), FcntlArg::F_SETFD(FdFlag::empty())) {
                return errno.into();
            }
        }
        process::replace_process(&self.path, env::args_os().skip(1))
    }
}
