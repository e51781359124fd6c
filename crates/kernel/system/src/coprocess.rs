//! Child processes that keep running: a [`Coprocess`] serves many requests, and a [`LineStream`] reports events.

use std::io::{self, BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, ChildStdout, Stdio};
use std::thread::{self, JoinHandle};

use crate::process::{self, Call, Output};

/// A running child process that reads each request from its stdin, and responds with one line on its stdout. It shares
/// this process's stderr, and is killed on drop.
///
/// A command that visits every container uses this to start a plugin once, instead of once for each container.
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

    /// Waits until a child that has stopped responding has ended, and says how: `signal: killed`.
    pub fn ending(&mut self) -> String {
        // Ignore an error: the child has usually ended already.
        let _ = self.child.kill();
        match self.child.wait() {
            Ok(status) => Output { status, stdout: Vec::new(), stderr: Vec::new() }.ending(),
            Err(error) => error.to_string(),
        }
    }
}

impl Drop for Coprocess {
    fn drop(&mut self) {
        // Ignore errors: the child may have exited already.
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}

/// A running child process whose output is read line by line. It is killed on drop, and when the thread that has
/// started it ends.
#[derive(Debug)]
pub struct LineStream {
    child: Child,
    reader: Option<JoinHandle<()>>,
}

impl LineStream {
    /// Starts the program that `call` describes, and a thread that calls `on_line` for each line on its stdout.
    /// Discards its stderr, and ignores the fields `call.stdin` and `call.limits`.
    pub fn start(call: &Call<'_>, on_line: impl Fn(&str) + Send + 'static) -> io::Result<Self> {
        let mut stream = Self { child: process::start(call, Stdio::null())?, reader: None };
        let stdout = BufReader::new(stream.child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?);
        let read = move || stdout.lines().map_while(Result::ok).for_each(|line| on_line(&line));
        stream.reader = Some(thread::Builder::new().spawn(read)?);
        Ok(stream)
    }

    /// Whether further lines can arrive.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.reader.as_ref().is_some_and(|reader| !reader.is_finished())
    }
}

impl Drop for LineStream {
    fn drop(&mut self) {
        // Ignore errors: the child may have exited already.
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}
