//! A child process that keeps running to serve many requests. It reads each request from its stdin, and responds with
//! one line on its stdout.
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
    /// Starts the program that `call` describes. Ignores the fields `call.stdin` and `call.limits`.
    pub fn start(call: &Call<'_>) -> io::Result<Self> {
        let mut child = process::start(call, Stdio::inherit())?;
        match (child.stdin.take(), child.stdout.take()) {
            (Some(stdin), Some(stdout)) => Ok(Self { child, stdin, stdout: BufReader::new(stdout) }),
            _ => Err(io::ErrorKind::BrokenPipe.into()),
        }
    }

    /// Writes `request` unchanged to the child's stdin, and waits for the response: the next line on the child's
    /// stdout. Returns that line without its newline.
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
