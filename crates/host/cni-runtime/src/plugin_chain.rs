//! Calls the plugins of a network for one attachment. ADD and CHECK call the plugins in the order of the configuration,
//! and DEL calls them in reverse order. A request is the JSON that a plugin gets on stdin.

mod attachment;
mod ports;
mod process;

use std::path::Path;

use cni_protocol::json::{Json, Node, same_key};
use cni_protocol::{
    ALL_PROBLEMS, AddResult, AttachmentId, Code, Command, Error, KEEP_NEXT_ADDRESS, STRICT_PORTS, Version,
};
use itertools::Itertools;
use linux::{Sandbox, SandboxError, named_netns};
use model::keys;
use model::keys::host_local::STABLE_ADDRESSES;
use model::keys::protecting::find_ineffective_keys;
use plugin_process::delegate;
use serde_json::{Value, json};

pub use self::attachment::{attach, detach};
pub use self::ports::{give_way, replace_ports};
use self::process::ChainProcess;
use crate::cache::{Object, STARTING_UNTIL, SavedResult};
use crate::configuration::{NetworkConfig, Plugin, ok_unless_unreadable, read_directory};
use crate::container::cni_arg;
use crate::metadata::Origin;
use crate::plugin_kind::{PluginKind, standard_name};
use crate::runtime::{ContainerVariables, Runtime};

/// Whether the container already has an interface named `CNI_IFNAME` before ADD.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IfnameState {
    /// The container has no interface named `CNI_IFNAME`.
    Free,
    /// The container already has an interface named `CNI_IFNAME`. Undoing a failed ADD must not delete it.
    Taken,
}

/// Calls a network's plugins for one attachment.
pub struct PluginChain<'a> {
    runtime: &'a Runtime,
    network: &'a NetworkConfig,
    version: Version,
    saved: &'a SavedResult,
    variables: ContainerVariables,
}

impl<'a> PluginChain<'a> {
    /// Prepares the calls of the plugins of `network` for `saved`.
    ///
    /// # Errors
    /// [`Code::IncompatibleVersion`] if the CNI version of the network is unknown.
    pub fn new(runtime: &'a Runtime, network: &'a NetworkConfig, saved: &'a SavedResult) -> Result<Self, Error> {
        // Plugins fail if `CNI_NETNS` names a file that is not a network namespace, as after an unmount. Pass an empty
        // `CNI_NETNS` then, which DEL accepts.
        let is_other_file = !named_netns::is_namespace(Path::new(&saved.netns))
            && matches!(Sandbox::open(&saved.netns), Err(SandboxError::NotANetns));
        let args: Vec<String> = saved.args.iter().map(|(key, value)| format!("{key}={value}")).collect();
        let variables = ContainerVariables {
            container_id: saved.id.container.clone(),
            netns: if is_other_file { String::new() } else { saved.netns.clone() },
            ifname: saved.id.ifname.clone(),
            args: args.join(";"),
        };
        Ok(Self { runtime, network, version: network.known_version()?, saved, variables })
    }

    /// Runs a plugin with `request` on its stdin, and returns its stdout.
    pub(crate) fn send(&self, command: &str, plugin: &Plugin, request: &Value) -> Result<Vec<u8>, Error> {
        self.runtime.call(command, plugin, request, &self.variables)
    }

    /// Like [`Self::send`], but through `process` if the runtime and the plugin allow that.
    fn send_through(
        &self,
        process: &mut ChainProcess,
        command: Command,
        plugin: &Plugin,
        request: &Value,
    ) -> Result<Vec<u8>, Error> {
        let command = command.as_str();
        if self.runtime.has_chain_process
            && let Ok(program) = self.runtime.find(plugin)
            && let Some(output) = process.call(&program, &self.runtime.variables(command, &self.variables), request)
        {
            return output.map_err(|error| error.context(format!("{} ({command})", plugin.name)));
        }
        self.send(command, plugin, request)
    }

