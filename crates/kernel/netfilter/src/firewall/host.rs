//! Defines [`HostFirewall`], which manages cnm's firewall rules on the host, and its methods that install and compare
//! nftables rules.
//!
//! The entry points are in the parent module: ADD calls `install`, and CHECK calls `compare`. To repair damaged rules,
//! cnm calls `compare` and then `install` on the same `HostFirewall`. Fields such as `has_differences` pass the
//! findings from one step to the next.

use model::errno::{EAFNOSUPPORT, ENOENT, EOPNOTSUPP};
use model::{AttachmentId, Backend, Family, Intent, KernelError, RoutingRule};
use nf_tables::modules;
use nf_tables::wire::{Nft, Reply, cache};

use crate::conntrack::IsOwnAddress;
use crate::errors::NO_NFTABLES_ERRORS;
use crate::foreign::firewalld::ZoneMembers;
use crate::foreign::forward_accept::{DEFAULT_ADMIN_CHAIN, ForwardAccept, forwardings};
use crate::foreign::iptables_accept::{self, Depth};
use crate::foreign::iptables_legacy::{self, SubnetState};
use crate::foreign::marker_chains::has_other_accept_setting;
use crate::foreign::other_tables::{self, FIREWALLD_REQUEST};
use crate::foreign::settings::FirewallSettings;
use crate::iptables::interfaces::ListLinks;
use crate::iptables::programs;
use crate::nftables::features::router_advertisements;
use crate::nftables::ruleset::InstallFindings;
use crate::nftables::{RequiredObjects, layout, ruleset};

/// Returns the host's policy routing rules.
pub type ListRules = fn() -> Result<Vec<RoutingRule>, KernelError>;

/// Installs, checks and deletes cnm's firewall rules on the host.
///
/// A `HostFirewall` opens its netlink socket on first use, in the calling thread's network namespace. The socket stays
/// in that namespace.
#[derive(Debug)]
pub struct HostFirewall {
    /// The names of the overlays whose VXLAN filter `restore_vxlan_filter` has found intact.
    ///
    /// If another program deletes a filter, `restore_vxlan_filter` may restore it only for an overlay that uses
    /// `overlay-agent`, not for one that uses EVPN. The overlays in this list are known to use the agent, because they
    /// have had the agent's filter.
    pub(super) agent_overlays: Vec<String>,
    nft: Option<Result<Nft, KernelError>>,
    /// Whether one of cnm's tables had an unknown layout when the socket was opened, or at the last `compare`.
    pub(super) has_unknown_layout: bool,
    /// The result of checking that the kernel has the modules for cnm's rules. `None` until the first check.
    has_modules: Option<Result<(), KernelError>>,
    /// Whether `compare` has found that a subnet or interface is missing from its firewalld zone.
    ///
    /// cnm keeps a list of what it has added to the zones, and `add_to_zones` normally skips everything on that list.
    /// If this flag is set, the list cannot be trusted, so `add_to_zones` skips nothing.
    pub(crate) is_missing_from_zone: bool,
    /// The subnets and interfaces that must be added to firewalld's zones. `install` only collects them here, because
    /// firewalld can be slow. `add_to_zones` adds them later, after the host lock is released.
    pub(crate) planned_members: Vec<ZoneMembers>,
    /// Whether `compare` has found missing or changed firewall rules. If so, a later `install` takes two slow steps
    /// that ADD normally skips: it repairs cnm's rules in other programs' nftables tables, and it searches for chains
    /// from the network's earlier configuration.
    pub(crate) has_differences: bool,
    /// Whether `install` has found rules that may have been restored from a saved ruleset, for example by `nft -f`.
    /// Such rules can belong to deleted containers.
    pub(crate) has_found_restored_rules: bool,
    /// Whether `install` has found a sign of a changed configuration, and so must search for the stale chains from the
    /// earlier configuration. There are two signs:
    ///
    /// - The network or endpoint needs a shared chain that it did not use before, for example for a new subnet.
    /// - The setting `acceptPublishedPorts` has changed since the network's rules were created.
    pub(crate) may_be_reconfigured: bool,
    /// Whether `install` has published a port that another attachment publishes, too.
    pub(super) has_shared_port: bool,
    /// The handles of the ruleset, if `install` has found that it has the ports of all records.
    pub(super) complete_ruleset: Option<String>,
    /// The handle of cnm's table, if `install` has left a port to an owner whose rules are missing.
    pub(super) omitted_in: Option<u64>,
    pub(crate) is_own_address: IsOwnAddress,
    pub(crate) list_links: ListLinks,
    pub(crate) list_rules: ListRules,
    /// Whether firewalld is running. `None` until the first check.
    pub(crate) has_firewalld: Option<bool>,
}

