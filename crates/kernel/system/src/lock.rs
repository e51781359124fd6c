//! The file locks by which cnm's plugins, commands and daemons keep each other from making conflicting changes. A lock
//! is released when its file is closed.
//!
//! Waiting for a lock has a timeout, so that a process which hangs while it holds a lock does not block all later
//! calls.
//!
//! The host lock and the DNS lock are each an flock(2) on a whole file. The locks for individual objects share a few
//! files instead: each object has a byte-range lock on a single byte. The byte's offset comes from:
//! - the hashed name, for a network or an endpoint;
//! - the inode number, for a sandbox.

pub mod add;

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use fs2::FileExt;
use model::{AttachmentId, KernelError, KernelNames, LockMode, OwnerTag, network_group, print_to_stderr};
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;
use nix::sys::signal::{SaFlags, SigAction, SigEvent, SigHandler, SigSet, SigevNotify, Signal, sigaction};
use nix::sys::time::TimeSpec;
use nix::sys::timer::{Expiration, Timer, TimerSetTimeFlags};
use nix::time::ClockId;

use crate::user_namespace::run_path;

/// The lock file for two independent kinds of lock:
///
/// - An flock(2) on the whole file is the host lock.
/// - A byte-range lock protects a single endpoint, the allow-lists of a starting container, or [an ADD](add).
///
/// As with `/run/xtables.lock`, only root can open the file. Otherwise any user could take a lock and block all
/// plugins.
pub const HOST_LOCK: &str = "/run/cnm.lock";
/// The lock file that keeps two `cnm` commands from changing the same sandbox at once. Each sandbox has a byte-range
/// lock in this file.
pub const SANDBOX_LOCKS: &str = "/run/cnm-sandboxes.lock";
/// The lock file that keeps a `cnm` command from removing or pruning a network while another command connects a
/// container to it. Each network has a byte-range lock in this file.
///
/// The file also contains the locks of [`lock_zone_member`] and [`lock_watcher`].
pub const NETWORK_LOCKS: &str = "/run/cnm-networks.lock";
/// Protects the files of the DNS server.
const DNS_LOCK: &str = "/run/cnm-dns.lock";
/// The files of all locks.
pub const LOCK_FILES: [&str; 4] = [HOST_LOCK, SANDBOX_LOCKS, NETWORK_LOCKS, DNS_LOCK];
/// The directory of the lock files if `/run` is read-only.
const FALLBACK_DIRECTORY: &str = "/var/lib/cni/";
/// How long to wait for a lock. Runtimes kill a plugin after a minute or more. The plugin must give up earlier, so that
/// it can still report which process holds the lock.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout that this process uses instead of [`TIMEOUT`], if it has called [`set_timeout`].
static PROCESS_TIMEOUT: OnceLock<Duration> = OnceLock::new();
/// How often a thread that waits for a lock is woken up to check whether its timeout has expired.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Whether this process's last wait for a lock has timed out. The next attempt then does not wait: otherwise the
/// rollback of the failed ADD, which needs the lock too, would wait for a second timeout.
static TIMED_OUT: AtomicBool = AtomicBool::new(false);

#[derive(Debug, Clone, Copy)]
enum Lock {
    /// A lock on the whole file, by flock(2).
    File(LockMode),
    /// A lock on the byte at this offset, by `F_OFD_SETLK` of fcntl(2). The offset may be beyond the end of the file.
    Byte(libc::off_t, LockMode),
}

impl Lock {
    /// Takes the lock if it is free, or fails with `WouldBlock`.
    fn try_take(self, file: &File) -> io::Result<()> {
        match self {
            Self::File(LockMode::Shared) => FileExt::try_lock_shared(file),
            Self::File(LockMode::Exclusive) => FileExt::try_lock_exclusive(file),
            Self::Byte(offset, mode) => Ok(fcntl(file, FcntlArg::F_OFD_SETLK(&byte_range(offset, mode))).map(drop)?),
        }
    }

    /// Waits for the lock. Fails with `Interrupted` if a signal arrives.
    fn wait(self, file: &File) -> io::Result<()> {
        match self {
            Self::File(LockMode::Shared) => FileExt::lock_shared(file),
            Self::File(LockMode::Exclusive) => FileExt::lock_exclusive(file),
            Self::Byte(offset, mode) => Ok(fcntl(file, FcntlArg::F_OFD_SETLKW(&byte_range(offset, mode))).map(drop)?),
        }
    }
}

/// Turns an inode number or a hash into the offset of a byte-range lock. An offset must not be negative, so the sign
/// bit is cleared. Where `off_t` has only 32 bits, the number's upper bits are dropped, too.
const fn byte_offset(number: u64) -> libc::off_t {
    number as libc::off_t & libc::off_t::MAX
}

