//! The checks of `cnm status` for settings that may open a network or its ports against the administrator's intention.

use cni_protocol::Error;
use cni_protocol::json::Json;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::metadata::Origin;
use cni_runtime::plugin_kind::PluginKind;
use model::{ACCEPT_PUBLISHED_PORTS, Family, Problem, Severity};
use netfilter::settings::{FILE, FirewallSettings};

use super::findings::{Findings, network_problem};
use crate::cluster::Coverage;
use networks::cluster::definitions::is_agent_overlay;
use networks::cni_status::safety_keys;
use networks::new_network::safety_options::opening_key;
use networks::new_network::{Conflist, OWN_HOST_OPTIONS};
use networks::store::podman::find_wrong_parent;
use networks::upgrade::ufw_rules::OverridableRules;

/// Checks the settings of `networks`, and the host's firewall settings.
pub(super) fn examine(findings: &mut Findings, networks: &[NetworkConfig], coverage: Coverage) {
    for network in networks {
        for mistake in safety_keys::find_mistakes(network).into_iter().chain(find_copied_options(network)) {
            warn(findings, network, mistake);
        }
        match find_wrong_parent(network) {
            Ok(None) => {}
            Ok(Some(problem)) => warn(findings, network, problem),
            Err(error) => findings.not_examined.push(format!("the parent of network {}: {error}", network.name)),
        }
    }

    let checked = match FirewallSettings::read() {
        Ok(settings) => {
            for Error { msg, details, .. } in &settings.mistakes {
                findings.add(Problem::warning(msg, details));
            }
            examine_source_restrictions(findings, networks, &settings, coverage)
        }
        Err(error) => {
            // For a single network, the plugins report the file if they need it.
            if matches!(coverage, Coverage::WholeHost) {
                findings.add(Problem::error(error.to_string(), "correct or delete the file"));
            }
            Err(error.into())
        }
    };
    if let Err(error) = checked {
        findings.not_examined.push(format!("ufw's source restrictions: {error}"));
    }
}

fn warn(findings: &mut Findings, network: &NetworkConfig, error: Error) {
    findings.add(Problem { severity: Severity::Warning, ..network_problem(&network.name, error) });
}

/// COMPAT(0.4.0): returns a warning for each option of an overlay that opens ports, and that `cnm connect` of that
/// release or an earlier one may have copied from another host. The file does not show who has chosen the option.
fn find_copied_options(network: &NetworkConfig) -> Vec<Error> {
    if network.metadata.origin != Origin::Cnm
        || !is_agent_overlay(network)
        || Conflist::from_network(network).is_ok_and(|conflist| conflist.has_own_host_options())
    {
        return Vec::new();
    }

    let file = network.file.display();
    let mut warnings = Vec::new();
    for (option, value) in &network.metadata.options {
        let Some(key) = opening_key(option, value) else { continue };
        // The administrator may have changed the plugin's key since.
        let mut values = network.plugins.iter().flat_map(|plugin| plugin.conf.values_of(key));
        if values.any(|value| !matches!(value, Json::Null | Json::Bool(false))) {
            let msg = format!(
                "the option {option}={value} opens ports on this host, and `cnm connect` of 0.4.0 or earlier may have \
                 copied it from another host"
            );
            warnings.push(Error::config(msg).with_details(format!(
                "if you do not want it here, delete the option and the key {key} from {file}, and restart the network's \
                 containers; otherwise add \"{OWN_HOST_OPTIONS}\": true to \"args\" in that file"
            )));
        }
    }
    warnings
}

/// Warns of each `"acceptPublishedPorts": true` that opens ports to the clients that a source restriction of ufw leaves
/// out.
fn examine_source_restrictions(
    findings: &mut Findings,
    networks: &[NetworkConfig],
    settings: &FirewallSettings,
    coverage: Coverage,
) -> Result<(), Error> {
    let is_host_open = settings.accepts_published == Some(true);
    let is_open = |network: &NetworkConfig| network.accept_published_ports() == Some(Json::Bool(true));
    let is_ufw_excluded =
        ["table ip filter", "table ip6 filter"].iter().all(|table| settings.allows_rules_in(table) == Some(false));
    if is_ufw_excluded || !(is_host_open || networks.iter().any(is_open)) {
        return Ok(());
    }

    let rules = OverridableRules::read()?;
    let effect = "opens published ports to all clients, and so overrides ufw's source restriction \
                  (your `ufw route allow from` rules)";
    let mut is_overridden_by_host = false;
    for network in
        networks.iter().filter(|network| has_accept_rules(network) && rules.has_source_restriction_for(network))
    {
        if is_open(network) {
            // Removing the key is no remedy for every network: a Kubernetes node writes it again.
            let advice = "after the source restriction, deny all other clients: \
                          ufw route deny to any port CONTAINER_PORT proto tcp";
            let error = Error::config(format!("\"{ACCEPT_PUBLISHED_PORTS}\": true {effect}"));
            warn(findings, network, error.with_details(advice));
        }
        is_overridden_by_host |= network.accept_published_ports().is_none();
    }

    let covers_host = matches!(coverage, Coverage::WholeHost);
    if is_host_open && (is_overridden_by_host || (covers_host && rules.has_source_restriction_beyond(networks)?)) {
        findings.add(Problem::warning(
            format!("\"{ACCEPT_PUBLISHED_PORTS}\": true in {FILE} {effect}"),
            "remove that key, run `cnm repair`, and open the other published ports with `ufw route allow`",
        ));
    }
    Ok(())
}

/// Whether cnm may open a network's published ports in other programs' firewalls.
fn has_accept_rules(network: &NetworkConfig) -> bool {
    let conf = network.driver_conf();
    let has_gateway_mode = Family::BOTH.into_iter().any(|family| conf.gateway_mode(family).is_some());
    !conf.is_internal() && (network.has_plugin(PluginKind::Firewall) || has_gateway_mode)
}
