//! A child process that answers many requests, each with one line.
//!
//! A command that visits every container uses this to start a plugin once, instead of once for each container.

use std::io::{self, BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, ChildStdout, Stdio};

use crate::process::{self, Call};

/// A running child process that serves requests. It shares this process's stderr, and is killed on drop.
#[derive(Debug)]
pub struct Coprocess {
    child: Child,
    stdin: ChildStdin,
    stdout: BufReader<ChildStdout>,
}

impl Coprocess {
    /// Starts a program. The input and the limits of `call` are not used.
    pub fn start(call: &Call<'_>) -> io::Result<Self> {
        let mut child = process::start(call, Stdio::inherit())?;
        match (child.stdin.take(), child.stdout.take()) {
            (Some(stdin), Some(stdout)) => Ok(Self { child, stdin, stdout: BufReader::new(stdout) }),
            _ => Err(io::ErrorKind::BrokenPipe.into()),
        }
    }

    /// Writes a request, and returns the next line of the output without its line end.
    ///
    /// # Errors
    /// If the child has ended.
    pub fn ask(&mut self, request: &str) -> io::Result<String> {
        self.stdin.write_all(request.as_bytes())?;
        let mut line = String::new();
        self.stdout.read_line(&mut line)?;
        if line.pop() == Some('\n') { Ok(line) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
    }
}

impl Drop for Coprocess {
    fn drop(&mut self) {
        // Ignore errors: the child may have exited already.
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}
