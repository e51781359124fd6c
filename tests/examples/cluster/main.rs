//! `make cluster`: creates hosts in namespaces, prints a map and opens a shell. Leaving the shell deletes them.
//!
//! A child process in a new PID namespace holds everything. If it or this process ends, even by SIGKILL, the kernel
//! ends all processes in that namespace, and so deletes the network namespaces.

#![forbid(unsafe_code)]

mod arguments;
mod session;

use std::io::{self, Write};
use std::process::{Command, ExitCode};

use arguments::{Arguments, HELP};
use nix::sched::{CloneFlags, unshare};

/// The first argument of the child process.
const INSIDE: &str = "--inside";

fn main() -> ExitCode {
    let mut words: Vec<String> = std::env::args().skip(1).collect();
    let inside = words.first().is_some_and(|word| word == INSIDE);
    if inside {
        words.remove(0);
    }
    let outcome = match arguments::parse(&words) {
        Ok(Arguments::Help) => io::stdout().write_all(HELP.as_bytes()).map(|()| 0).map_err(|error| error.to_string()),
        Ok(Arguments::Build(plan)) if inside => session::hold(plan),
        Ok(Arguments::Build(_)) => supervise(&words),
        Err(misuse) => {
            complain(&format!("{misuse}\n{HELP}"));
            return ExitCode::from(2);
        }
    };
    match outcome {
        Ok(code) => ExitCode::from(code),
        Err(why) => {
            complain(&why);
            ExitCode::FAILURE
        }
    }
}

/// Starts this program again as the first process of a PID namespace, and waits until it ends.
#[expect(clippy::disallowed_methods, reason = "this program itself, not a plugin")]
fn supervise(words: &[String]) -> Result<u8, String> {
    unshare(CloneFlags::CLONE_NEWPID).map_err(|error| format!("new PID namespace: {error}; this needs root"))?;
    let program = std::env::current_exe().map_err(|error| format!("find this program: {error}"))?;
    let mut command = Command::new(program);
    command.arg(INSIDE).args(words);
    let status = command.status().map_err(|error| format!("start this program again: {error}"))?;
    // There is no exit status if the child was killed, e.g. by the kernel because of missing memory.
    status.code().and_then(|code| u8::try_from(code).ok()).ok_or_else(|| format!("the cluster ended: {status}"))
}

fn complain(why: &str) {
    // Ignore the error: there is no other place to report it.
    let _ = writeln!(io::stderr(), "cluster: {why}");
}
