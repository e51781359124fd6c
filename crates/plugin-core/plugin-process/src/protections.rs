//! Keeps a container from starting without the protections that its network's author has intended. The commands for
//! running containers are never refused.

use cni_protocol::json::Json;
use cni_protocol::{Command, Error, Request};
use model::keys::protecting::find_ineffective_keys;
use model::keys::tuning::CNM_PLUGINS;
use model::plugin_kind::PluginKind;
use model::similar_allow_list_key;

use crate::delegate::find_foreign;

/// Fails if the request is for a new container, and the plugin `plugin_type` sees that a protection would not hold.
pub(crate) fn check(plugin_type: &str, request: &Request) -> Result<(), Error> {
    let kind = PluginKind::from_name(plugin_type);
    if kind == PluginKind::Tuning && matches!(request.command, Command::Add | Command::Status) {
        refuse_foreign_plugins(request)?;
    }
    if request.command != Command::Add {
        return Ok(());
    }

    refuse_misplaced_allow_lists(plugin_type, request)?;
    match find_ineffective_keys(plugin_type, request.conf().value()).into_iter().next() {
        Some(key) => Err(key.error),
        None => Ok(()),
    }
}

/// Fails if the runtime calls another project's plugin under one of the names in `cnmPlugins`. A runtime searches the
/// directories that it passes in `CNI_PATH`.
fn refuse_foreign_plugins(request: &Request) -> Result<(), Error> {
    for name in request.conf().strings(CNM_PLUGINS.name)? {
        let Some(binary) = find_foreign(&request.path, name)? else { continue };
        let msg = format!(
            "network {} needs cnm's plugins, but {} is another project's, and would not protect the container",
            request.network,
            binary.display()
        );
        let advice = "run `cnm install`, which prints the command that makes each runtime use cnm's plugins";
        return Err(Error::internal(msg).with_details(advice));
    }
    Ok(())
}

fn refuse_misplaced_allow_lists(plugin_type: &str, request: &Request) -> Result<(), Error> {
    let conf = request.conf();
    let mut places = conf.value().values_of("ipam");
    if PluginKind::from_name(plugin_type) != PluginKind::Firewall {
        places.push(conf.value());
    }

    for place in places {
        let Json::Object(members) = place else { continue };
        if let Some(key) = members.iter().find_map(|(name, _)| similar_allow_list_key(name)) {
            let error = Error::config(format!("the key {key} has no effect in the plugin {plugin_type}"));
            return Err(error.with_details("move it beside \"type\" of the plugin firewall"));
        }
    }
    Ok(())
}
