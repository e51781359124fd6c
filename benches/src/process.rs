//! Running a program and measuring its time from the outside. The standard library uses `vfork`, so the size of this
//! process does not matter.

use std::io::{Read, Write, pipe};
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use nix::fcntl::{FcntlArg, fcntl};

/// The size of a new pipe in bytes.
const PIPE: usize = 64 * 1024;

/// A program with its environment and standard input.
#[derive(Debug, Clone)]
pub struct Invocation {
    /// The program, as a path.
    pub program: PathBuf,
    /// Arguments.
    pub arguments: Vec<String>,
    /// The complete environment.
    pub environment: Vec<(String, String)>,
    /// The program's standard input, which is written to the pipe before it starts.
    pub input: String,
}

/// The result of a run.
#[derive(Debug)]
pub struct Outcome {
    /// The time from before the start until after the exit.
    pub elapsed: Duration,
    /// Standard output.
    pub output: String,
}

impl Invocation {
    /// Returns the command that starts the program.
    ///
    /// # Errors
    /// If a pipe cannot be created.
    #[expect(clippy::disallowed_methods, reason = "starting programs is what is measured")]
    pub fn command(&self) -> Result<Command> {
        let (stdin, mut writer) = pipe().context("make a pipe")?;
        if self.input.len() > PIPE {
            let size = i32::try_from(self.input.len()).context("the standard input is too long")?;
            fcntl(&writer, FcntlArg::F_SETPIPE_SZ(size)).context("make a pipe longer")?;
        }
        writer.write_all(self.input.as_bytes())?;
        let mut command = Command::new(&self.program);
        command.args(&self.arguments).env_clear().envs(self.environment.iter().cloned()).stdin(Stdio::from(stdin));
        Ok(command)
    }

    /// Runs the program under a tool such as strace, and returns the output of both.
    ///
    /// # Errors
    /// If the tool cannot be started.
    pub fn run_with_tool(&self, tool: &str, arguments: &[&str]) -> Result<Output> {
        let mut run_in_sandbox = self.clone();
        run_in_sandbox.program = tool.into();
        run_in_sandbox.arguments = arguments.iter().map(ToString::to_string).collect();
        run_in_sandbox.arguments.push(self.program.display().to_string());
        run_in_sandbox.command()?.stderr(Stdio::piped()).output().with_context(|| format!("start {tool}"))
    }

    /// Runs the program and measures its duration.
    ///
    /// # Errors
    /// If the program cannot be started or fails. The error has its output.
    pub fn run(&self) -> Result<Outcome> {
        let mut command = self.command()?;
        let (mut output, write_output) = pipe()?;
        let (mut errors, write_errors) = pipe()?;
        command.stdout(Stdio::from(write_output)).stderr(Stdio::from(write_errors));
        let begin = Instant::now();
        let mut child = command.spawn().with_context(|| format!("start {}", self.program.display()))?;
        let status = child.wait()?;
        let elapsed = begin.elapsed();
        // Close our copies of the pipes' writing ends, or reading would not end.
        drop(command);
        let (mut out, mut err) = (String::new(), String::new());
        output.read_to_string(&mut out)?;
        errors.read_to_string(&mut err)?;
        if !status.success() {
            let verb = self.environment.iter().find(|(key, _)| key == "CNI_COMMAND").map_or("", |(_, verb)| verb);
            bail!("{} {verb}: {status}: {} {}", self.program.display(), out.trim(), err.trim());
        }
        Ok(Outcome { elapsed, output: out })
    }
}
