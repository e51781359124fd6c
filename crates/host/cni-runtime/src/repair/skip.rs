//! Decides whether a repair may call the plugins of an attachment.

use cni_protocol::{Error, Version};

use super::RepairMode;
use crate::cache::SavedResult;
use crate::configuration::NetworkConfig;
use crate::endpoint::{EndpointState, LinkState, Locator, NetnsState};
use crate::plugin_chain::network_of;
use crate::plugin_choice::PluginOrigin;
use crate::runtime::Runtime;

/// Returns why a repair would call none of the plugins of a running container. `None` if it would call them, or if the
/// container has ended.
pub fn reason_to_skip(
    runtime: &Runtime,
    locator: &Locator,
    saved: &SavedResult,
    mode: RepairMode,
) -> Result<Option<String>, Error> {
    let endpoint = locator.try_locate(saved)?;
    if endpoint.netns_state == NetnsState::Deleted
        || matches!(endpoint.link_state, LinkState::Missing | LinkState::Leaving)
    {
        return Ok(None);
    }
    let mut network = network_of(runtime, saved)?;
    prepare_repair(&runtime.for_network(&network), &mut network, saved, &endpoint, mode)
}

/// Like [`prepare_check`], but also considers the container.
pub(super) fn prepare_repair(
    runtime: &Runtime,
    network: &mut NetworkConfig,
    saved: &SavedResult,
    endpoint: &EndpointState,
    mode: RepairMode,
) -> Result<Option<String>, Error> {
    // If the container has renamed its interface, the plugins must not touch that interface. For a veth pair that cnm
    // has created, they can still check and repair the host's side.
    if is_renamed(saved, endpoint)? && !endpoint.has_cnm_veth() {
        return Ok(Some("the container has renamed its interface".into()));
    }
    // The automatic repair (`cnm repair --watch`, mode `HostOnly`) can race with a disconnect: the DEL of `portmap`,
    // for example, deletes its rules, and the repair restores them. If the main plugin is cnm's, that is harmless,
    // because its DEL runs last and deletes the restored rules. Another project's main plugin would leave them behind,
    // so skip its containers.
    if mode == RepairMode::HostOnly && is_main_plugin_foreign(runtime, network)? {
        return Ok(Some("the network's main plugin is not cnm's".into()));
    }
    prepare_check(runtime, network)
}

pub(super) fn is_renamed(saved: &SavedResult, endpoint: &EndpointState) -> Result<bool, Error> {
    Ok(endpoint.interface_name()?.is_some_and(|name| name != saved.id.ifname))
}

/// Whether the network's main plugin resolves to another project's binary in `CNI_PATH`.
///
/// Returns `false` for a main plugin that is not known to create the container's link itself. For example, `flannel`
/// delegates that work to another plugin.
pub fn is_main_plugin_foreign(runtime: &Runtime, network: &NetworkConfig) -> Result<bool, Error> {
    let main_plugin = network.main_plugin();
    Ok(main_plugin.kind().always_creates_link() && runtime.plugin_origin(&main_plugin.name)? == PluginOrigin::Foreign)
}

/// Returns why a network cannot be checked, or `None` if it can.
///
/// CHECK exists since CNI 0.4.0, which has the same result format as 0.3. So if `network` has version 0.3 and only
/// cnm's plugins, this function sets its version to 0.4.0, in memory only.
pub(super) fn prepare_check(runtime: &Runtime, network: &mut NetworkConfig) -> Result<Option<String>, Error> {
    let version = network.known_version()?;
    if network.disable_check {
        return Ok(Some("the network's configuration has `disableCheck`".into()));
    }
    if version >= Version::V0_4_0 {
        return Ok(None);
    }
    for plugin in &network.plugins {
        if version < Version::V0_3_0 || runtime.plugin_origin(&plugin.name)? != PluginOrigin::Own {
            return Ok(Some(format!("CHECK needs cniVersion 0.4.0, the network has {version}")));
        }
    }

    Version::V0_4_0.as_str().clone_into(&mut network.version);
    Ok(None)
}
