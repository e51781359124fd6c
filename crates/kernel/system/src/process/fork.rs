//! Continues a process in a child, while the parent waits for the child's output. Unlike a second execution of the
//! binary, a fork repeats no start-up.

use std::io::{self, Read};
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

use nix::errno::Errno;
use nix::libc;
use nix::unistd::{ForkResult, dup2_stdout, fork};

use super::{Output, restore_sigchld};

/// The process in which [`supervise`] has returned.
#[derive(Debug)]
pub enum Role {
    /// The child. Its stdout is a pipe to the parent, so a write fails once the parent is killed.
    Child,
    /// The parent, after the child has ended. Both share stderr, so the output has only stdout.
    Parent(Output),
}

/// Forks this process, which must have a single thread. The child outlives the parent, and inherits its blocked
/// signals.
pub fn supervise() -> io::Result<Role> {
    restore_sigchld();
    let (mut reader, writer) = io::pipe()?;
    // SAFETY: the process has one thread, so the child inherits no lock that another thread holds.
    let ForkResult::Parent { child } = (unsafe { fork() })? else {
        dup2_stdout(writer)?;
        return Ok(Role::Child);
    };
    drop(writer);

    let mut stdout = Vec::new();
    reader.read_to_end(&mut stdout)?;
    let mut status = 0;
    // SAFETY: `status` outlives the call.
    Errno::result(unsafe { libc::waitpid(child.as_raw(), &raw mut status, 0) })?;
    Ok(Role::Parent(Output { status: ExitStatus::from_raw(status), stdout, stderr: Vec::new() }))
}
