//! Implements `cnm check`.

use cni_protocol::Error;
use cni_runtime::cache::SavedResult;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::endpoint::{LinkState, Locator};
use cni_runtime::plugin_chain::{PluginChain, network_of};
use cni_runtime::runtime::Runtime;

use crate::cni_status::host_addresses::check_host_addresses;
use crate::connect::target::{ResolvedSelector, Selector};
use crate::container_plan::{Comparison, Container, Ranking};
use crate::properties::DEFAULT_IFNAME;
use crate::store::attachments::attachments_of;

/// The result of [`check`].
#[derive(Debug)]
pub struct Checked {
    /// The attachment that the command line has selected for the check.
    pub saved: SavedResult,
    /// The attachment's network.
    pub network: NetworkConfig,
    /// Whether the plugins were called. They are not called if the network has `disableCheck`.
    pub is_checked: bool,
}

/// Calls CHECK for the attachment that the user names.
///
/// # Errors
/// Fails with the first difference that a plugin finds. If the sandbox is not connected to the network, fails with
/// [`cni_protocol::Code::UnknownContainer`].
pub fn check(runtime: &Runtime, selector: &Selector) -> Result<Checked, Error> {
    let target = ResolvedSelector::new(runtime, selector)?;
    let saved_results = target.read_saved_results(runtime, &[])?;
    let Some(saved) = target.find_saved_result(&saved_results, "check")? else {
        let ifname = selector.ifname.as_deref().unwrap_or(DEFAULT_IFNAME);
        let command = format!("cnm connect {} {} --ifname {ifname}", target.network, selector.sandbox);
        return Err(target.not_connected(ifname).with_details(format!("connect it with `{command}`")));
    };

    let mut network = network_of(runtime, &saved)?;
    if let Some(mistake) = runtime.refresh(&mut network)?.mistake {
        return Err(mistake);
    }
    let located = saved.with_netns(&Locator::default().path(&saved));
    let is_checked = PluginChain::new(&runtime.for_network(&network), &network, &located)?.check()?;
    // Like a repair, leave the containers of other projects' plugins to their runtime.
    if is_checked
        && located.netns == saved.netns
        && Locator::default().try_locate(&saved)?.link_state == LinkState::Marked
        && let Some(mut container) = Container::read(runtime, &attachments_of(&saved, &saved_results))?
        && let Comparison::Different(difference) = container.compare(Ranking::BestIfNothingIsLost)?
    {
        return Err(difference.with_details("`cnm repair` restores the container's routes and ports"));
    }

    check_host_addresses(&network)?;
    Ok(Checked { saved: SavedResult { netns: target.sandbox.path, ..saved }, network, is_checked })
}