/// The errors of a kernel without `CONFIG_NF_TABLES_BRIDGE`.
pub(super) const NO_BRIDGE_FAMILY_ERRORS: [i32; 3] = [ENOENT, EOPNOTSUPP, EAFNOSUPPORT];

impl HostFirewall {
    /// Creates the firewall without opening a socket. `is_own_address` is needed to find the conntrack entries of
    /// published ports.
    #[must_use]
    pub const fn new(is_own_address: IsOwnAddress) -> Self {
        Self {
            agent_overlays: Vec::new(),
            nft: None,
            has_unknown_layout: false,
            has_modules: None,
            is_missing_from_zone: false,
            planned_members: Vec::new(),
            has_differences: false,
            has_found_restored_rules: false,
            may_be_reconfigured: false,
            has_shared_port: false,
            complete_ruleset: None,
            omitted_in: None,
            is_own_address,
            list_links: || Ok(Vec::new()),
            list_rules: || Ok(Vec::new()),
            has_firewalld: None,
        }
    }

    /// Returns the generation of nf_tables, which changes with every transaction of any program.
    ///
    /// # Errors
    /// When the kernel has no nf_tables.
    pub fn generation(&mut self) -> Result<u32, KernelError> {
        self.required_nft()?.generation()
    }

    /// Returns the socket for nf_tables. `None` if this kernel has no nf_tables, and therefore no rules in it.
    pub(crate) fn nft(&mut self) -> Result<Option<&mut Nft>, KernelError> {
        match self.required_nft() {
            Err(error) if NO_NFTABLES_ERRORS.contains(&error.errno) => Ok(None),
            result => result.map(Some),
        }
    }

    /// Returns the socket for nf_tables. Fails if this kernel has no nf_tables.
    pub(crate) fn required_nft(&mut self) -> Result<&mut Nft, KernelError> {
        let Self { nft, has_unknown_layout, has_modules, .. } = self;
        nft.take_if(|opened| opened.as_ref().is_err_and(KernelError::is_temporary));
        let open = || {
            let (mut nft, view) = Nft::open(&[&layout::REQUESTS[..], &modules::REQUESTS].concat())?;
            nft.has_cache = cache::is_enabled();
            let (layout_replies, nat_chains) = view.replies.split_at(layout::REQUESTS.len());
            *has_unknown_layout = !layout::unknown_tables(&mut nft, layout_replies)?.is_empty();

            // The replies to `modules::REQUESTS` say whether cnm's NAT chains exist. If one exists, the kernel
            // evidently has the modules that cnm's rules need. `check_backend` can then skip its test for these
            // modules, which takes about 10 ms.
            *has_modules = nat_chains.iter().any(Reply::exists).then_some(Ok(()));
            Ok(nft)
        };
        nft.get_or_insert_with(open).as_mut().map_err(|error| error.clone())
    }

    /// Checks that the host supports `backend`. The iptables backend needs the iptables binaries. The nftables backend
    /// needs kernel 5.8 or newer, and certain kernel modules.
    pub(crate) fn check_backend(&mut self, backend: Backend) -> Result<(), KernelError> {
        if backend == Backend::Iptables {
            return programs::check(Family::V4);
        }
        self.required_nft()?;
        if modules::is_old_kernel() {
            let message = "kernel 5.8 or newer is needed; use the iptables backend";
            return Err(KernelError::other("use nftables", message));
        }
        self.has_modules.take_if(|checked| checked.as_ref().is_err_and(KernelError::is_temporary));
        if self.has_modules.is_none() {
            self.has_modules = Some(modules::check_available(self.required_nft()?));
        }
        self.has_modules.clone().unwrap_or(Ok(()))
    }

