//! Checks and repairs one attachment.
//!
//! Each plugin's CHECK compares the kernel's state with the saved result of ADD. A CHECK error is called a
//! *difference*. If one of cnm's plugins reports a difference, the plugin is called again with REPAIR, a command that
//! cnm adds to CNI. Other projects' plugins get only CHECK.

mod records;
mod skip;

use cni_protocol::{ALL_PROBLEMS, Code, Command, Error, HOST_ONLY, OWN_IPAM_ONLY, RECORDS_INTACT, REPAIR};
use model::ACCEPT_PUBLISHED_PORTS;
use serde_json::Value;
use system::lock::lock_endpoint;

pub use self::records::save_records;
pub use self::skip::{is_main_plugin_foreign, reason_to_skip};
use self::skip::{is_renamed, prepare_repair};
use crate::cache::SavedResult;
use crate::configuration::{NetworkConfig, Plugin};
use crate::endpoint::{EndpointState, LinkState, Locator, NetnsState, is_path_of_process};
use crate::live_keys::{LiveValues, save_applied};
use crate::plugin_chain::{PluginChain, network_of};
use crate::plugin_choice::PluginOrigin;
use crate::plugin_kind::PluginKind;
use crate::restriction;
use crate::runtime::Runtime;

/// Selects what a repair checks, and when it calls a plugin's REPAIR command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum RepairMode {
    /// Calls only CHECK, and changes nothing.
    DryRun,
    /// Calls a plugin's REPAIR only if its CHECK has failed.
    #[default]
    Differences,
    /// Calls REPAIR of cnm's plugins even if CHECK succeeds. An upgrade needs this: CHECK accepts the state that the
    /// last release has created, and only REPAIR converts that state.
    Everything,
    /// Checks only the state in the host's network namespace, and calls only cnm's plugins. A plugin gets REPAIR only
    /// if its CHECK has failed.
    HostOnly,
}

/// The outcome of the plugins' CHECK and REPAIR calls for one attachment.
#[derive(Debug, Default)]
pub struct RepairReport {
    /// The reason why CHECK was skipped for some or all plugins.
    pub not_checked: Option<String>,
    /// The CHECK errors that were repaired, or that a dry run has found. There is at most one error per plugin.
    pub differences: Vec<Error>,
    /// How many of the `differences` of a dry run come from other projects' plugins, which cannot repair them.
    pub foreign_count: usize,
    /// The problems that remain, for example because a REPAIR has failed, or because a plugin whose CHECK has failed
    /// does not support REPAIR.
    pub errors: Vec<Error>,
    /// Whether the runtime is disconnecting the container, or has done so.
    pub is_disconnected: bool,
}

/// Checks and repairs an attachment, plugin by plugin. If one plugin fails, the repair continues with the next one.
///
/// # Errors
/// If the network's configuration is unknown or invalid, or if the container's network namespace or interface does not
/// exist or cannot be examined.
pub fn repair(
    runtime: &Runtime,
    locator: &Locator,
    saved: &SavedResult,
    mode: RepairMode,
) -> Result<RepairReport, Error> {
    // Read the saved result before the checks. `is_unchanged` reads it again to detect a concurrent DEL or ADD.
    let saved_before = runtime.cache.try_read_again(saved)?;
    let endpoint = locator.try_locate(saved)?;
    repair_located(runtime, locator, Located { saved, saved_before, endpoint, records: RecordState::Unknown }, mode)
}

/// Whether the firewall has the rules of an attachment's records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecordState {
    /// The caller has compared all records with the kernel.
    Intact,
    /// The plugins must compare their rules with the kernel.
    Unknown,
}

/// An attachment, and what the caller has found out about it.
pub struct Located<'a> {
    /// The saved result with which the plugins are called.
    pub saved: &'a SavedResult,
    /// The content of its file before the checks.
    pub saved_before: Option<SavedResult>,
    /// Its network namespace and its link.
    pub endpoint: EndpointState,
    /// The state of its firewall rules.
    pub records: RecordState,
}