    /// Calls `binary` instead of the installed `plugin`, with the saved result as `prevResult`.
    pub fn call_binary(&self, command: Command, plugin: &Plugin, binary: &Path) -> Result<(), Error> {
        let request = self.request(plugin, self.add_result().as_ref()).to_string();
        let variables = self.runtime.variables(command.as_str(), &self.variables);
        let output = delegate::execute(binary, &variables, request.as_bytes());
        output.map(drop).map_err(|error| error.context(binary.display()))
    }

    pub(crate) fn request(&self, plugin: &Plugin, prev_result: Option<&Object>) -> Value {
        let mut request = plugin.request(self.network);
        if let Some(result) = prev_result {
            request["prevResult"] = json!(result);
        }
        // Ask for a full CHECK of a Nomad container. By default, cnm's plugins check only the essentials of such a
        // container, because Nomad kills it if CHECK fails. That caution is not needed here: the caller is cnm, not
        // Nomad.
        if cni_arg(self.saved, "NOMAD_ALLOC_ID").is_some() {
            request[ALL_PROBLEMS] = true.into();
        }
        // A repair sends ADD for running containers, too, which the plugin would refuse for such a key. A new
        // container has been refused before any plugin is called.
        let standard_name = standard_name(plugin.listed_name());
        if !keys::declared_by(standard_name).is_empty()
            && let Value::Object(members) = &mut request
        {
            for key in find_ineffective_keys(standard_name, &plugin.conf) {
                members.retain(|name, _| !same_key(name, key.name));
            }
        }
        let declared = self.saved.capabilities.iter().filter(|(name, _)| plugin.capabilities.contains(name));
        let runtime_config = Object::from_iter(declared.map(|(name, value)| (name.clone(), value.clone())));
        if !runtime_config.is_empty() {
            request["runtimeConfig"] = Value::Object(runtime_config);
        }
        request
    }

    /// Returns the request for ADD: [`PluginChain::request`] plus these cnm-specific keys.
    ///
    /// - `STRICT_PORTS` makes `portmap` fail if it cannot publish a port.
    /// - `KEEP_NEXT_ADDRESS`, in Docker's and podman's networks, keeps a static address from affecting which address
    ///   `host-local` assigns next. Without the key, a request for 10.1.0.50 would make the search for the next free
    ///   address start at 10.1.0.51.
    fn add_request(&self, plugin: &Plugin, prev_result: Option<&Object>) -> Value {
        let mut request = self.request(plugin, prev_result);
        if plugin.kind() == PluginKind::Portmap {
            request[STRICT_PORTS] = true.into();
        }
        if plugin.ipam().is_some() && matches!(self.network.metadata.origin, Origin::Podman | Origin::Docker) {
            request[KEEP_NEXT_ADDRESS] = true.into();
        }
        // Do not ask for stable addresses for a container that Docker is starting, which cnm's Docker driver marks with
        // `STARTING_UNTIL`. The driver has already chosen that container's addresses, and has saved that they belong to
        // it.
        if !self.saved.capabilities.contains_key(STARTING_UNTIL) {
            self.enable_stable_addresses(&mut request);
        }
        request
    }

    /// Adds `ipam.args.stableAddresses` to `request`, so that `host-local` gives a restarted container its earlier
    /// addresses.
    ///
    /// This applies only to networks that were created by `cnm network create`, or with cnm's drivers for Docker and
    /// podman. A request that already has `ipam.args` stays unchanged.
    fn enable_stable_addresses(&self, request: &mut Value) {
        let ipam = &request["ipam"];
        let is_host_local = ipam["type"].as_str().map(PluginKind::from_name) == Some(PluginKind::HostLocal);
        if self.network.metadata.origin != Origin::Other && is_host_local && ipam["args"].is_null() {
            request["ipam"]["args"] = json!({STABLE_ADDRESSES.name: true});
        }
    }

