//! Finds cnm-specific configuration keys that another project's plugin has ignored, or would ignore.
//!
//! For example, the reference plugin `bridge` silently ignores `"internal": true`, so its containers are not isolated.

use cni_protocol::Error;
use cni_protocol::json::Node;
use cni_runtime::cache::SavedResult;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::container::describe;
use cni_runtime::metadata::Origin;
use cni_runtime::own_keys;
use cni_runtime::plugin_chain::network_of;
use cni_runtime::plugin_choice::has_foreign_link;
use cni_runtime::runtime::{Runtime, is_rootless_podman};
use installed_runtimes::ignored_keys::depends_on_runtimes_plugins;
use model::{Problem, Severity};
use system::message::and_more;

use super::Scope;
use super::findings::{Findings, network_problem};

/// Warns of each installed runtime whose plugins would ignore keys that isolate one of the `networks`.
pub(super) fn examine_runtimes(findings: &mut Findings, runtime: &Runtime, networks: &[NetworkConfig]) {
    if is_rootless_podman() {
        return;
    }
    let ignored = installed_runtimes::ignored_keys::find(runtime, networks);
    for Error { msg, details, .. } in ignored.warnings {
        findings.add(Problem::warning(msg, details));
    }
    for (kind, error) in ignored.unknown {
        findings.not_examined.push(format!("whether {kind} uses cnm's plugins: {error}"));
        for network in networks.iter().filter(|network| depends_on_runtimes_plugins(network)) {
            findings.unknown_runtimes.entry(network.name.clone()).or_default().push(kind.to_string());
        }
    }
    for (network, kind) in ignored.allow_lists {
        findings.allow_lists_ignored_by.entry(network).or_default().push(kind.to_string());
    }
}

/// Reports the cnm-specific keys in a network's configuration that would have no effect on new containers. That happens
/// if another project's plugin of the same name comes before cnm's in `CNI_PATH`, so that a runtime executes it.
pub(super) fn examine_plugins(findings: &mut Findings, runtime: &Runtime, network: &NetworkConfig) {
    // The check assumes that the runtime looks up plugins in the same `CNI_PATH` as this process. Skip the networks for
    // which that may be untrue:
    // - A network that is known only from a saved result: its runtime may use another plugin directory.
    // - A network of podman or Docker: cnm itself chooses and calls the plugins for these engines.
    if network.is_from_cached_result || matches!(network.metadata.origin, Origin::Podman | Origin::Docker) {
        return;
    }

    // No container starts with such a plugin if the network requires cnm's.
    let required = network.required_plugins();
    let ignored_keys = runtime.find_ignored_keys(network);
    for ignored in ignored_keys.iter().filter(|ignored| !required.contains(&ignored.keys[0].plugin)) {
        let msg = format!(
            "{ignored}; if your runtime uses that binary, this affects the containers that it connects through {}",
            network.file.display()
        );
        let advice = "replace the plugin binary with cnm's, or delete the binary and configure the runtime to use \
                      cnm's plugin directory";
        let problem = network_problem(&network.name, Error::config(msg).with_details(advice));
        let is_unsafe = ignored.keys.iter().any(|key| key.restricts_traffic);
        let severity = if is_unsafe { Severity::Error } else { Severity::Warning };
        findings.add(Problem { severity, ..problem });
    }
}

/// Reports the containers in `running` that should be isolated, but are not.
///
/// This happens if a network's configuration has a cnm-specific key that restricts traffic, like
/// `internal` or `icc`, but another project's plugin has connected the container and ignored the key.
pub(super) fn examine_containers(findings: &mut Findings, scope: Scope<'_>, running: &[SavedResult]) {
    let mut exposed = Vec::new();
    for saved in running.iter().filter(|saved| has_foreign_link(scope.attachments.locator(), saved)) {
        let Ok(network) = network_of(scope.runtime, saved) else { continue };
        let driver = network.main_plugin();
        let mut keys = own_keys::used_by_plugin(&driver.name, &Node::root(&driver.conf));
        keys.retain(|key| key.restricts_traffic);
        if !keys.is_empty() {
            exposed.push((saved, keys));
        }
    }

    let Some((saved, keys)) = exposed.first() else { return };
    let verb = if exposed.len() == 1 { "is" } else { "are" };
    let msg = format!(
        "{}{} {verb} not isolated: another project's plugin `{}` has ignored {} in the network's configuration",
        describe(saved),
        and_more(exposed.len() - 1),
        keys[0].plugin,
        own_keys::join_names(keys)
    );
    let advice =
        "stop and start each container; if the problem persists, configure the runtime to use cnm's plugin directory";
    findings.add_error(&saved.id.network, Error::config(msg).with_details(advice));
}
