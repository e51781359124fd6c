//! Chain mode, in which one process answers the calls of all plugins of one ADD or DEL. The engines' drivers and
//! `cnm connect` use it, because starting a process for each plugin takes longer than most plugins.
//!
//! The `CNI_*` variables are in the environment, as usual. A request is two lines on stdin: the plugin's path, and the
//! configuration. The reply is as in [batch mode](crate::batch).

use std::ffi::CString;
use std::io::{self, BufRead, Write};
use std::path::Path;

use cni_protocol::{Error, Plugin, Reply, respond};

use crate::batch::write_reply;
use crate::file_name::select_plugin;

/// The command-line arguments that select chain mode. A binary without chain mode prints its version, and no error.
pub const CHAIN_ARGUMENTS: [&str; 2] = ["--version", "--chain"];
/// The line that the process prints first.
pub const CHAIN_GREETING: &str = "ready";

/// Answers requests until stdin ends.
pub(crate) fn serve_chain(plugins: &[&dyn Plugin], variable: fn(&str) -> Option<String>) -> io::Result<()> {
    system::grace_period::enable_background_waits();
    writeln!(io::stdout(), "{CHAIN_GREETING}")?;

    let names = Vec::from_iter(plugins.iter().map(|plugin| plugin.name()));
    let mut lines = io::stdin().lock().lines();
    while let (Some(path), Some(configuration)) = (lines.next(), lines.next()) {
        let path = path?;
        let selected = select_plugin(&names, Path::new(&path));
        let Some(plugin) = plugins.iter().find(|plugin| Some(plugin.name()) == selected) else {
            write_reply(&Reply::failure(&Error::internal(format!("{path} has the name of no plugin")), None))?;
            continue;
        };
        // The watcher recognises cnm's changes of the firewall by the name of the process.
        nix::sys::prctl::set_name(&CString::new(plugin.name())?)?;

        let mut configuration = configuration?.into_bytes();
        let reply = respond(*plugin, &variable, &mut || Ok(std::mem::take(&mut configuration)));
        // Ignore an error: the call does not depend on stderr.
        let _ = io::stderr().write_all(reply.stderr.as_bytes());
        write_reply(&reply)?;
    }
    Ok(())
}
