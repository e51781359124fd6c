//! Reuses one process for many calls of the same cnm plugin. Otherwise a command that visits every container would
//! spend most of its time starting processes.
//!
//! A plugin that is started with `--batch` ([`BATCH_ARGUMENT`]) keeps running, and answers one request after another on
//! its stdin and stdout.

use std::collections::HashMap;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cni_protocol::Error;
use cni_protocol::json::Json;
use plugin_process::BATCH_ARGUMENT;
use serde_json::{Map, Value};
use system::coprocess::Coprocess;
use system::process::Call;

use crate::configuration::NetworkConfig;

/// The current values of one network's live keys.
#[derive(Debug, Clone)]
pub struct LiveValues {
    /// An object with the keys that are set.
    pub(crate) values: Json,
    /// The name under which the network's file has the plugin `firewall`.
    pub(crate) firewall_name: String,
    /// Whether the network has a file. nerdctl and Nomad keep theirs where cnm does not look.
    pub has_file: bool,
    /// The mistake in the file because of which a key keeps its last known value.
    pub mistake: Option<Error>,
}

/// The state that is kept between plugin calls during one `cnm` command: running plugin processes, and cached lookups.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    /// The networks in the configuration directory, once they were read.
    pub(crate) networks: Option<Arc<[NetworkConfig]>>,
    /// The live keys that were read, by the network's id and bridge.
    pub(crate) live_values: HashMap<(String, Option<String>), LiveValues>,
    /// The configuration keys that each plugin binary supports. `None` if the binary does not list its keys.
    pub(crate) keys: HashMap<PathBuf, Option<Vec<String>>>,
    /// The running process of each plugin binary. `None` if the plugin needs a new process for each call.
    processes: HashMap<PathBuf, Option<Coprocess>>,
}

impl Batch {
    /// Returns a batch with the same lookups, which starts its own processes.
    pub(crate) fn without_processes(&self) -> Self {
        let Self { networks, live_values, keys, processes: _ } = self;
        Self { networks: networks.clone(), live_values: live_values.clone(), keys: keys.clone(), ..Self::default() }
    }

    /// Sends a request to a plugin process that stays running between calls, and returns the plugin's output or error.
    ///
    /// Returns `None` if there is no such process, or it has failed. The caller must then execute the plugin normally.
    pub(crate) fn call(
        &mut self,
        program: &Path,
        variables: &[(&str, &str)],
        request: &Value,
    ) -> Option<Result<Vec<u8>, Error>> {
        let process = self.processes.entry(program.to_owned()).or_insert_with(|| start(program));
        let variables: Map<String, Value> =
            variables.iter().map(|&(name, value)| (name.to_owned(), Value::from(value))).collect();
        // A request is two lines of JSON: the `CNI_*` variables, and the plugin's stdin. The reply is the exit status,
        // a space, and the plugin's stdout.
        let reply = process.as_mut()?.ask(&format!("{}\n{request}\n", Value::Object(variables))).unwrap_or_default();

        let result = parse_reply(&reply);
        if result.is_none() {
            *process = None;
        }
        result
    }
}

/// Parses a plugin's exit status and stdout. Returns `None` if the line is no reply.
pub(crate) fn parse_reply(line: &str) -> Option<Result<Vec<u8>, Error>> {
    match line.split_once(' ')? {
        ("0", stdout) => Some(Ok(stdout.into())),
        ("1", stdout) => Some(Err(Error::from_delegate(stdout.as_bytes(), &[], "exit status 1"))),
        _ => None,
    }
}

/// Starts a plugin as a process that handles many requests.
///
/// Returns `None` for a script, because it may be a wrapper that must see each call.
fn start(program: &Path) -> Option<Coprocess> {
    if !is_binary(program) {
        return None;
    }

    Coprocess::start(&Call { arguments: &[BATCH_ARGUMENT], ..Call::new(program) }).ok()
}

/// Whether a file is an ELF executable.
pub(crate) fn is_binary(program: &Path) -> bool {
    let mut magic = [0; 4];
    File::open(program).and_then(|mut file| file.read_exact(&mut magic)).is_ok() && magic == *b"\x7fELF"
}
