//! Keeps one process of each plugin of cnm for many calls ([`BATCH_ARGUMENT`]). Starting a process for each call would
//! take most of the time of a command that visits every container.

use std::collections::HashMap;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use cni::Error;
use plugin::BATCH_ARGUMENT;
use serde_json::{Map, Value};
use system::coprocess::Coprocess;
use system::process::Call;

use crate::published_ports::CurrentNetworks;

/// What is known about the plugins during one command, and their processes.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    pub(crate) networks: CurrentNetworks,
    /// The configuration keys, by the plugin's binary.
    pub(crate) keys: HashMap<PathBuf, Option<Vec<String>>>,
    /// `None` if the plugin has to be executed for each call.
    processes: HashMap<PathBuf, Option<Coprocess>>,
}

impl Batch {
    /// Calls a plugin of cnm, and returns its output or its error. `None` if it has to be executed instead.
    pub(crate) fn call(
        &mut self,
        program: &Path,
        variables: &[(&str, &str)],
        request: &Value,
    ) -> Option<Result<Vec<u8>, Error>> {
        let process = self.processes.entry(program.to_owned()).or_insert_with(|| start(program));
        let variables: Map<String, Value> =
            variables.iter().map(|&(name, value)| (name.to_owned(), Value::from(value))).collect();
        let reply = process.as_mut()?.ask(&format!("{}\n{request}\n", Value::Object(variables))).unwrap_or_default();

        match reply.split_once(' ') {
            Some(("0", stdout)) => Some(Ok(stdout.into())),
            Some(("1", stdout)) => Some(Err(Error::from_delegate(stdout.as_bytes(), &[], "exit status 1"))),
            _ => {
                *process = None;
                None
            }
        }
    }
}

/// Starts a plugin's batch process. `None` for a script, which may be a wrapper that must see each call, and for a
/// plugin that refuses the argument, as cnm's plugins up to 0.1.0 do.
fn start(program: &Path) -> Option<Coprocess> {
    let mut magic = [0; 4];
    File::open(program).and_then(|mut file| file.read_exact(&mut magic)).ok().filter(|()| magic == *b"\x7fELF")?;
    let call = Call { arguments: &[BATCH_ARGUMENT], ..Call::new(program) };
    let probe = system::process::run(&call).ok()?;
    probe.status.success().then(|| Coprocess::start(&call).ok())?
}