/// Like [`repair`], for a caller that has read and located the attachment already.
pub fn repair_located(
    runtime: &Runtime,
    locator: &Locator,
    Located { saved, saved_before, endpoint, records }: Located<'_>,
    mode: RepairMode,
) -> Result<RepairReport, Error> {
    let mode = match (endpoint.netns_state, endpoint.link_state) {
        (NetnsState::Deleted, _) => return Err(Error::new(Code::InvalidNetns, "its network namespace was deleted")),
        (_, LinkState::Missing) => {
            return Err(Error::new(Code::UnknownContainer, format!("its interface {} is missing", saved.id.ifname)));
        }
        (_, LinkState::Leaving) => return Ok(RepairReport { is_disconnected: true, ..RepairReport::default() }),
        // The container's end of the veth pair has left the namespace that ADD got in `CNI_NETNS`, and cnm cannot enter
        // its new namespace. The old namespace may belong to a different container by now, so repair only the host's
        // side.
        (_, LinkState::Moved) if mode != RepairMode::DryRun => RepairMode::HostOnly,
        _ => mode,
    };

    let at_add = network_of(runtime, saved)?;
    let mut network = at_add.clone();
    let live = runtime.refresh(&mut network);
    let runtime = &runtime.for_network(&network);
    let not_checked = prepare_repair(runtime, &mut network, saved, &endpoint, mode)?;
    if not_checked.is_some() {
        return Ok(RepairReport { not_checked, ..RepairReport::default() });
    }

    if live.as_ref().is_ok_and(|live| live.has_file) && mode != RepairMode::DryRun {
        save_applied(&at_add, &network);
    }
    put_firewall_before_portmap(&mut network);

    let is_renamed = is_renamed(saved, &endpoint)?;
    let is_host_only = is_renamed || mode == RepairMode::HostOnly;
    let located = saved.with_netns(&endpoint.netns);
    let chain = PluginChain::new(runtime, &network, &located)?;
    let is_unchanged = || -> Result<bool, Error> {
        Ok(locator.try_locate(saved)?.link_state == endpoint.link_state
            && runtime.cache.try_read_again(saved)? == saved_before)
    };
    let repair =
        ChainRepair { runtime, chain, saved, endpoint: &endpoint, mode, is_host_only, is_renamed, live, records };
    let mut report = repair.run(&network, is_unchanged)?;
    report.errors.extend(repair.live.ok().and_then(|live| live.mistake));
    // `cnm status`, which uses a dry run, has its own check for ignored keys.
    if mode != RepairMode::DryRun {
        report.errors.extend(restriction::find_ignored(runtime, &network));
    }
    Ok(report)
}

/// Calls CHECK, and if necessary REPAIR, of each plugin in one attachment's network.
struct ChainRepair<'a> {
    runtime: &'a Runtime,
    chain: PluginChain<'a>,
    saved: &'a SavedResult,
    endpoint: &'a EndpointState,
    mode: RepairMode,
    /// Whether the plugins must leave the container's network namespace alone.
    is_host_only: bool,
    is_renamed: bool,
    /// The live keys are unknown if reading a file has failed.
    live: Result<LiveValues, Error>,
    records: RecordState,
}