    /// Calls ADD of all plugins and returns the last result. If a plugin fails, rolls back by calling DEL of that
    /// plugin and all earlier ones.
    ///
    /// # Errors
    /// The error of the plugin whose ADD failed. If the rollback fails too, its errors are appended to the details.
    fn add(&self, ifname_state: IfnameState) -> Result<Object, Error> {
        let mut process = ChainProcess::default();
        let mut result = None;
        for (index, plugin) in self.network.plugins.iter().enumerate() {
            let added =
                self.send_through(&mut process, Command::Add, plugin, &self.add_request(plugin, result.as_ref()));
            match added.and_then(|stdout| self.parse_add_output(plugin, &stdout)) {
                Ok(next) => result = Some(next),
                // Skip the rollback if an interface named `CNI_IFNAME` existed before this ADD, and the main plugin
                // (such as `bridge`) has not succeeded. The DEL of some plugins would delete that existing interface.
                // The failed plugin has to clean up after itself even without a DEL.
                Err(error) if index <= self.network.main_plugin_index() && ifname_state == IfnameState::Taken => {
                    return Err(error);
                }
                Err(error) => {
                    let mut del_errors = self.del(&self.network.plugins[..=index], result.as_ref());
                    del_errors.retain(|del_error| !is_same_config_error(&error, del_error));
                    return Err(with_del_errors(error, &del_errors));
                }
            }
        }
        Ok(result.unwrap_or_default())
    }

    /// Calls DEL of `plugins` in reverse order, continuing after failures. Returns all errors.
    fn del(&self, plugins: &[Plugin], prev_result: Option<&Object>) -> Vec<Error> {
        // DEL receives `prevResult` only since CNI 0.4.0.
        let prev_result = if self.version >= Version::V0_4_0 { prev_result } else { None };
        let mut process = ChainProcess::default();
        let errors = plugins.iter().rev().filter_map(|plugin| {
            let mut request = self.request(plugin, prev_result);
            // Let `host-local` remember which container had the released addresses, in case that container restarts.
            self.enable_stable_addresses(&mut request);
            self.send_through(&mut process, Command::Del, plugin, &request).err()
        });
        errors.collect()
    }

    /// Calls CHECK of all plugins. Returns `false` without a call if the network has `disableCheck`.
    ///
    /// # Errors
    /// The first error of a plugin. [`Code::IncompatibleVersion`] if the CNI version of the network does not have
    /// CHECK.
    pub fn check(&self) -> Result<bool, Error> {
        let name = &self.network.name;
        let version = self.version;
        if version < Version::V0_4_0 {
            let msg = format!(
                "network {name} cannot be checked: it has cniVersion {version}, but CHECK needs cniVersion 0.4.0"
            );
            return Err(Error::new(Code::IncompatibleVersion, msg).with_details(
                "for CHECK, set cniVersion to 0.4.0 or later in the network's file; then connect the container again",
            ));
        }
        if self.network.disable_check {
            return Ok(false);
        }

        let result = self.add_result();
        for plugin in &self.network.plugins {
            self.send(Command::Check.as_str(), plugin, &self.request(plugin, result.as_ref()))?;
        }
        Ok(true)
    }

    /// Returns the saved result in the network's CNI version, or `None` if it is missing or cannot be converted.
    pub(crate) fn add_result(&self) -> Option<Object> {
        let result = self.saved.result.as_ref()?;
        if result.get("cniVersion").and_then(Value::as_str) == Some(self.version.as_str()) {
            return Some(result.clone());
        }
        let converted = parse_result(result, self.version).ok()?.print(self.version).ok()?;
        serde_json::from_str(&converted).ok()
    }

    /// Parses the result that a plugin has printed for ADD. Adds `cniVersion` if it is missing.
    fn parse_add_output(&self, plugin: &Plugin, stdout: &[u8]) -> Result<Object, Error> {
        let parse = || {
            let output: Option<Object> = serde_json::from_slice(stdout)
                .map_err(|error| Error::new(Code::Decoding, format!("not a JSON object: {error}")))?;
            let mut result = output.unwrap_or_default();
            result.entry("cniVersion").or_insert_with(|| json!(self.version.as_str()));
            parse_result(&result, self.version)?;
            Ok(result)
        };
        parse().map_err(|error: Error| {
            error.context(format!("{} (ADD): unusable result", plugin.name)).with_details(
                "the plugin must print only a CNI result on stdout; upgrade the plugin, or report the bug",
            )
        })
    }
}

