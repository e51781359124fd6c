//! What `cnm install` examines before it replaces a file of the last release.

use cni_protocol::Error;
use linux::Linux;
use model::{ALL_LINKS, Kernel, Netns, is_endpoint_group};
use netfilter::HostFirewall;
use netfilter::settings::FirewallSettings;

/// Fails if the upgrade would cut running containers off, unless the host's settings ask for that.
pub fn check_containers_stay_connected() -> Result<(), Error> {
    let links = Linux::open(None)?.links(Netns::Host, ALL_LINKS)?;
    if !links.iter().any(|link| is_endpoint_group(link.group)) {
        return Ok(());
    }
    HostFirewall::new(linux::is_own_address).check_accept_rules_are_decided(&FirewallSettings::read()?)
}
