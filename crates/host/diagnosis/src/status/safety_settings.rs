//! The checks of `cnm status` for settings that may open a network or its ports against the administrator's intention.

use cni_protocol::Error;
use cni_protocol::json::Json;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::plugin_kind::PluginKind;
use cni_runtime::views::GatewayMode;
use linux::Linux;
use model::{ACCEPT_PUBLISHED_PORTS, Family, Kernel, LinkKind, LinkName, Netns, Problem};
use netfilter::settings::{FILE, FirewallSettings};
use networks::cni_status::safety_keys;
use networks::default_drop::ufw_rules::OverridableRules;
use networks::properties::has_family;
use networks::store::podman::find_wrong_parent;
use system::message::quote;
use system::programs;

use super::findings::Findings;
use crate::probes::Coverage;

/// Checks the settings of `networks`, and the host's firewall settings.
pub(super) fn examine(findings: &mut Findings, networks: &[NetworkConfig], coverage: Coverage) {
    for network in networks {
        let name = &network.name;
        let mut mistakes = safety_keys::find_mistakes(network);
        let address = find_address_in_isolated_network(network);
        mistakes.extend(findings.ok_or_record(&format!("the bridge of network {name}"), address).flatten());
        let parent = find_wrong_parent(network);
        mistakes.extend(findings.ok_or_record(&format!("the parent of network {name}"), parent).flatten());
        mistakes.into_iter().for_each(|mistake| findings.add_warning(name, mistake));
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
                findings.add(Problem::error(error.to_string(), "correct the file"));
            }
            Err(error.into())
        }
    };
    const SUBJECT: &str = "ufw's source restrictions";
    match checked {
        // cnm's pod has no iptables.
        Err(error) if programs::find("iptables", "iptables").is_err() => findings.record_skip(SUBJECT, &error),
        Err(error) => findings.record_failure(SUBJECT, &error),
        Ok(()) => {}
    }
}

/// Returns a message if the host has an address on a network's bridge, although its gateway mode is `isolated`. The
/// reference plugin leaves one there, and so does `net.ipv6.conf.all.disable_ipv6=0`.
fn find_address_in_isolated_network(network: &NetworkConfig) -> Result<Option<Error>, Error> {
    let is_isolated = |family| network.driver_conf().gateway_mode(family) == Some(GatewayMode::Isolated);
    if !Family::BOTH.into_iter().any(is_isolated) {
        return Ok(None);
    }
    let Some(name) = network.primary_bridge_name() else { return Ok(None) };
    let mut host = Linux::open(None)?;
    let Some(bridge) = host.link(Netns::Host, &LinkName::Name(name.clone()))? else { return Ok(None) };

    let needs_no_address = |family| is_isolated(family) || !has_family(network, family);
    let mut commands = Vec::new();
    let has_ipv4_address = host.addresses(Netns::Host, bridge.index)?.iter().any(|address| address.addr().is_ipv4());
    if needs_no_address(Family::V4) && has_ipv4_address {
        commands.push(format!("ip -4 address flush dev {}", quote(&name)));
    }
    // With IPv6, the bridge has at least a link-local address.
    let disable_ipv6 = format!("net/ipv6/conf/{name}/disable_ipv6");
    if needs_no_address(Family::V6) && host.sysctl(Netns::Host, &disable_ipv6)?.as_deref() == Some("0") {
        commands.push(format!("sysctl {}=1", quote(&disable_ipv6)));
    }

    if commands.is_empty() {
        return Ok(None);
    }

    let other_ports = host.select_links(&|link| link.master == bridge.index && link.kind != LinkKind::Veth)?;
    let remedy = match other_ports.first() {
        Some(port) => format!("the host may need them for {}, so give the network a bridge of its own", port.name),
        None => format!("to remove these addresses, run: {}", commands.join(" && ")),
    };
    let msg = format!("containers reach the host at its addresses on {name}, although the gateway mode is isolated");
    Ok(Some(Error::config(msg).with_details(remedy)))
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
        ["ip filter", "ip6 filter"].iter().all(|table| settings.allows_rules_in(table) == Some(false));
    if is_ufw_excluded || !(is_host_open || networks.iter().any(is_open)) {
        return Ok(());
    }

    let rules = OverridableRules::read()?;
    let effect = "opens published ports to all clients, and so overrides ufw's source restriction \
                  (your `ufw route allow from` rules)";
    let mut is_overridden_by_host = false;
    let is_restricted =
        |network: &&NetworkConfig| has_accept_rules(network) && rules.has_source_restriction_for(network);
    for network in networks.iter().filter(is_restricted) {
        if is_open(network) {
            // Removing the key is no remedy for every network: a Kubernetes node writes it again.
            let advice = "after the source restriction, deny all other clients: \
                          ufw route deny to any port CONTAINER_PORT proto tcp";
            let error = Error::config(format!("\"{ACCEPT_PUBLISHED_PORTS}\": true {effect}"));
            findings.add_warning(&network.name, error.with_details(advice));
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
