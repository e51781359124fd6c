//! Ties a network's file to cnm's plugins, so that no runtime starts a container in it with another project's.
//!
//! The file calls `tuning` by the name `cnm-tuning`, which only cnm installs. That plugin refuses a container unless
//! the plugins in its key `cnmPlugins` are cnm's, too. These keep their standard names, because podman 4 and nerdctl
//! find a network's bridge, subnets and DNS by them.

use cni_protocol::json::{Json, Node};
use model::keys::{self, tuning::CNM_PLUGINS};
use model::plugin_kind::CNM_TUNING;

use crate::configuration::{NetworkConfig, Plugin};

const TUNING: &str = "tuning";

impl NetworkConfig {
    /// Returns the names of the plugins that must be cnm's. Empty if the network runs with any plugins.
    pub fn required_plugins(&self) -> Vec<&str> {
        let tuning = self.plugins.iter().find(|plugin| plugin.name == CNM_TUNING);
        tuning.and_then(|tuning| Node::root(&tuning.conf).strings(CNM_PLUGINS.name).ok()).unwrap_or_default()
    }
}

impl Plugin {
    /// Returns the plugin's name in cnm's outputs, where `cnm-tuning` is `tuning`.
    pub fn listed_name(&self) -> &str {
        listed_name(&self.name)
    }
}

/// Returns a plugin's name in cnm's outputs, where `cnm-tuning` is `tuning`.
pub fn listed_name(name: &str) -> &str {
    if name == CNM_TUNING { TUNING } else { name }
}

/// Makes a `.conflist` require cnm's copy of each of its plugins that cnm has. Appends `cnm-tuning` if the list has no
/// `tuning`.
pub fn require(conflist: &mut Json) {
    let Some(mut plugins) = plugins_of(conflist) else { return };
    let names =
        plugins.iter().filter_map(type_of).filter(|name| *name != TUNING && !keys::declared_by(name).is_empty());
    let names = Json::Array(names.map(Json::from).collect());

    if !plugins.iter().any(is_tuning) {
        plugins.push(Json::Object(vec![("type".into(), TUNING.into())]));
    }
    if let Some(tuning) = plugins.iter_mut().find(|plugin| is_tuning(plugin)) {
        tuning.set("type", CNM_TUNING.into());
        tuning.set(CNM_PLUGINS.name, names);
    }
    conflist.set("plugins", Json::Array(plugins));
}

/// Lets a `.conflist` run with any project's plugins.
pub fn release(conflist: &mut Json) {
    let Some(mut plugins) = plugins_of(conflist) else { return };
    for tuning in plugins.iter_mut().filter(|plugin| type_of(plugin) == Some(CNM_TUNING)) {
        tuning.set("type", TUNING.into());
        tuning.remove(CNM_PLUGINS.name);
    }
    conflist.set("plugins", Json::Array(plugins));
}

fn plugins_of(conflist: &Json) -> Option<Vec<Json>> {
    let Json::Array(plugins) = conflist.values_of("plugins").pop()? else { return None };
    Some(plugins.clone())
}

fn type_of(plugin: &Json) -> Option<&str> {
    Node::root(plugin).text("type").ok()?
}

fn is_tuning(plugin: &Json) -> bool {
    type_of(plugin).map(listed_name) == Some(TUNING)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn conflist(plugins: &serde_json::Value) -> Json {
        Json::parse(json!({"name": "web", "plugins": plugins}).to_string().as_bytes()).unwrap()
    }

    #[test]
    fn only_cnms_plugins_are_required_and_releasing_them_restores_the_list() {
        let original = conflist(&json!([{"type": "acme"}, {"type": "tuning", "mtu": 1400}, {"type": "firewall"}]));
        let mut changed = original.clone();
        for _ in 0..2 {
            require(&mut changed);
            let tuning = json!({"type": "cnm-tuning", "mtu": 1400, "cnmPlugins": ["firewall"]});
            assert_eq!(json!(changed)["plugins"], json!([{"type": "acme"}, tuning, {"type": "firewall"}]));
        }
        release(&mut changed);
        assert_eq!(changed, original);
    }

    #[test]
    fn a_list_without_tuning_gets_that_plugin() {
        let mut changed = conflist(&json!([{"type": "bridge"}]));
        require(&mut changed);
        assert_eq!(json!(changed)["plugins"][1], json!({"type": "cnm-tuning", "cnmPlugins": ["bridge"]}));
    }
}
