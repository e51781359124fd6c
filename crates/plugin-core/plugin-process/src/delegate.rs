//! Finds other plugins in `CNI_PATH` and calls them, usually for IPAM.
//!
//! The called plugin, the *delegate*, gets the calling plugin's environment and configuration. The configuration is
//! passed on unchanged, except that `vxlan-overlay` edits the `ipam` object.
//!
//! One executable can contain several of cnm's plugins. If the delegate's file is a link to the running executable, or
//! a copy of it, the delegate is called as a function, without a child process.

use std::borrow::Cow;
use std::ffi::OsStr;
use std::fs::{self, Metadata};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use cni_protocol::json::{Json, Node};
use cni_protocol::{AddResult, AttachmentId, Command, Error, Plugin, REPAIR, Request};
use lifecycle::Ipam;
use system::file::copy_identity;
use system::process::{Call, Limits, own_path, run};

use crate::file_name::select_plugin;

/// Finds a plugin's executable: searches the directories in `path` for a file named `plugin_type`, and returns the
/// first match. The directories are separated by `:`, as in `CNI_PATH`.
///
/// Like the reference plugins, it does not check whether the file is executable.
///
/// # Errors
/// `Code::Internal` if `plugin_type` is not a valid name or was not found. The messages are the same as in the
/// reference plugins.
pub fn find(path: &str, plugin_type: &str) -> Result<PathBuf, Error> {
    find_with_metadata(path, plugin_type).map(|(program, _)| program)
}

fn find_with_metadata(path: &str, plugin_type: &str) -> Result<(PathBuf, Metadata), Error> {
    if plugin_type.is_empty() {
        return Err(
            Error::internal("no plugin name provided").with_details("set \"type\" in the network configuration")
        );
    }
    if plugin_type.contains('/') {
        return Err(Error::internal(format!("invalid plugin name: {plugin_type}"))
            .with_details("\"type\" must be the name of a file in CNI_PATH, without a directory"));
    }
    // Skip empty entries, which would make the search look in the current directory.
    let directories: Vec<&str> = path.split(':').filter(|directory| !directory.is_empty()).collect();
    if directories.is_empty() {
        return Err(Error::internal("no paths provided")
            .with_details("set CNI_PATH to the directory of the plugins, for example /opt/cni/bin"));
    }
    directories
        .iter()
        .map(|directory| Path::new(directory).join(plugin_type))
        .find_map(|program| {
            let metadata = fs::metadata(&program).ok().filter(Metadata::is_file)?;
            Some((program, metadata))
        })
        .ok_or_else(|| {
            Error::internal(format!("failed to find plugin {plugin_type:?} in path [{}]", directories.join(" ")))
                .with_details(format!(
                    "check the spelling of \"type\" in the network configuration; if it is right, \
                     install {plugin_type} into one of these directories, or add its directory to CNI_PATH"
                ))
        })
}

/// Executes a plugin and returns its stdout. Its stderr is copied to the stderr of this process.
///
/// `variables` (`CNI_COMMAND` and others) are added to the inherited environment. `stdin` is the configuration.
///
/// # Errors
/// - The error that the plugin prints, with its code, message and details.
/// - If the plugin fails without printing an error, the message that libcni would report.
/// - `Code::Internal` if the plugin cannot be started.
pub fn execute(program: &Path, variables: &[(&str, &str)], stdin: &[u8]) -> Result<Vec<u8>, Error> {
    let call = Call { variables, stdin, ..Call::new(program) };
    let output =
        run(&call).map_err(|error| Error::internal(format!("cannot execute plugin {}: {error}", program.display())))?;
    // If a plugin fails and prints no error object, its stderr becomes the text of the error.
    let stderr_is_error = !output.status.success() && output.stdout.is_empty();
    if !stderr_is_error && !output.stderr.is_empty() {
        // Ignore an error: the call does not depend on stderr.
        let _ = io::stderr().write_all(&output.stderr);
    }
    if output.status.success() {
        Ok(output.stdout)
    } else {
        Err(Error::from_delegate(&output.stdout, &output.stderr, output.ending()))
    }
}

/// How long to wait for a plugin that was started with `--keys`. A third-party plugin does not know this option, and
/// may block instead of exiting.
const KEYS_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs `program --keys`, and returns the configuration keys that the plugin supports. Returns `None` for third-party
/// plugins, which lack this option.
#[must_use]
pub fn ask_for_keys(program: &Path) -> Option<Vec<String>> {
    try_ask_for_keys(program).ok().flatten()
}

