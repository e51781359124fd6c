//! Calls CHECK of the plugins for one attachment, and REPAIR of those that find a difference.

use cni::{Code, Command, Error, HOST_ONLY, REPAIR, Version};
use linux::Linux;
use model::{Kernel, LinkName, Netns};
use serde_json::Value;

use crate::cache::Attachment;
use crate::configuration::{NetworkConfig, Plugin};
use crate::plugin_chain::{PluginChain, network_of, parse_result};
use crate::runtime::Runtime;
use crate::sandbox::Sandbox;

/// What is done with an attachment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum RepairMode {
    /// Only CHECK.
    DryRun,
    /// REPAIR follows a CHECK that finds a difference.
    #[default]
    Differences,
    /// REPAIR follows every CHECK. It upgrades what an older version has created, which CHECK accepts.
    Everything,
    /// Like `Differences`, but nothing inside of the sandbox is compared, and only the plugins of cnm are called.
    HostOnly,
}

/// What the plugins have found and done.
#[derive(Debug, Default)]
pub struct RepairReport {
    /// Why CHECK was not called.
    pub not_checked: Option<String>,
    /// The first difference of each plugin that has repaired it, or would.
    pub differences: Vec<Error>,
    /// What cannot be repaired, and why.
    pub errors: Vec<Error>,
    /// Whether a plugin may have changed something.
    pub has_called_repair: bool,
}

/// Checks and repairs an attachment. After the failure of a plugin, it continues with the next one.
///
/// # Errors
/// If the configuration of the network is unknown, or not valid.
pub fn repair(runtime: &Runtime, attachment: &Attachment, mode: RepairMode) -> Result<RepairReport, Error> {
    let mut network = network_of(runtime, attachment)?;
    let mut report = RepairReport { not_checked: prepare_check(runtime, &mut network)?, ..RepairReport::default() };
    if report.not_checked.is_some() {
        return Ok(report);
    }

    let chain = PluginChain::new(runtime, &network, attachment)?;
    let result = chain.saved_result();
    // Whether the driver has found the endpoint.
    let mut is_connected = false;
    for (index, plugin) in network.plugins.iter().enumerate() {
        let mut request = chain.request(plugin, result.as_ref());
        if mode == RepairMode::HostOnly {
            if !runtime.is_own_plugin(&plugin.kind) {
                continue;
            }
            request[HOST_ONLY] = true.into();
        }

        let difference = chain.send(Command::Check.as_str(), plugin, &request).err();
        if mode == RepairMode::DryRun {
            report.differences.extend(difference);
        } else if difference.is_some() || mode == RepairMode::Everything {
            // The ports and names of an endpoint that is gone must not come back.
            if index > 0 && !is_connected && !has_links(attachment, network.known_version()?) {
                break;
            }
            report.has_called_repair = true;
            match repair_plugin(&chain, plugin, &request, difference) {
                Ok(difference) => report.differences.extend(difference),
                Err(error) => report.errors.push(error),
            }
        }

        if report.errors.last().is_some_and(|error| error.code == Code::UnknownContainer) {
            // A DEL is running.
            break;
        }
        is_connected |= index == 0 && report.errors.is_empty();
    }
    Ok(report)
}

/// Returns why a network cannot be checked. CHECK exists since CNI 0.4.0, whose results are those of 0.3. So the
/// plugins of cnm get that version instead.
fn prepare_check(runtime: &Runtime, network: &mut NetworkConfig) -> Result<Option<String>, Error> {
    let version = network.known_version()?;
    if network.disable_check {
        return Ok(Some("the network has disableCheck".into()));
    }
    if version >= Version::V0_4_0 {
        return Ok(None);
    }
    if version < Version::V0_3_0 || !network.plugins.iter().all(|plugin| runtime.is_own_plugin(&plugin.kind)) {
        return Ok(Some(format!("CHECK needs cniVersion 0.4.0, the network has {version}")));
    }

    Version::V0_4_0.as_str().clone_into(&mut network.version);
    Ok(None)
}

/// Calls REPAIR of one plugin. Returns the `difference` that its CHECK has found, if that is gone.
fn repair_plugin(
    chain: &PluginChain<'_>,
    plugin: &Plugin,
    request: &Value,
    difference: Option<Error>,
) -> Result<Option<Error>, Error> {
    match (chain.send(REPAIR, plugin, request), difference) {
        (Ok(_), None) => Ok(None),
        (Ok(_), Some(difference)) => chain.send(Command::Check.as_str(), plugin, request).map(|_| Some(difference)),
        (Err(error), difference) if error.msg.contains(&format!("unknown CNI_COMMAND: {REPAIR}")) => {
            let details = format!("the plugin {} cannot repair", plugin.kind);
            difference.map_or(Ok(None), |difference| Err(difference.with_details(details)))
        }
        (Err(error), _) => Err(error),
    }
}

/// Whether the interface in the sandbox exists, and its other end on the host. The path of a deleted sandbox may lead
/// to a new one.
fn has_links(attachment: &Attachment, version: Version) -> bool {
    let result = attachment.result.as_ref().and_then(|result| parse_result(result, version).ok()).unwrap_or_default();
    let mut veths =
        result.interfaces.into_iter().filter(|link| link.sandbox.is_empty() && link.name.starts_with("veth"));
    let exists = |name| Linux::open(None).and_then(|mut host| host.link(Netns::Host, &LinkName::Name(name)));

    Sandbox::at(&attachment.netns).has_interface(&attachment.ifname).unwrap_or(false)
        && veths.all(|link| matches!(exists(link.name), Ok(Some(_))))
}