/// Returns the offset of the byte-range lock for a name. `network_group` serves only as a hash.
fn offset_of(name: &str) -> libc::off_t {
    byte_offset(network_group(name).into())
}

fn byte_range(offset: libc::off_t, mode: LockMode) -> libc::flock {
    let kind = match mode {
        LockMode::Shared => libc::F_RDLCK,
        LockMode::Exclusive => libc::F_WRLCK,
    };
    libc::flock {
        l_type: kind as libc::c_short,
        l_whence: libc::SEEK_SET as libc::c_short,
        l_start: offset,
        l_len: 1,
        l_pid: 0,
    }
}

fn is_byte_locked(file: &File, offset: libc::off_t) -> io::Result<bool> {
    let mut range = byte_range(offset, LockMode::Exclusive);
    fcntl(file, FcntlArg::F_OFD_GETLK(&mut range))?;
    Ok(range.l_type != libc::F_UNLCK as libc::c_short)
}

/// Replaces the default timeout of 30 seconds for all locks in this process. Only the first call counts.
///
/// `cnm repair --watch` uses this, because it has other work to do and can try the lock again later.
pub fn set_timeout(timeout: Duration) {
    PROCESS_TIMEOUT.get_or_init(|| timeout);
}

fn timeout() -> Duration {
    PROCESS_TIMEOUT.get().copied().unwrap_or(TIMEOUT)
}

/// Takes the host lock.
///
/// # Errors
/// If the file cannot be opened, or if another process holds the lock for more than 30 seconds.
pub fn lock_host(mode: LockMode) -> Result<File, KernelError> {
    open_and_lock(HOST_LOCK, Lock::File(mode))
}

/// Takes the lock that serializes changing the DNS server's files, starting the server and stopping it.
///
/// # Errors
/// If another process holds the lock for more than 30 seconds.
pub fn lock_dns() -> Result<File, KernelError> {
    open_and_lock(DNS_LOCK, Lock::File(LockMode::Exclusive))
}

/// Locks a sandbox against other `cnm` commands. `namespace` is the open file of that namespace.
///
/// # Errors
/// If another command holds the lock for more than 30 seconds.
pub fn lock_sandbox(namespace: &File) -> Result<File, KernelError> {
    let inode = namespace.metadata().map_err(|error| KernelError::io("stat the network namespace", &error))?.ino();
    open_and_lock(SANDBOX_LOCKS, Lock::Byte(byte_offset(inode), LockMode::Exclusive))
}

/// Locks a network against other `cnm` commands: shared to connect a container, exclusively to remove or prune the
/// network.
///
/// # Errors
/// If another command holds the lock for more than 30 seconds.
pub fn lock_network(name: &str, mode: LockMode) -> Result<File, KernelError> {
    open_and_lock(NETWORK_LOCKS, Lock::Byte(offset_of(name), mode))
}

/// Locks a subnet or an interface while it is added to a zone of firewalld, or removed from it.
///
/// # Errors
/// If another process holds the lock for more than 30 seconds.
pub fn lock_zone_member(name: &str) -> Result<File, KernelError> {
    // The name `zone …` cannot collide with a network's name, which never contains a space.
    lock_network(&format!("zone {name}"), LockMode::Exclusive)
}

/// Locks the files with the applied values of a network's live keys.
///
/// # Errors
/// If another process holds the lock for more than 30 seconds.
pub fn lock_live_keys(network: &str) -> Result<File, KernelError> {
    lock_network(&format!("live keys {network}"), LockMode::Exclusive)
}

/// Takes the lock by which the watcher shows that it watches this network namespace. Several watchers can hold it.
///
/// # Errors
/// If the lock file cannot be opened.
pub fn lock_watcher() -> Result<File, KernelError> {
    open_and_lock(NETWORK_LOCKS, Lock::Byte(watcher_offset()?, LockMode::Shared))
}

/// Whether a process holds the lock of [`lock_watcher`].
///
/// # Errors
/// After a temporary error. If the lock can never be read, the result is `false`: no watcher can have taken it.
pub fn is_watcher_running() -> Result<bool, KernelError> {
    let test = || {
        let what = || format!("test a lock of {NETWORK_LOCKS}");
        let file = File::open(NETWORK_LOCKS).map_err(|error| KernelError::io(what(), &error))?;
        is_byte_locked(&file, watcher_offset()?).map_err(|error| KernelError::io(what(), &error))
    };
    match test() {
        Err(error) if !error.is_temporary() => Ok(false),
        result => result,
    }
}