    /// Installs the rules for `intents`. Creates the required chains and set elements in cnm's nftables tables. Also
    /// adds the accept rules.
    pub(crate) fn install_nftables(
        &mut self,
        attachment: &AttachmentId,
        intents: &[Intent],
        settings: Option<&FirewallSettings>,
    ) -> Result<(), KernelError> {
        let mut required = RequiredObjects::for_intents(attachment, intents);
        required.lists_rules = self.has_differences;
        // On a kernel without nf_tables, omit the optional rule that drops router advertisements instead of failing.
        if self.nft()?.is_none() {
            required.remove_router_advertisements();
        }
        if required.is_empty() {
            return Ok(());
        }

        // If `cnm-firewall.json` is invalid, skip the accept rules, but install all others. The caller `install`
        // reports the invalid file.
        if settings.is_none() {
            required.remove_accepts();
        }

        let is_firewall_plugin = forwardings(intents).next().is_some();
        let admin_chain = admin_chain(intents);
        let accepts = required.accepts();
        let mut requests = iptables_accept::requests(&accepts);
        if !accepts.is_empty() {
            // Also ask the kernel whether firewalld's nftables table exists, which shows that firewalld is running.
            // This request must be the last one, because `plan_zone` below is given the last reply.
            requests.push(FIREWALLD_REQUEST);
        }

        // Create cnm's own rules and the accept rules in iptables-nft in one transaction. `install_with` plans cnm's
        // own rules. For the accept rules, it sends `requests` to the kernel, and calls the closure with the replies.
        let is_repair = self.has_differences;
        let mut last_replies = Vec::new();
        let mut plan_iptables_accepts = |nft: &mut Nft, replies: &[Reply], findings: InstallFindings| {
            last_replies = replies.to_vec();
            // A saved ruleset may have other rules with the same use counts.
            let depth = if is_repair || findings.had_loaded_owners { Depth::Rules } else { Depth::UseCounts };
            iptables_accept::create(nft, &accepts, replies, admin_chain, depth)
        };
        let nft = self.required_nft()?;
        let mut result = ruleset::install_with(nft, &required, &requests, &mut plan_iptables_accepts);
        // If the kernel lacks nftables for bridges, retry without the optional rule that drops router advertisements.
        if result.as_ref().is_err_and(|error| NO_BRIDGE_FAMILY_ERRORS.contains(&error.errno))
            && required.remove_router_advertisements()
        {
            result = ruleset::install_with(nft, &required, &requests, &mut plan_iptables_accepts);
        }

        let findings = result.map_err(|error| explain_missing_feature(error, nft))?;
        self.remember_findings(findings);
        self.may_be_reconfigured |= is_firewall_plugin && has_other_accept_setting(&accepts, &last_replies);
        self.restore_in_other_tables(&accepts)?;

        // The host may also need accept rules in iptables-legacy. Creating them depends on whether an earlier ADD
        // has already added them.
        let is_new = findings.has_new_chains || findings.had_loaded_owners;
        let state = if is_new { SubnetState::New } else { SubnetState::Known };
        iptables_legacy::create(self.required_nft()?, &accepts, admin_chain, state)?;
        if !accepts.is_empty() {
            self.plan_zone(&attachment.network, intents, &accepts, last_replies.last());
        }
        Ok(())
    }

    /// Compares the rule that drops containers' router advertisements, unless the kernel lacks nftables for bridges.
    pub(super) fn compare_router_advertisements(&mut self) -> Result<Vec<String>, KernelError> {
        let Some(nft) = self.nft()? else { return Ok(Vec::new()) };
        let required = RequiredObjects::of_bases(&[&router_advertisements::BASE]);
        let differences = ruleset::compare(nft, &required)?;
        if differences.is_empty() {
            return Ok(differences);
        }
        let repair = ruleset::plan_chains(nft, &required)?;
        let is_refused = |(_, errno)| NO_BRIDGE_FAMILY_ERRORS.contains(&errno);
        Ok(if !repair.is_empty() && nft.dry_run(&repair)?.is_some_and(is_refused) { Vec::new() } else { differences })
    }