/// Like [`ask_for_keys`], but fails if the program cannot be started, or does not end in time.
pub fn try_ask_for_keys(program: &Path) -> io::Result<Option<Vec<String>>> {
    let limits = Limits { time: Some(KEYS_TIMEOUT), ..Limits::default() };
    // Clear the CNI variables: a plugin that ignores `--keys` would otherwise execute the inherited command.
    let variables =
        ["CNI_COMMAND", "CNI_CONTAINERID", "CNI_NETNS", "CNI_IFNAME", "CNI_ARGS", "CNI_PATH"].map(|name| (name, ""));
    let call = Call { arguments: &["--keys"], variables: &variables, limits, ..Call::new(program) };
    let output = run(&call)?;
    let keys: Vec<String> = String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect();
    let is_key = |key: &String| key.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'.');
    Ok((output.status.success() && !keys.is_empty() && keys.iter().all(is_key)).then_some(keys))
}

/// Returns the first file named `plugin_type` in the directories of `path`, if it is another project's plugin.
///
/// # Errors
/// If the file is no copy of this executable, and cannot be asked whose it is.
pub(crate) fn find_foreign(path: &str, plugin_type: &str) -> Result<Option<PathBuf>, Error> {
    let Ok((program, metadata)) = find_with_metadata(path, plugin_type) else { return Ok(None) };
    if is_own_executable(&metadata) {
        return Ok(None);
    }
    let keys = try_ask_for_keys(&program).map_err(|error| Error::io("execute", &program, error))?;
    Ok(if keys.is_some() { None } else { Some(program) })
}

/// The environment variable that tells a plugin that it is being executed for IPAM.
///
/// A network plugin refuses to run if this variable is set. Otherwise, a `bridge` whose `ipam.type` is also `bridge`
/// would execute itself without end.
const DELEGATED: &str = "CNM_DELEGATED";

/// Checks that this network plugin was not called as an IPAM plugin.
///
/// # Errors
/// `Code::InvalidConfig` if another plugin has called this one for IPAM.
pub(crate) fn refuse_to_be_ipam(plugin_type: &str) -> Result<(), Error> {
    if std::env::var_os(DELEGATED).is_none() {
        return Ok(());
    }
    Err(Error::config(format!("ipam.type: {plugin_type} is not an IPAM plugin")).with_details("use host-local"))
}

/// The IPAM plugin of a network, and the request that it gets.
pub(crate) struct Delegate<'a> {
    program: PathBuf,
    /// The IPAM plugin's implementation, if it is built into this executable and needs no child process.
    built_in: Option<&'a (dyn Plugin + Sync)>,
    /// Whether the configured plugin has the same name as one of cnm's IPAM plugins, such as `host-local`. If so,
    /// `program` may be cnm's plugin or a reference plugin, and [`Self::is_cnm_plugin`] finds out which.
    has_cnm_name: bool,
    is_dhcp: bool,
    request: Cow<'a, Request>,
}

impl<'a> Delegate<'a> {
    /// Finds the IPAM plugin named `plugin_type` in the directories of `CNI_PATH`.
    ///
    /// `built_in` lists the plugins that are compiled into the running executable.
    ///
    /// # Errors
    /// See [`find`].
    pub(crate) fn find(
        request: Cow<'a, Request>,
        plugin_type: &str,
        built_in: &[&'a (dyn Plugin + Sync)],
    ) -> Result<Self, Error> {
        let (program, metadata) = find_with_metadata(&request.path, plugin_type)?;
        let names = Vec::from_iter(built_in.iter().map(|plugin| plugin.name()));
        let is_own = is_own_executable(&metadata);
        // A similar name proves nothing about another executable. `host-local-ipam` is another name for `host-local`.
        let exact_name = plugin_type.trim_suffix("-ipam");
        let name = if is_own { select_plugin(&names, &program).unwrap_or(exact_name) } else { exact_name };
        let cnm_plugin = built_in.iter().copied().find(|plugin| plugin.name() == name);
        let has_cnm_name = cnm_plugin.is_some();
        let built_in = if is_own { cnm_plugin } else { None };
        let is_dhcp = plugin_type == "dhcp" || (is_own && name == "dhcp");
        Ok(Self { program, built_in, has_cnm_name, is_dhcp, request })
    }

    /// Returns whether the delegate is one of cnm's plugins.
    ///
    /// The name alone does not show this, because cnm and the reference plugins use the same names. So a delegate that
    /// has such a name but is not built in is run with `--keys`.
    pub(crate) fn is_cnm_plugin(&self) -> bool {
        self.built_in.is_some() || (self.has_cnm_name && ask_for_keys(&self.program).is_some())
    }

    /// Runs a CNI command that has no result, such as DEL. A built-in plugin is passed to the closure `call_built_in`.
    /// Any other plugin runs as a child process.
    fn call(
        &self,
        command: Command,
        call_built_in: impl FnOnce(&dyn Plugin, &Request) -> Result<(), Error>,
    ) -> Result<(), Error> {
        match self.built_in {
            Some(plugin) => call_built_in(plugin, &self.request_with(command)),
            None => self.execute(command.as_str()).map(drop),
        }
    }

    /// Returns the CNI request for the IPAM plugin, with its command set to `command`. For example, a failed ADD sends
    /// DEL to release the address.
    fn request_with(&self, command: Command) -> Cow<'_, Request> {
        if self.request.command == command {
            Cow::Borrowed(&self.request)
        } else {
            Cow::Owned(self.request.with_command(command))
        }
    }