/// Returns the network configuration that was saved with an attachment, or else the network's current configuration.
pub fn network_of(runtime: &Runtime, saved: &SavedResult) -> Result<NetworkConfig, Error> {
    let SavedResult { id: AttachmentId { network: name, .. }, config, .. } = saved;
    let copy = ok_unless_unreadable(NetworkConfig::from_saved(config, &runtime.config_dir))?;
    if let Some(network) = copy.filter(|network| network.name == *name) {
        return Ok(network);
    }
    let current = read_directory(&runtime.config_dir)?.networks.into_iter().find(|network| network.name == *name);
    current.ok_or_else(|| {
        Error::config(format!("there is no network {name} in {}", runtime.config_dir.display())).with_details(
            "restore the network's configuration file; cnm needs it, because no usable copy was saved when the \
             container was connected",
        )
    })
}

/// Parses a result of ADD. If the result has no `cniVersion`, it is parsed as the CNI version `default`.
pub fn parse_result(result: &Object, default: Version) -> Result<AddResult, Error> {
    AddResult::parse(&Node::root(&Json::parse(json!(result).to_string().as_bytes())?), default)
}

/// Combines errors into one error that has the first error's code and all messages. `Ok` if there are none.
pub fn join_errors(errors: &[Error]) -> Result<(), Error> {
    match errors {
        [] => Ok(()),
        [error] => Err(error.clone()),
        [first, ..] => Err(Error::new(first.code, errors.iter().join("\n"))),
    }
}

/// Whether ADD has failed because of an invalid configuration, and the DEL that rolls it back has failed with the same
/// error. In that case the plugin has created nothing, so DEL's error need not be reported.
fn is_same_config_error(add_error: &Error, del_error: &Error) -> bool {
    // A misspelt `ipam.type` is a configuration error, too. It can only be recognised by its message, because its code
    // is the generic `Code::Internal`, as in the reference plugins.
    let is_config_error = add_error.msg.contains("failed to find plugin")
        || matches!(
            add_error.code,
            Code::InvalidConfig | Code::Decoding | Code::IncompatibleVersion | Code::UnsupportedField
        );
    // A message names the command that has failed, so the two messages differ in that word.
    is_config_error && del_error.msg == add_error.msg.replacen("(ADD)", "(DEL)", 1)
}

fn with_del_errors(error: Error, del_errors: &[Error]) -> Error {
    if del_errors.is_empty() {
        return error;
    }
    let separator = if error.details.is_empty() { "" } else { "; " };
    let details = format!("{}{separator}the rollback failed, too: {}", error.details, del_errors.iter().join("; "));
    error.with_details(details)
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_driver_after_loopback_gets_no_del_for_an_interface_that_existed() {
        let directory = tempfile::tempdir().unwrap();
        for (name, script) in [("loopback", "echo {}"), ("bridge", r#"echo "$CNI_COMMAND" >>"$0.log"; exit 1"#)] {
            let path = directory.path().join(name);
            fs::write(&path, format!("#!/bin/sh\nread -r request\n{script}\n")).unwrap();
            fs::set_permissions(path, Permissions::from_mode(0o755)).unwrap();
        }
        let mut runtime = Runtime::from_environment();
        runtime.path = directory.path().display().to_string();
        let list = br#"{"cniVersion": "1.0.0", "name": "web", "plugins": [{"type": "loopback"}, {"type": "bridge"}]}"#;
        let network = NetworkConfig::from_saved(list, directory.path()).unwrap();

        PluginChain::new(&runtime, &network, &SavedResult::default()).unwrap().add(IfnameState::Taken).unwrap_err();

        assert_eq!(fs::read_to_string(directory.path().join("bridge.log")).unwrap(), "ADD\n");
    }
}