/// Returns the byte of the watcher's lock. It depends on the network namespace, because several can share `/run`.
fn watcher_offset() -> Result<libc::off_t, KernelError> {
    const NAMESPACE: &str = "/proc/thread-self/ns/net";
    let inode = fs::metadata(NAMESPACE).map_err(|error| KernelError::io(format!("stat {NAMESPACE}"), &error))?.ino();
    Ok(offset_of(&format!("health checks {inode}")))
}

/// Locks an endpoint, so that cnm does not repair the endpoint's links and rules while a DEL deletes them.
///
/// # Errors
/// If another process holds the lock for more than 30 seconds.
pub fn lock_endpoint(attachment: &AttachmentId) -> Result<File, KernelError> {
    // The name of the host-side veth identifies the endpoint. Its hash selects the byte to lock.
    open_and_lock(HOST_LOCK, Lock::Byte(offset_of(&attachment.host_link()), LockMode::Exclusive))
}

/// Shows that a container which has no link yet needs the allow-lists of `owner`. Several processes can hold the lock.
///
/// # Errors
/// If the lock file cannot be opened.
pub fn lock_allow_lists(owner: &OwnerTag) -> Result<File, KernelError> {
    open_and_lock(HOST_LOCK, Lock::Byte(allow_lists_offset(owner), LockMode::Shared))
}

/// Whether a process holds the lock of [`lock_allow_lists`].
///
/// # Errors
/// If the lock file cannot be read.
pub fn are_allow_lists_locked(owner: &OwnerTag) -> Result<bool, KernelError> {
    let locked = is_byte_locked(&open(HOST_LOCK)?, allow_lists_offset(owner));
    locked.map_err(|error| KernelError::io(format!("test a lock of {HOST_LOCK}"), &error))
}

fn allow_lists_offset(owner: &OwnerTag) -> libc::off_t {
    offset_of(&format!("allow-lists {owner}"))
}

/// Locks the addresses that a network has learned for the names in `allowTo`: their file, and their sets.
pub fn lock_learned_addresses(network_hash: &str) -> Result<File, KernelError> {
    open_and_lock(HOST_LOCK, Lock::Byte(offset_of(&format!("learned {network_hash}")), LockMode::Exclusive))
}

/// Locks the files with what a network's `allowTo` has refused.
pub fn lock_refusals(network_hash: &str) -> Result<File, KernelError> {
    open_and_lock(HOST_LOCK, Lock::Byte(offset_of(&format!("refused {network_hash}")), LockMode::Exclusive))
}

/// Takes an exclusive flock(2) on a file.
///
/// # Errors
/// `TimedOut` if another process holds the lock for more than 30 seconds. The error message names that process.
pub fn lock_file(file: &File) -> io::Result<()> {
    acquire(file, Lock::File(LockMode::Exclusive), timeout())
}

/// Takes an flock(2) on a file without waiting. Returns `false` if a conflicting lock is held.
pub fn try_lock_file(file: &File, mode: LockMode) -> io::Result<bool> {
    match Lock::File(mode).try_take(file) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(false),
        Err(error) => Err(error),
    }
}

/// Locks a file that another program locks with fcntl(2), until the returned file is closed. Creates it if it is
/// missing.
pub fn lock_foreign_file(path: &std::path::Path) -> io::Result<File> {
    path.parent().map(std::fs::create_dir_all).transpose()?;
    let file = OpenOptions::new().append(true).create(true).mode(0o644).custom_flags(libc::O_NOFOLLOW).open(path)?;
    acquire(&file, Lock::Byte(0, LockMode::Exclusive), timeout())?;
    Ok(file)
}

/// Opens a lock file. If it is missing, creates it with access only for its owner.
///
/// If `/run` is read-only, for example in a container, uses a file in `FALLBACK_DIRECTORY` instead. That lock only
/// excludes other processes that also use the fallback.
fn open(path: &str) -> Result<File, KernelError> {
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false).mode(0o600).custom_flags(libc::O_NOFOLLOW);
    let opened = match options.open(path) {
        // ELOOP means that `path` is a symbolic link. This happens under RootlessKit, which gives a user a private
        // `/run` with a symlink to each entry of the host's `/run`. The link leads to root's lock file, so open the
        // user's own lock file instead.
        Err(error) if error.raw_os_error() == Some(libc::ELOOP) => options.open(run_path(path)),
        opened => opened,
    };
    let fallback_path = path.replacen("/run/", FALLBACK_DIRECTORY, 1);
    if let Err(error) = &opened
        && error.kind() == io::ErrorKind::ReadOnlyFilesystem
        && let Ok(file) = fs::create_dir_all(FALLBACK_DIRECTORY).and_then(|()| options.open(&fallback_path))
    {
        print_to_stderr(format!(
            "warning: /run is read-only, so this process locks {fallback_path} instead of {path}; make /run \
             writable for the runtime, so that all plugins share one lock"
        ));
        return Ok(file);
    }
    opened.map_err(|error| KernelError::io(format!("open {path}"), &error))
}