    fn execute(&self, command: &str) -> Result<Vec<u8>, Error> {
        let request = &self.request;
        let variables = [
            ("CNI_COMMAND", command),
            ("CNI_CONTAINERID", &request.container_id),
            ("CNI_NETNS", request.netns.as_deref().unwrap_or_default()),
            ("CNI_IFNAME", &request.ifname),
            ("CNI_ARGS", &request.args),
            ("CNI_PATH", &request.path),
            (DELEGATED, "1"),
        ];
        execute(&self.program, &variables, &request.stdin)
    }

    fn output_error(&self, what: &str, error: &Error) -> Error {
        let name = self.program.file_name().unwrap_or(OsStr::new("?")).to_string_lossy();
        error.clone().context(format!("{name}: {what}"))
    }
}

impl Ipam for Delegate<'_> {
    /// Calls the IPAM plugin's ADD. A result without `cniVersion` is parsed in the version of the request.
    fn add(&self) -> Result<AddResult, Error> {
        if let Some(plugin) = self.built_in {
            return plugin.add(&self.request_with(Command::Add));
        }
        let stdout = self.execute(Command::Add.as_str())?;
        let document =
            Json::parse(&stdout).map_err(|error| self.output_error("failed to unmarshal raw result", &error))?;
        AddResult::parse(&Node::root(&document), self.request.version)
            .map_err(|error| self.output_error("unusable result of plugin", &error))
    }

    fn del(&self) -> Result<(), Error> {
        self.call(Command::Del, |plugin, request| plugin.del(request))
    }

    fn is_dhcp(&self) -> bool {
        self.is_dhcp
    }

    fn repair(&self) -> Option<Result<(), Error>> {
        let outcome = match self.built_in {
            Some(plugin) => plugin.repair(&self.request),
            None => self.execute(REPAIR).map(drop),
        };
        // An IPAM plugin that does not support REPAIR fails with a message like "unknown CNI_COMMAND: REPAIR".
        match outcome {
            Err(error) if error.msg.starts_with("unknown") && error.msg.ends_with(REPAIR) => None,
            outcome => Some(outcome),
        }
    }

    fn check(&self) -> Result<(), Error> {
        self.call(Command::Check, |plugin, request| plugin.check(request))
    }

    /// Calls the IPAM plugin's GC. `valid` is passed only to a built-in plugin, because a child process reads the same
    /// list from the configuration on its stdin.
    fn gc(&self, valid: &[AttachmentId]) -> Result<(), Error> {
        self.call(Command::Gc, |plugin, request| plugin.gc(request, valid))
    }

    fn status(&self) -> Result<(), Error> {
        self.call(Command::Status, |plugin, request| plugin.status(request))
    }
}

/// Returns whether `program` is the executable of this process, or a copy of it from the same `cnm install`.
///
/// Returns `false` if that cannot be determined. This is harmless: the plugin then runs as a child process instead of
/// being called as a function.
fn is_own_executable(program: &Metadata) -> bool {
    let Some(executable) = own_path() else { return false };
    // Compare size and modification time, which are the same for all copies that one `cnm install` has written.
    fs::metadata(executable).is_ok_and(|metadata| copy_identity(&metadata) == copy_identity(program))
}

#[cfg(test)]
mod tests;