impl ChainRepair<'_> {
    /// Checks and repairs the plugins in order. `is_unchanged` returns false if a concurrent DEL or ADD has changed
    /// the attachment.
    fn run(
        &self,
        network: &NetworkConfig,
        is_unchanged: impl Fn() -> Result<bool, Error>,
    ) -> Result<RepairReport, Error> {
        let Self { chain, saved, endpoint, mode, .. } = self;
        let result = chain.add_result();
        // If the namespace may belong to another container, report the CHECK errors but repair nothing. That doubt
        // arises if the container has no interface by which cnm could recognise its namespace, and the PID in
        // `/proc/PID/ns/net` may have been reused.
        let is_netns_uncertain = endpoint.link_state == LinkState::NotNeeded && is_path_of_process(&endpoint.netns);

        let mut report = RepairReport::default();
        let mut lock = None;
        let mut has_firewall_failed = false;
        for plugin in &network.plugins {
            // Do not restore published ports after the repair of `firewall` has failed: its outdated or missing rules
            // could expose a port that should be closed.
            if has_firewall_failed
                && plugin.kind() == PluginKind::Portmap
                && (network.has_allow_lists() || may_drop_by_default())
            {
                report
                    .errors
                    .push(Error::config("published ports are not restored until the error above is corrected"));
                continue;
            }
            // Skip `bandwidth` for a renamed interface: it would look for the veth pair by the old name.
            if plugin.kind() == PluginKind::Bandwidth && self.is_renamed {
                continue;
            }
            let is_cnm_plugin = match self.identify(plugin) {
                Ok(origin) => origin == PluginOrigin::Own,
                Err(error) => {
                    has_firewall_failed |= plugin.may_enforce_allow_lists();
                    report.errors.push(error);
                    continue;
                }
            };
            if !self.may_call(plugin, is_cnm_plugin) {
                report.not_checked = Some(reason_for_foreign(saved).into());
                continue;
            }

            let mut request = chain.request(plugin, result.as_ref());
            if is_cnm_plugin {
                request[ALL_PROBLEMS] = true.into();
                request[OWN_IPAM_ONLY] = true.into();
                request[HOST_ONLY] = self.is_host_only.into();
            } else if self.is_host_only {
                continue;
            } else if *mode == RepairMode::DryRun && !self.runtime.has_plugin(&plugin.name) {
                // The container's runtime may have its own plugin directory.
                report.not_checked = Some(format!("the plugin {} is not in cnm's CNI_PATH", plugin.name));
                continue;
            }

            // An earlier plugin's REPAIR may have changed the firewall.
            if is_cnm_plugin && self.records == RecordState::Intact && lock.is_none() {
                request[RECORDS_INTACT] = true.into();
            }
            let difference = chain.send(Command::Check.as_str(), plugin, &request).err();
            request.as_object_mut().and_then(|members| members.remove(RECORDS_INTACT));
            if difference.is_some() && self.may_be_intended(plugin, &request) {
                continue;
            }
            if *mode == RepairMode::DryRun {
                report.foreign_count += usize::from(!is_cnm_plugin && difference.is_some());
                report.differences.extend(difference);
            } else if is_netns_uncertain {
                report.errors.extend(difference);
            } else if !is_cnm_plugin {
                report.errors.extend(difference.map(|difference| cannot_repair(plugin, difference)));
            } else if difference.is_some() || *mode == RepairMode::Everything {
                if lock.is_none() {
                    // Take the endpoint's lock before the first REPAIR. A concurrent DEL then waits for the repair, and
                    // afterwards removes what the repair has restored. But a DEL may have finished before the lock was
                    // taken. `is_unchanged` detects that, and the repair then stops.
                    lock = Some(lock_endpoint(&saved.id)?);
                    if !is_unchanged()? {
                        return Ok(RepairReport { is_disconnected: true, ..RepairReport::default() });
                    }
                }
                netfilter::admin_rules::close_ports_if_lost(linux::list_host_links)?;
                match repair_plugin(chain, plugin, &request, difference) {
                    Ok(difference) => report.differences.extend(difference),
                    Err(error) => {
                        has_firewall_failed |= plugin.may_enforce_allow_lists();
                        report.errors.push(error);
                    }
                }
            }
        }
        Ok(report)
    }

    /// Finds out whether `plugin` is cnm's.
    ///
    /// # Errors
    /// If that is unknown, or if the plugin would get an unknown value of a live key.
    fn identify(&self, plugin: &Plugin) -> Result<PluginOrigin, Error> {
        let has_live_key = model::keys::live().any(|(_, key)| !plugin.conf.values_of(key.name).is_empty());
        match &self.live {
            Err(error) if plugin.kind() == PluginKind::Firewall || has_live_key => Err(error.clone()),
            _ => self.runtime.plugin_origin(&plugin.name),
        }
    }

    /// Whether it is safe to call `plugin` for this attachment, with either CHECK or REPAIR.
    fn may_call(&self, plugin: &Plugin, is_cnm_plugin: bool) -> bool {
        // Plugins need the path of the container's network namespace. An empty path means that cnm knows none that is
        // safe to use: the path that was saved at ADD may lead to another container by now.
        if self.endpoint.netns.is_empty() {
            return false;
        }
        if is_cnm_plugin {
            // Skip a container that another project's plugin has connected. That plugin will also disconnect the
            // container, and would leave behind whatever cnm's plugins had restored.
            self.endpoint.link_state != LinkState::Foreign
        } else {
            // A repair must never run a third-party IPAM plugin. Only cnm's plugins can be told to omit the IPAM call
            // (`OWN_IPAM_ONLY`). `plugin` is not cnm's, so skip it entirely if it uses such an IPAM plugin.
            !has_foreign_ipam(plugin)
        }
    }

    /// Whether a failed CHECK of the plugin `firewall` may only mean that the administrator has closed the published
    /// ports. The repair then skips the plugin, because REPAIR would open the ports again. Always false for other
    /// plugins.
    ///
    /// cnm suspects this if both of these hold:
    ///
    /// - It cannot read the current value of `acceptPublishedPorts`, for example because the network's file is invalid.
    /// - The same CHECK succeeds with `"acceptPublishedPorts": false`.
    fn may_be_intended(&self, plugin: &Plugin, request: &Value) -> bool {
        if plugin.kind() != PluginKind::Firewall || !self.live.as_ref().is_ok_and(|live| !live.has_file) {
            return false;
        }
        let mut request = request.clone();
        request[ACCEPT_PUBLISHED_PORTS] = false.into();
        self.chain.send(Command::Check.as_str(), plugin, &request).is_ok()
    }
}