    /// Adds the nftables rules that a subnet gets even if iptables does its masquerading. These rules drop invalid
    /// packets and clamp the TCP MSS. Does nothing if the kernel does not support them.
    pub(crate) fn install_filter_beside_iptables(
        &mut self,
        attachment: &AttachmentId,
        intents: &[Intent],
    ) -> Result<(), KernelError> {
        if modules::is_old_kernel() {
            return Ok(());
        }

        let mut required = RequiredObjects::filter_beside_iptables(attachment, intents);
        required.lists_rules = self.has_differences;
        match self.required_nft().and_then(|nft| ruleset::install(nft, &required)) {
            Ok(findings) => self.remember_findings(findings),
            Err(error) if error.is_temporary() => return Err(error),
            // The iptables backend must also work on kernels that lack nftables modules.
            Err(_) => {}
        }
        Ok(())
    }

    /// Remembers whether `ruleset::install` has found signs of stale chains, so that cnm searches for such chains
    /// afterwards.
    pub(crate) const fn remember_findings(&mut self, findings: InstallFindings) {
        self.may_be_reconfigured |= findings.has_new_owners;
        self.has_found_restored_rules |= findings.had_loaded_owners;
    }

    /// Repairs cnm's accept rules in other programs' nftables tables. This needs a slow dump of all chains, so it is
    /// skipped unless `compare` has found missing or changed rules.
    pub(crate) fn restore_in_other_tables(&mut self, accepts: &[ForwardAccept]) -> Result<(), KernelError> {
        if !self.has_differences || accepts.is_empty() {
            return Ok(());
        }
        self.required_nft()?.transact(|nft| Ok((Some(nft.generation()?), other_tables::plan_correction(nft, accepts)?)))
    }

    /// Compares the kernel's state with `intents`. Returns one message for each chain, set element or rule that is
    /// missing or has changed. This includes cnm's accept rules in iptables, and the subnets in firewalld's zones.
    pub(crate) fn compare_nftables(
        &mut self,
        attachment: &AttachmentId,
        intents: &[Intent],
    ) -> Result<Vec<String>, KernelError> {
        let required = RequiredObjects::for_intents(attachment, intents);
        if required.is_empty() {
            return Ok(Vec::new());
        }
        let accepts = required.accepts();
        let nft = self.required_nft()?;
        let mut differences = ruleset::compare(nft, &required)?;
        if !accepts.is_empty() {
            // The main plugin and `firewall` usually need the same rules.
            let admin_chain = admin_chain(intents);
            let name = format!("{admin_chain} {accepts:?} {:?}", FirewallSettings::read()?);
            differences.extend(nft.compare_once(&name, |nft| iptables_accept::compare(nft, &accepts, admin_chain))?);
            differences.extend(iptables_legacy::compare(nft, &accepts)?);
            differences.extend(self.compare_zone(intents, &accepts)?);
        }
        Ok(differences)
    }
}

/// If a missing kernel feature has caused `error`, returns an error that names this feature. Otherwise returns `error`.
pub(crate) fn explain_missing_feature(error: KernelError, nft: &mut Nft) -> KernelError {
    const LABELS: &str =
        "the rules of published ports need CONFIG_NF_CONNTRACK_LABELS; use the iptables backend on this kernel";
    match error.errno {
        EOPNOTSUPP => KernelError { message: LABELS.into(), ..error },
        ENOENT => modules::check_available(nft).err().unwrap_or(error),
        _ => error,
    }
}

/// Returns the name of the iptables chain for the administrator's own rules, which the plugin `firewall` can set.
fn admin_chain(intents: &[Intent]) -> &str {
    forwardings(intents).next().map_or(DEFAULT_ADMIN_CHAIN, |forwarding| &forwarding.admin_chain)
}
