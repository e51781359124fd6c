//! The log of a daemon: one line on stderr for each message.
//!
//! Under systemd, stderr goes to the journal. If a plugin spawns the daemon without systemd, stderr is a log file. In
//! that case, this module also limits the file's size and copies each message to syslog.

use std::fmt::Display;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixDatagram;

use nix::libc::LOG_DAEMON;

/// The environment variable in which [`Daemon::start`](crate::daemon::Daemon::start) passes a daemon its own name. The
/// daemon uses the name as its syslog tag.
pub(crate) const DAEMON_NAME: &str = "CNM_DAEMON";
/// The size at which a daemon empties its log file. A daemon that a plugin has started needs this limit, because its
/// log file is on a tmpfs, and nothing rotates the file.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// The severity of a log message. The values are syslog's priorities.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::Display)]
#[strum(serialize_all = "UPPERCASE")]
enum Level {
    /// Something has failed.
    Error = 3,
    /// Something is wrong, and the daemon goes on.
    Warn = 4,
    /// A normal event.
    Info = 6,
    /// Details for developers.
    Debug = 7,
}

/// Logs a failure.
pub fn error(message: impl Display) {
    write(Level::Error, message);
}

/// Logs something that is wrong, but does not stop the daemon.
pub fn warn(message: impl Display) {
    write(Level::Warn, message);
}

/// Logs a normal event.
pub fn info(message: impl Display) {
    write(Level::Info, message);
}

/// Logs a detail for developers, if the environment variable `RUST_LOG` asks for `debug` or `trace`.
pub fn debug(message: impl Display) {
    if std::env::var("RUST_LOG").is_ok_and(|level| level.contains("debug") || level.contains("trace")) {
        write(Level::Debug, message);
    }
}

/// Writes a message to stderr, without a timestamp, because the journal adds one. Write errors are ignored, because
/// they cannot be reported anywhere.
fn write(level: Level, message: impl Display) {
    if let Ok(name) = std::env::var(DAEMON_NAME)
        && let Ok(file) = io::stderr().as_fd().try_clone_to_owned().map(File::from)
        && let Some(metadata) = file.metadata().ok().filter(|metadata| metadata.is_file())
    {
        if metadata.len() > MAX_FILE_BYTES {
            let _ = file.set_len(0);
        }
        let priority = LOG_DAEMON | level as i32;
        let line = format!("<{priority}>{name}[{}]: {message}", std::process::id());
        let _ = UnixDatagram::unbound().and_then(|socket| {
            socket.set_nonblocking(true)?;
            socket.send_to(line.as_bytes(), "/dev/log")
        });
    }
    let _ = io::stderr().write_all(format!("{level:>5} {message}\n").as_bytes());
}