/// Whether another firewall, like ufw, drops forwarded packets by default. Also true if its rules cannot be read.
///
/// Without such a firewall, packets pass anyway, so it does not matter which accept rules cnm has added.
fn may_drop_by_default() -> bool {
    !netfilter::HostFirewall::new(linux::is_own_address).default_drop_chains().is_ok_and(|chains| chains.is_empty())
}

/// Reorders a network's plugins so that `firewall` is repaired before `portmap`.
///
/// The host's firewall may still have an outdated rule that accepts a published port which should be closed. `firewall`
/// must remove that rule before `portmap` forwards the port again. Otherwise the port would briefly be reachable.
fn put_firewall_before_portmap(network: &mut NetworkConfig) {
    if let Some(portmap) = network.plugins.iter().position(|plugin| plugin.kind() == PluginKind::Portmap)
        && let Some(firewall) = network.plugins.iter().position(Plugin::may_enforce_allow_lists)
        && portmap < firewall
    {
        network.plugins.swap(portmap, firewall);
    }
}

/// Whether a plugin delegates to a third-party IPAM plugin: any other than `dhcp`, `host-local` and `static`.
fn has_foreign_ipam(plugin: &Plugin) -> bool {
    let kind = plugin.ipam().and_then(|ipam| ipam.kind());
    kind.is_some_and(|kind| {
        !matches!(kind, PluginKind::Dhcp | PluginKind::HostLocal | PluginKind::HostLocalIpam | PluginKind::Static)
    })
}

fn reason_for_foreign(saved: &SavedResult) -> &'static str {
    if saved.result.is_none() {
        "its CNI ADD is still running, or was interrupted"
    } else {
        "another project's plugin has connected the container"
    }
}

fn cannot_repair(plugin: &Plugin, difference: Error) -> Error {
    difference.with_details(format!("the plugin `{}` does not support repair", plugin.name))
}

/// Calls one plugin's REPAIR, and returns the CHECK error that the call has fixed, if there was one.
///
/// `difference` is the error of the preceding CHECK, or `None` if that CHECK has succeeded. If there was an error,
/// CHECK runs again after REPAIR, and must succeed this time.
fn repair_plugin(
    chain: &PluginChain<'_>,
    plugin: &Plugin,
    request: &Value,
    difference: Option<Error>,
) -> Result<Option<Error>, Error> {
    match (chain.send(REPAIR, plugin, request), difference) {
        (Ok(_), None) => Ok(None),
        (Ok(_), Some(difference)) => chain.send(Command::Check.as_str(), plugin, request).map(|_| Some(difference)),
        // The plugin does not know the command REPAIR. That is an error only if its CHECK has failed.
        (Err(error), difference) if error.msg.contains(&format!("unknown CNI_COMMAND: {REPAIR}")) => {
            difference.map_or(Ok(None), |difference| Err(cannot_repair(plugin, difference)))
        }
        (Err(error), _) => Err(error),
    }
}
