//! Handles one call of a plugin: parses the environment variables and the configuration, calls the plugin, and formats
//! the result or the error as a [`Reply`].
//!
//! This module also defines cnm's own configuration keys, such as [`HOST_ONLY`]. cnm's tools add them to the
//! configuration when they call a plugin.

use std::io;

use itertools::Itertools;

use crate::env::{self, Environment, Lookup};
use crate::json::{Json, Node};
use crate::names::validate_network_name;
use crate::version_check::check_version;
use crate::{Code, Command, Error, Plugin, REPAIR, Request, Version};

/// The release of the reference plugins that cnm's plugins replace.
///
/// The plugins print this number as their version. nerdctl reads the version of the plugin `firewall`, and isolates
/// networks only if that version is at least 1.1.0.
pub const REFERENCE_VERSION: &str = "1.10.0";

/// The version of cnm's plugins.
pub const OWN_VERSION: &str = env!("CARGO_PKG_VERSION");

/// The size limit of a configuration in bytes: 8 MiB. [`respond`] refuses larger input. For comparison, a GC request
/// with 10,000 valid attachments has 2 MiB.
pub const MAX_INPUT: usize = 8 << 20;

/// Configuration key that asks a plugin to report all problems. `cnm` sends it; runtimes do not.
///
/// - STATUS then also reports problems that let ADD succeed but limit the connectivity of containers.
/// - CHECK then reports every difference for a Nomad container, too. Without the key, it checks only the essentials,
///   because Nomad kills a container whose CHECK fails.
/// - CHECK then also reports missing firewall rules that the reference plugins or the last release have not created.
pub const ALL_PROBLEMS: &str = "cnm.dev/all-problems";

/// Configuration key that limits CHECK and REPAIR to the host's network namespace. `cnm repair --watch` sends it;
/// runtimes do not.
///
/// A container may change its own interfaces and routes on purpose, and an automatic repair must not undo that.
pub const HOST_ONLY: &str = "cnm.dev/host-only";

/// Configuration key that makes CHECK, STATUS and GC skip a third-party IPAM plugin. `cnm` sends it; runtimes do not.
pub const OWN_IPAM_ONLY: &str = "cnm.dev/own-ipam-only";

/// Configuration key that makes `portmap`'s ADD fail if a port cannot be published, for example because another
/// container already uses the host port.
///
/// `cnm connect` and cnm's podman and Docker drivers send the key. Runtimes do not: they expect ADD to succeed in such
/// cases, as it does with the reference plugin.
pub const STRICT_PORTS: &str = "cnm.dev/strict-ports";

/// Configuration key that keeps a request for a static IP from affecting which address `host-local` assigns next.
///
/// Without the key, after a request for 10.1.0.50, the search for a free address continues at 10.1.0.51. cnm's podman
/// and Docker drivers send the key; runtimes do not.
pub const KEEP_NEXT_ADDRESS: &str = "cnm.dev/keep-next-address";

/// Configuration key that makes REPAIR only save the record of the plugin's firewall rules. Its value is a string with
/// the time of the container's ADD, in nanoseconds since 1970. `cnm` sends it for a container without records.
pub const RECORD_ONLY: &str = "cnm.dev/record-only";

/// Configuration key with which `cnm` says that the firewall has the rules of the container's records. CHECK then
/// compares a plugin's intents with its record, and asks the kernel only if they differ.
pub const RECORDS_INTACT: &str = "cnm.dev/records-intact";

/// Configuration key that makes `portmap`'s ADD leave a running container's ports to its other networks, as if this
/// network had been connected last. Unlike DEL and ADD, that keeps the connections and restrictions.
pub const GIVE_WAY: &str = "cnm.dev/give-way";

/// What the plugin's process prints, and its exit status.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reply {
    /// Text for stdout: a result, an error object, or nothing.
    pub stdout: String,
    /// Text for stderr: name and version of the plugin, if `CNI_COMMAND` is not set.
    pub stderr: String,
    /// Exit status: 0 or 1.
    pub exit: u8,
}

impl Reply {
    /// Returns a reply for a successful call. `stdout` may be empty.
    #[must_use]
    pub fn success(stdout: String) -> Self {
        Self { stdout, stderr: String::new(), exit: 0 }
    }

    /// Returns a reply that reports `error`. `version` is the `cniVersion` of the configuration, if it is known.
    #[must_use]
    pub fn failure(error: &Error, version: Option<Version>) -> Self {
        Self { stdout: error.print(version), stderr: String::new(), exit: 1 }
    }
}

/// Handles one call of `plugin`.
///
/// `variable` returns the value of an environment variable. `stdin` reads the configuration; it is not called for
/// VERSION, or if `CNI_COMMAND` is not set.
///
/// If the result of an ADD cannot be printed in the version of the configuration, the attachment is removed by the
/// plugin's DEL.
pub fn respond(
    plugin: &dyn Plugin,
    variable: &dyn Fn(&str) -> Option<String>,
    stdin: &mut dyn FnMut() -> io::Result<Vec<u8>>,
) -> Reply {
    match variable("CNI_COMMAND") {
        Some(command) if !command.is_empty() => {
            handle(plugin, &command, variable, stdin).unwrap_or_else(|error| Reply::failure(&error, None))
        }
        _ => Reply { stdout: String::new(), stderr: version_lines(plugin), exit: 0 },
    }
}

/// Returns the text that the plugin prints if `CNI_COMMAND` is not set: its name, its version and the CNI versions.
///
/// nerdctl searches for the line that starts with `CNI firewall plugin ` and parses the rest of it as a semantic
/// version.
fn version_lines(plugin: &dyn Plugin) -> String {
    let name = plugin.name();
    let versions = Version::ALL.iter().join(", ");
    format!("CNI {name} plugin v{REFERENCE_VERSION}+cnm{OWN_VERSION}\nCNI protocol versions supported: {versions}\n")
}

