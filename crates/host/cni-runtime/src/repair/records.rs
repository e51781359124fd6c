//! Builds the firewall records of a running container from its saved result.

use std::time::UNIX_EPOCH;

use cni_protocol::{Error, HOST_ONLY, RECORD_ONLY, REPAIR};
use system::lock::lock_endpoint;

use super::skip::prepare_check;
use crate::cache::SavedResult;
use crate::endpoint::Locator;
use crate::plugin_chain::{PluginChain, network_of};
use crate::plugin_choice::PluginOrigin;
use crate::plugin_kind::PluginKind;
use crate::runtime::Runtime;

/// Lets cnm's plugins save the firewall records of a running container that has none, for example because the last
/// release has connected it. Does nothing unless the container has a veth that cnm has marked.
pub fn save_records(runtime: &Runtime, locator: &Locator, saved: &SavedResult) -> Result<(), Error> {
    if !locator.try_locate(saved)?.has_cnm_veth() {
        return Ok(());
    }
    let mut network = network_of(runtime, saved)?;
    runtime.refresh(&mut network)?;
    let runtime = &runtime.for_network(&network);
    network.disable_check = false;
    if prepare_check(runtime, &mut network)?.is_some() {
        return Ok(());
    }

    // Look again under the lock, because a DEL may have begun.
    let _lock = lock_endpoint(&saved.id)?;
    let endpoint = locator.try_locate(saved)?;
    let Some(added_at) = runtime.cache.try_saved_at(saved)? else { return Ok(()) };
    if !endpoint.has_cnm_veth() || runtime.cache.try_read_again(saved)?.as_ref() != Some(saved) {
        return Ok(());
    }

    let located = saved.with_netns(&endpoint.netns);
    let chain = PluginChain::new(runtime, &network, &located)?;
    let result = chain.add_result();
    for plugin in &network.plugins {
        let has_rules = plugin == network.main_plugin()
            || plugin.may_enforce_allow_lists()
            || (plugin.kind() == PluginKind::Portmap && !saved.port_mappings().is_empty());
        if has_rules && runtime.plugin_origin(&plugin.name)? == PluginOrigin::Own {
            let mut request = chain.request(plugin, result.as_ref());
            request[HOST_ONLY] = true.into();
            request[RECORD_ONLY] =
                added_at.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos().to_string().into();
            chain.send(REPAIR, plugin, &request)?;
        }
    }
    Ok(())
}
