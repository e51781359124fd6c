//! Programs that run on a host until the test ends.

use std::io::PipeWriter;

use super::Node;
use crate::Running;

/// Daemons on a host. Dropping this value ends them and waits for their exit. They also end if the test is killed.
#[derive(Debug)]
pub(super) struct Daemon {
    /// The shell that has started the programs, and its standard input. `None` only during the drop.
    shell: Option<(Running, PipeWriter)>,
}

impl Daemon {
    /// Runs a shell script that starts the programs and then waits until its standard input is closed. The script is
    /// the first process of a PID namespace, so the kernel kills the programs when it ends.
    #[track_caller]
    pub(super) fn start(host: &Node, script: &str) -> Self {
        Self::run(host, "unshare", &["--pid", "--mount-proc", "--fork", "--kill-child", "sh", "-c", script])
    }

    /// Runs one program in the PID namespace of the other programs on the host, so that it can send them signals.
    /// `command` is a shell command.
    #[track_caller]
    pub(super) fn start_program(host: &Node, command: &str) -> Self {
        let script = format!("{command} & read -r _; kill -KILL $!; wait 2>/dev/null");
        Self::run(host, "sh", &["-c", &script])
    }

    #[track_caller]
    fn run(host: &Node, program: &str, arguments: &[&str]) -> Self {
        let (reader, input) = std::io::pipe().expect("a pipe");
        Self { shell: Some((host.start_with_stdin(reader, program, arguments), input)) }
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        if let Some((process, input)) = self.shell.take() {
            // Do not kill the shell: a program that it has just started would stay.
            drop(input);
            let _ = process.finish();
        }
    }
}