fn open_and_lock(path: &str, lock: Lock) -> Result<File, KernelError> {
    let file = open(path)?;
    lock_open_file(&file, path, lock)?;
    Ok(file)
}

fn lock_open_file(file: &File, path: &str, lock: Lock) -> Result<(), KernelError> {
    let limit = if TIMED_OUT.load(Ordering::Relaxed) { Duration::ZERO } else { timeout() };
    let locked = acquire(file, lock, limit);
    TIMED_OUT.store(locked.is_err(), Ordering::Relaxed);
    locked.map_err(|error| KernelError::io(format!("lock {path}"), &error))
}

fn acquire(file: &File, lock: Lock, limit: Duration) -> io::Result<()> {
    match lock.try_take(file) {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
        other => return other,
    }
    let deadline = Instant::now() + limit;
    let _alarm = Alarm::start(limit.min(CHECK_INTERVAL))?;
    while Instant::now() < deadline {
        match lock.wait(file) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            other => return other,
        }
    }
    // For `F_OFD_SETLK`, the kernel does not show which process holds the lock.
    let locker = match lock {
        Lock::File(_) => describe_locking_process(file),
        Lock::Byte(..) => None,
    };
    let text = format!(
        "{} has had the lock for {} seconds; try again, and end that process if it hangs",
        locker.as_deref().unwrap_or("another process"),
        limit.as_secs()
    );
    Err(io::Error::new(io::ErrorKind::TimedOut, text))
}

/// Interrupts the system calls of the calling thread at a regular interval with SIGALRM, because flock(2) and fcntl(2)
/// have no timeout.
struct Alarm(#[expect(dead_code, reason = "dropping the timer stops it")] Timer);

impl Alarm {
    fn start(period: Duration) -> io::Result<Self> {
        extern "C" fn ignore(_signal: libc::c_int) {}
        // Do not set `SA_RESTART`: the system call must fail with EINTR after the signal, instead of being restarted.
        let action = SigAction::new(SigHandler::Handler(ignore), SaFlags::empty(), SigSet::empty());
        // SAFETY: the handler does nothing, so it can run at any time.
        unsafe { sigaction(Signal::SIGALRM, &action) }?;

        // The timer's signal must go to this thread, which is the one that waits for the lock. With musl, the crate
        // `nix` does not offer `SIGEV_THREAD_ID` for this, so fill in the `sigevent` fields directly.
        const SIGEV_THREAD_ID: libc::c_int = 4;
        let mut event = SigEvent::new(SigevNotify::SigevSignal { signal: Signal::SIGALRM, si_value: 0 }).sigevent();
        event.sigev_notify = SIGEV_THREAD_ID;
        event.sigev_notify_thread_id = nix::unistd::gettid().as_raw();
        let mut timer = Timer::new(ClockId::CLOCK_MONOTONIC, SigEvent::from(&event))?;
        let period = TimeSpec::from_duration(period.max(Duration::from_millis(1)));
        timer.set(Expiration::IntervalDelayed(period, period), TimerSetTimeFlags::empty())?;
        Ok(Self(timer))
    }
}

/// Describes the process that holds an flock(2) on the file, for example `process 1234 (bridge)`.
fn describe_locking_process(file: &File) -> Option<String> {
    let data = file.metadata().ok()?;
    let id = format!("{:02x}:{:02x}:{}", libc::major(data.dev()), libc::minor(data.dev()), data.ino());
    // The kernel skips a line if any process releases a lock between two reads. With a large buffer, one read returns
    // about 75 locks, which is all of them on most hosts.
    let mut locks = String::with_capacity(1 << 16);
    File::open("/proc/locks").ok()?.read_to_string(&mut locks).ok()?;
    // A line is `1: FLOCK  ADVISORY  WRITE 1234 00:1a:5678 0 EOF`. Processes that wait have `->` after the first
    // number.
    let process = locks.lines().find_map(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [_, "FLOCK", _, _, process, file_id, ..] if file_id == id => Some(process),
        _ => None,
    })?;
    let name = fs::read_to_string(format!("/proc/{process}/comm")).unwrap_or_default();
    Some(format!("process {process} ({})", name.trim_end()))
}

#[cfg(test)]
mod tests;
