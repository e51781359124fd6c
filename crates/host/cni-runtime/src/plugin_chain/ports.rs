//! Changes the published ports of a running container, by calling only the plugin `portmap`.

use cni_protocol::{Command, Error, GIVE_WAY, REPAIR};
use system::lock::lock_endpoint;

use super::{PluginChain, network_of};
use crate::cache::SavedResult;
use crate::endpoint::{LinkState, Locator};
use crate::plugin_choice::PluginOrigin;
use crate::plugin_kind::PluginKind;
use crate::runtime::Runtime;

/// Puts an attachment last among the container's networks that publish its ports. Does nothing with another project's
/// `portmap`, or for an attachment that is ending.
pub fn give_way(runtime: &Runtime, listed: &SavedResult) -> Result<(), Error> {
    // Another runtime may be disconnecting the container. The main plugin's DEL waits for this lock.
    let _lock = lock_endpoint(&listed.id)?;
    let Some(saved) = runtime.cache.try_read_again(listed)? else { return Ok(()) };
    let link_state = Locator::default().try_locate(&saved)?.link_state;
    if !matches!(link_state, LinkState::Marked | LinkState::Foreign) {
        return Ok(());
    }

    let network = network_of(runtime, &saved)?;
    let runtime = &runtime.for_network(&network);
    let chain = PluginChain::new(runtime, &network, &saved)?;
    for portmap in network.plugins.iter().filter(|plugin| plugin.kind() == PluginKind::Portmap) {
        if runtime.plugin_origin(&portmap.name)? != PluginOrigin::Own {
            continue;
        }
        let mut request = chain.request(portmap, chain.add_result().as_ref());
        // REPAIR makes the main plugin's DEL delete the ports, in case `portmap`'s DEL has already run.
        if link_state == LinkState::Marked {
            chain.send(REPAIR, portmap, &request)?;
        }
        request[GIVE_WAY] = true.into();
        chain.send(Command::Add.as_str(), portmap, &request)?;
    }
    Ok(())
}

/// Saves `changed`, which is an attachment with other `portMappings`, and publishes these instead of its present ports.
/// Does nothing for an attachment that is ending.
pub fn replace_ports(runtime: &Runtime, changed: &SavedResult) -> Result<(), Error> {
    let _lock = lock_endpoint(&changed.id)?;
    let Some(present) = runtime.cache.try_read_again(changed)? else { return Ok(()) };
    if !matches!(Locator::default().try_locate(&present)?.link_state, LinkState::Marked | LinkState::Foreign) {
        return Ok(());
    }

    let network = network_of(runtime, &present)?;
    let runtime = &runtime.for_network(&network);
    let send = |command: Command, saved| {
        let chain = PluginChain::new(runtime, &network, saved)?;
        for portmap in network.plugins.iter().filter(|plugin| plugin.kind() == PluginKind::Portmap) {
            chain.send(command.as_str(), portmap, &chain.request(portmap, chain.add_result().as_ref()))?;
        }
        Ok(())
    };
    // An ADD alone would keep the connections at the former addresses.
    send(Command::Del, &present)?;
    runtime.cache.write(changed)?;
    send(Command::Add, changed)
}
