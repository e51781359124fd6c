//! Runs all of cnm's plugins of one ADD or DEL in one process ([`CHAIN_ARGUMENTS`]).

use std::path::{Path, PathBuf};

use cni_protocol::Error;
use plugin_process::{CHAIN_ARGUMENTS, CHAIN_GREETING};
use serde_json::Value;
use system::coprocess::Coprocess;
use system::process::Call;

use crate::batch::{is_binary, parse_reply};
use crate::runtime::is_copy_of_unique_plugin;

/// The process that serves one CNI command for one attachment. It is started by the first call.
#[derive(Default)]
pub(crate) struct ChainProcess {
    /// The process, and the directory of the plugins that it stands for.
    running: Option<(Coprocess, PathBuf)>,
}

impl ChainProcess {
    /// Calls a plugin. Returns `None` if it needs a process of its own, like another project's plugin or a script.
    /// `variables` must be the same in all calls.
    pub(crate) fn call(
        &mut self,
        program: &Path,
        variables: &[(&str, &str)],
        request: &Value,
    ) -> Option<Result<Vec<u8>, Error>> {
        let path = program.to_str().filter(|path| !path.contains('\n'))?;
        if !is_copy_of_unique_plugin(program) {
            return None;
        }
        if self.running.is_none() {
            self.running = Some((start(program, variables)?, program.parent()?.to_owned()));
        }
        let (process, directory) = self.running.as_mut()?;
        if program.parent() != Some(directory) {
            return None;
        }

        let line = process.ask(&format!("{path}\n{request}\n")).unwrap_or_default();
        if let Some(result) = parse_reply(&line) {
            return Some(result);
        }
        // The plugin was killed, or has panicked. It may have made changes, so this call is not repeated.
        let error = Error::from_delegate(&[], &[], process.ending());
        self.running = None;
        Some(Err(error))
    }
}

fn start(program: &Path, variables: &[(&str, &str)]) -> Option<Coprocess> {
    if !is_binary(program) {
        return None;
    }
    let mut process = Coprocess::start(&Call { arguments: &CHAIN_ARGUMENTS, variables, ..Call::new(program) }).ok()?;
    (process.ask("").ok()? == CHAIN_GREETING).then_some(process)
}