/// Replies to a command.
///
/// # Errors
/// If the call fails before the `cniVersion` of the configuration is known.
fn handle(
    plugin: &dyn Plugin,
    command: &str,
    variable: Lookup<'_>,
    stdin: &mut dyn FnMut() -> io::Result<Vec<u8>>,
) -> Result<Reply, Error> {
    let is_repair = command == REPAIR;
    let environment = env::read(if is_repair { Command::Check.as_str() } else { command }, variable)?;
    if environment.command == Ok(Command::Version) {
        return Ok(Reply::success(print_versions()));
    }

    let request = Request { is_repair, ..read_request(environment, stdin)? };
    if plugin.has_settings() {
        refuse_plugin_list(&Node::root(&request.conf), plugin.name())?;
    }
    let outcome = if is_repair { plugin.repair(&request).map(|()| String::new()) } else { run(plugin, &request) };
    Ok(outcome.map_or_else(|error| Reply::failure(&error, Some(request.version)), Reply::success))
}

/// Returns the reply to VERSION, on one line. Its `cniVersion` is the newest version that the plugin supports.
fn print_versions() -> String {
    let list = Version::ALL.iter().map(|version| Json::from(version.as_str())).collect();
    let answer = Json::Object(vec![
        ("cniVersion".to_owned(), Version::NEWEST.as_str().into()),
        ("supportedVersions".to_owned(), Json::Array(list)),
    ]);
    format!("{answer}\n")
}

/// Reads the configuration from stdin, and builds the request. Validates the network name first, then the command, then
/// `cniVersion`. The CNI project's Go library uses the same order.
fn read_request(environment: Environment, stdin: &mut dyn FnMut() -> io::Result<Vec<u8>>) -> Result<Request, Error> {
    let Environment { command, container_id, netns, ifname, args, path, netns_override } = environment;
    let stdin = stdin().map_err(|error| Error::new(Code::Io, format!("error reading from stdin: {error}")))?;
    let conf = parse_conf(&stdin).map_err(|error| error.context("error unmarshall network config"))?;

    let root = Node::root(&conf);
    let network = root.string("name").map_err(|error| error.context("error unmarshall network config"))?;
    let network = network.unwrap_or_default().to_owned();
    validate_network_name(&network)?;

    let command =
        command.map_err(|name| Error::new(Code::InvalidEnvironment, format!("unknown CNI_COMMAND: {name}")))?;
    let version = root.string("cniVersion").map_err(|error| error.context("decoding version from network config"))?;
    let version = check_version(command, version.unwrap_or_default())?;
    Ok(Request {
        command,
        container_id,
        netns,
        ifname,
        args,
        path,
        netns_override,
        is_repair: false,
        stdin,
        conf,
        network,
        version,
    })
}

/// Fails if the configuration is a whole `.conflist`, whose keys the plugin `name` would miss. It misses none if its
/// entry has only the keys that are meant for the runtime.
fn refuse_plugin_list(conf: &Node<'_>, name: &str) -> Result<(), Error> {
    const RUNTIME_KEYS: [&str; 4] = ["type", "capabilities", "name", "cniVersion"];
    if conf.get("type")?.is_some() || conf.get("plugins")?.is_none() {
        return Ok(());
    }
    let mut is_listed = false;
    let mut has_settings = false;
    for entry in conf.list("plugins")? {
        if entry.string("type")? == Some(name) {
            is_listed = true;
            has_settings |= entry.entries()?.iter().any(|(key, _)| !RUNTIME_KEYS.contains(key));
        }
    }
    if is_listed && !has_settings {
        return Ok(());
    }
    let msg = "stdin has a whole network file (.conflist), but a plugin expects one entry of its list `plugins`";
    Err(Error::config(msg).with_details(
        "pass this plugin's entry with the file's cniVersion and name; for the first entry, that is the output of: \
         jq '{cniVersion, name} + .plugins[0]' FILE",
    ))
}

fn parse_conf(bytes: &[u8]) -> Result<Json, Error> {
    if bytes.len() > MAX_INPUT {
        let msg = format!("the configuration on stdin is longer than {MAX_INPUT} bytes (8 MiB)");
        return Err(Error::new(Code::Decoding, msg));
    }
    if bytes.trim_ascii().is_empty() {
        let msg = "unexpected end of JSON input: the network configuration on stdin is empty, \
                   expected a JSON object with the keys cniVersion, name and type";
        return Err(Error::new(Code::Decoding, msg));
    }
    Json::parse(bytes)
}

fn run(plugin: &dyn Plugin, request: &Request) -> Result<String, Error> {
    match request.command {
        Command::Add => {
            let result = plugin.add(request)?;
            result.print(request.version).map_err(|error| undo_add(plugin, request, error))
        }
        Command::Del => plugin.del(request).map(|()| String::new()),
        Command::Check => plugin.check(request).map(|()| String::new()),
        Command::Gc => plugin.gc(request, &request.valid_attachments()?).map(|()| String::new()),
        Command::Status => plugin.status(request).map(|()| String::new()),
        // Not reached: `handle` replies to VERSION before it reads the configuration.
        Command::Version => Ok(print_versions()),
    }
}

/// Detaches the container after an ADD whose result cannot be printed, and returns `error`.
///
/// This happens if the configuration has a version before 0.3.0 and the result has no address.
fn undo_add(plugin: &dyn Plugin, request: &Request, error: Error) -> Error {
    match plugin.del(&request.with_command(Command::Del)) {
        Ok(()) => error,
        Err(cleanup) => error.with_details(format!("rolling back with DEL failed, too: {cleanup}")),
    }
}
