//! What `cnm install` examines before it replaces a file of the last release.

use cni_protocol::Error;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::plugin_kind::PluginKind;
use cni_runtime::runtime::Runtime;
use linux::Linux;
use model::{ALL_LINKS, Kernel, Netns, is_endpoint_group};
use netfilter::HostFirewall;
use netfilter::settings::FirewallSettings;
use nix::libc::EPERM;

use crate::cni_status::safety_keys::check_protections;
use crate::store::snapshot::HostSnapshot;

/// Fails if the upgrade would cut running containers off, unless the host's settings ask for that.
pub fn check_containers_stay_connected() -> Result<(), Error> {
    let links = Linux::open(None)?.links(Netns::Host, ALL_LINKS)?;
    let mut firewall = HostFirewall::new(linux::is_own_address);
    if !links.iter().any(|link| is_endpoint_group(link.group)) {
        // An ingress port may lead to the containers of other hosts.
        match firewall.ingress_ports() {
            Ok(ports) if ports.is_empty() => return Ok(()),
            // Without the right to change the firewall, as in the build of an image, the upgrade deletes no rule.
            Err(error) if error.errno == EPERM => return Ok(()),
            ports => _ = ports?,
        }
    }
    firewall.check_accept_rules_are_decided(&FirewallSettings::read()?)
}

/// Warns of the networks for which this version is stricter than 0.9.0. `packaging/check-upgrade` repeats the warning
/// about `allowTo`.
pub fn warn_of_stricter_networks(runtime: &Runtime) {
    let snapshot = HostSnapshot::new(runtime);
    let networks = match snapshot.networks_without_warnings() {
        Ok(networks) => networks,
        Err(error) => return runtime.warn(format!("cannot list the networks that the upgrade restricts: {error}")),
    };

    let closing = networks.iter().filter(|network| stops_forwarding_queries(runtime, network));
    let names = Vec::from_iter(closing.map(|network| network.name.as_str()));
    if !names.is_empty() {
        runtime.warn(format!(
            "this version forwards no DNS queries for these networks, whose allowTo has only addresses: {}\n  \
             `cnm refused` lists the names that their containers need; allow each with \
             `cnm network update NETWORK --add allowTo=NAME:PORT`",
            names.join(", ")
        ));
    }
    for mistake in networks.iter().filter_map(|network| check_protections(network).err()) {
        runtime.warn(format!("this version connects no further container to {mistake}"));
    }
}

/// Whether 0.9.0 forwards all of a network's DNS queries, and this version none.
fn stops_forwarding_queries(runtime: &Runtime, network: &NetworkConfig) -> bool {
    // An invalid list lets no container start in either version.
    let Some(list) = runtime.allow_lists(network).ok().and_then(|lists| lists.to) else { return false };
    let has_only_addresses = !list.0.is_empty() && list.names().is_empty() && list.limits_dns();
    has_only_addresses && network.has_plugin(PluginKind::Dnsname) && !network.driver_conf().is_internal()
}
