//! Finds the containers of podman and CRI-O. Both start the program conmon for each running container.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cni_protocol::Error;
use system::file::is_same_file;
use system::process::{Call, Limits};
use system::programs;
use system::running::processes_named;

/// The most bytes that a podman command may print.
const MAX_OUTPUT: usize = 256 << 20;

/// The command line of a conmon process.
#[derive(Debug)]
pub struct Conmon(Vec<String>);

/// The program and the global options of a podman command. The options select the directories of one podman.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct PodmanCommand(pub Vec<String>);

impl Conmon {
    /// Lists the conmon processes of this host.
    #[must_use]
    pub fn list() -> Vec<Self> {
        let lines = processes_named("conmon").into_iter().filter_map(|process| read_genuine_command_line(&process));
        lines.map(|line| Self(line.split('\0').map(str::to_owned).collect())).collect()
    }

    /// Returns the values of an option.
    pub fn values(&self, option: &str) -> impl Iterator<Item = &String> {
        self.0.windows(2).filter(move |pair| pair[0] == option).map(|pair| &pair[1])
    }

    /// Returns the container's id. `None` for the conmon of `podman exec`.
    #[must_use]
    pub fn container_id(&self) -> Option<&String> {
        if self.0.iter().any(|word| word == "-e") { None } else { self.values("-c").next() }
    }

    /// Returns the command by which conmon will call `podman container cleanup`. `None` for CRI-O's containers.
    #[must_use]
    pub fn podman_command(&self) -> Option<PodmanCommand> {
        let program = self.values("--exit-command").next()?;
        let options = self.values("--exit-command-arg").take_while(|word| *word != "container");
        Some(PodmanCommand([program].into_iter().chain(options).cloned().collect()))
    }
}

/// Returns the command line of a process that really is root's conmon. cnm executes a program from that line. The
/// process is examined before and after the read, because it can execute another program at any time.
fn read_genuine_command_line(process: &str) -> Option<String> {
    let program = genuine_program(process)?;
    let line = fs::read_to_string(format!("{process}/cmdline")).ok()?;
    (genuine_program(process)? == program).then_some(line)
}

/// Returns the binary of a process if it is this host's conmon, started by root. The process's name is not enough: a
/// container in the host's network can choose its name, and so can a user who starts a setuid program through a link.
fn genuine_program(process: &str) -> Option<PathBuf> {
    let status = fs::read_to_string(format!("{process}/status")).ok()?;
    let user_ids = status.lines().find_map(|line| line.strip_prefix("Uid:"))?;
    let is_root = user_ids.split_whitespace().all(|id| id == "0");

    let program = fs::read_link(format!("{process}/exe")).ok()?;
    let is_conmon = program.file_name()?.to_string_lossy().starts_with("conmon");
    let has_same_root = is_same_file(Path::new(&format!("{process}/root")), Path::new("/"));
    (is_root && is_conmon && has_same_root && is_protected(program.parent()?)).then_some(program)
}

/// Whether root owns a directory, and it is not writable for everybody. Then no user has linked a program there.
fn is_protected(directory: &Path) -> bool {
    fs::metadata(directory).is_ok_and(|metadata| metadata.uid() == 0 && metadata.mode() & 0o002 == 0)
}

impl PodmanCommand {
    /// Calls `work` with the call of a podman subcommand.
    pub fn with_call<T>(&self, arguments: &[&str], work: impl FnOnce(Call<'_>) -> T) -> T {
        let arguments = Vec::from_iter(self.0[1..].iter().map(String::as_str).chain(arguments.iter().copied()));
        work(Call { arguments: &arguments, ..Call::new(Path::new(&self.0[0])) })
    }

    /// Runs a podman subcommand, and returns its output. It needs a timeout, because podman waits for the lock of each
    /// container, which a hung process may hold.
    pub fn run(&self, arguments: &[&str], timeout: Duration) -> Result<String, Error> {
        let limits = Limits { output: MAX_OUTPUT, time: Some(timeout) };
        Ok(self.with_call(arguments, |call| programs::run_call(&Call { limits, ..call }))?)
    }
}
