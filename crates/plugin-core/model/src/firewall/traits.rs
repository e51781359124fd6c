//! The trait [`Firewall`], which turns intents into rules. `netfilter::HostFirewall` implements the trait.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::SystemTime;

use serde::{Deserialize, Serialize};

use crate::{
    AttachmentId, Backend, Family, ForwardingBackend, Intent, KernelError, RuleConflict, RuleOwner, RuleOwnerId,
};

/// The plugin to which firewall rules belong.
///
/// An `AttachmentId` is the same for all plugins of a conflist. This value says which plugin's DEL deletes the rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum PluginRules {
    /// The network's main plugin, for example `bridge`.
    Driver,
    /// The plugin `portmap`, whose rules publish ports ([`Intent::Publish`]).
    Portmap,
    /// The plugin `firewall`, whose rules filter forwarded packets ([`Intent::Forward`]).
    Firewall,
}

/// The plugin that saves the record of its intents.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Recorder {
    /// The network's main plugin.
    Driver {
        /// The index of the endpoint's veth on the host.
        veth: u32,
    },
    /// A chained plugin.
    Chained(PluginRules),
}

/// Why a plugin saves the record of its intents.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecordOccasion {
    /// ADD has installed the intents.
    Add,
    /// REPAIR has restored the intents.
    Repair,
    /// A running container has no record. It was connected at this time.
    Missing(SystemTime),
}

/// The names of the interfaces between which the [routing block](crate::SharedResource::RoutingBlock) drops new
/// connections.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BlockedInterfaces {
    /// The interfaces from which the host must not route to the `outputs`.
    pub inputs: BTreeSet<String>,
    /// The interfaces that lead to the host's own networks.
    pub outputs: BTreeSet<String>,
    /// The bridges among the `inputs`. The firewall may see their bridged frames as if they were routed.
    pub bridges: BTreeSet<String>,
}

/// The firewall of the host's network namespace.
///
/// The methods that remove rules or subnets continue after a failure, then report everything that could not be removed.
pub trait Firewall {
    /// Returns the backend for configurations that name none: nftables if the kernel has it, otherwise iptables.
    fn preferred(&mut self) -> Backend;

    /// Checks whether a backend can be used.
    ///
    /// # Errors
    /// Says what is missing, and how to install or enable it.
    fn usable(&mut self, backend: Backend) -> Result<(), KernelError>;

    /// Checks whether the plugin `firewall` can use this backend.
    ///
    /// # Errors
    /// Says what is missing, and how to install or enable it.
    fn can_forward(&mut self, backend: ForwardingBackend) -> Result<(), KernelError>;

    /// Fails if the kernel lacks something that [`Intent::Restrict`] needs.
    fn can_restrict(&mut self) -> Result<(), KernelError> {
        self.usable(Backend::Nftables)
    }

    /// Fails if the settings file `/etc/cni/cnm-firewall.json` is invalid. The file controls the accept rules in other
    /// programs' firewalls.
    fn check_settings(&mut self) -> Result<(), KernelError> {
        Ok(())
    }

    /// Returns the existing per-network rules that would make [`Firewall::install`] fail, because they conflict with
    /// `intents`. Changes nothing.
    ///
    /// # Errors
    /// If the existing rules cannot be read. If `intents` require accept rules in other programs' firewalls, an invalid
    /// `/etc/cni/cnm-firewall.json` is an error, too ([`Firewall::check_settings`]).
    fn find_conflicts(
        &mut self,
        _attachment: &AttachmentId,
        _intents: &[Intent],
    ) -> Result<Vec<RuleConflict>, KernelError> {
        Ok(Vec::new())
    }

    /// Returns whether the caller must hold the [host lock](crate::HostLock) exclusively while [`Firewall::install`]
    /// installs `intents`.
    ///
    /// That is the case if `install` may run the iptables binaries. It then reads the rules with one command and writes
    /// them with another, so a change that another plugin makes in between would be lost. Allow-lists, too, are
    /// written in several steps.
    fn needs_exclusive_lock(&mut self, _intents: &[Intent]) -> bool {
        false
    }

    /// Installs the rules that `attachment` requests in `intents`. Rules that exist already stay as they are.
    ///
    /// The caller must hold the [host lock](crate::HostLock): exclusively if [`Firewall::needs_exclusive_lock`] says
    /// so, otherwise shared. The lock prevents this race: `install` finds that a shared rule of the network exists, and
    /// skips it. Then a concurrent DEL of the network's last endpoint deletes the rule, and `attachment` is left
    /// without it.
    ///
    /// # Errors
    /// The first error. Rules that were already installed stay until the caller calls [`Firewall::remove`].
    fn install(&mut self, attachment: &AttachmentId, intents: &[Intent]) -> Result<(), KernelError>;

    /// Saves the *record* of a plugin's intents, from which a repair restores the rules after a flush. A chained
    /// plugin gets a record only if the driver has one. [`Firewall::remove`] deletes it.
    ///
    /// This cannot fail, because a container must start even if no file can be written.
    fn save_record(
        &mut self,
        _recorder: Recorder,
        _attachment: &AttachmentId,
        _intents: &[Intent],
        _occasion: RecordOccasion,
    ) {
    }

    /// Returns the attachments whose ADD has left a port to `attachment` after a flush, with their intents and in the
    /// order of their ranks. The kernel does not know that they wait.
    fn find_heirs(&mut self, _attachment: &AttachmentId) -> Result<Vec<(AttachmentId, Vec<Intent>)>, KernelError> {
        Ok(Vec::new())
    }

    /// Returns the part of a plugin's `intents` whose rules may be missing although the rules of its record exist.
    fn select_unrecorded(
        &mut self,
        _attachment: &AttachmentId,
        intents: &[Intent],
    ) -> Result<Vec<Intent>, KernelError> {
        Ok(intents.to_vec())
    }

    /// Creates the [routing block](crate::SharedResource::RoutingBlock), unless the host's settings lift it, or the
    /// kernel has no nftables.
    fn block_routing(&mut self, _family: Family, _interfaces: BlockedInterfaces) -> Result<(), KernelError> {
        Ok(())
    }

    /// Creates the routing block again if another program has deleted it.
    fn restore_routing_block(&mut self, _family: Family) -> Result<(), KernelError> {
        Ok(())
    }

    /// Adds subnets to firewalld zones, if the rules of the preceding [`Firewall::install`] need that. This is a
    /// separate step because firewalld can be slow: the caller releases the [host lock](crate::HostLock) first.
    ///
    /// # Errors
    /// When firewalld refuses a subnet, or does not answer.
    fn add_to_zones(&mut self) -> Result<(), KernelError> {
        Ok(())
    }

    /// Compares `intents` with the existing rules. Returns one message for each intent whose rules are missing or
    /// different.
    fn compare(&mut self, attachment: &AttachmentId, intents: &[Intent]) -> Result<Vec<String>, KernelError>;

    /// Like [`Firewall::compare`], for the rules that the reference plugins do not create. A
    /// container that they have connected lacks these rules until its first repair.
    fn compare_additions(
        &mut self,
        _attachment: &AttachmentId,
        _intents: &[Intent],
    ) -> Result<Vec<String>, KernelError> {
        Ok(Vec::new())
    }

    /// Deletes `plugin`'s rules for `attachment` from all firewall backends. This includes rules that the corresponding
    /// reference plugin has created.
    ///
    /// The caller does not hold the [host lock](crate::HostLock). The network's shared rules stay. Missing rules are
    /// not an error.
    ///
    /// `known` has the intents that ADD has installed for `attachment`, or is `None` if the caller cannot reconstruct
    /// them. These intents provide the container's addresses. Some rules of the reference plugins can only be found by
    /// those addresses.
    fn remove(
        &mut self,
        plugin: PluginRules,
        attachment: &AttachmentId,
        known: Option<&[Intent]>,
    ) -> Result<(), KernelError>;

    /// Deletes the rules that the endpoints of `network` share.
    ///
    /// The caller must hold the [host lock](crate::HostLock) exclusively, and must have checked under the lock that the
    /// network has no endpoint. This makes a concurrent ADD safe. Either the caller sees that ADD's endpoint and keeps
    /// the rules, or the ADD gets the lock later and creates the rules again.
    fn remove_shared(&mut self, network: &str) -> Result<(), KernelError>;

    /// Saves what `allowTo` has refused a container that is leaving, because another one may get its addresses.
    fn save_refusals(&mut self, _network: &str, _container: &str, _addresses: &[IpAddr]) {}

    /// Removes the network's subnets from their firewalld zone.
    ///
    /// Call this after [`Firewall::remove_shared`], once the [host lock](crate::HostLock) is released. The two calls
    /// need not come from the same process: if a process is killed between them, a later process can make this call.
    fn remove_from_zones(&mut self, _network: &str) -> Result<(), KernelError> {
        Ok(())
    }

    /// Deletes `plugin`'s rules for all attachments of `network` except those in `valid`. This implements GC.
    fn remove_invalid(&mut self, plugin: PluginRules, network: &str, valid: &[AttachmentId])
    -> Result<(), KernelError>;

    /// Returns whether an earlier call of [`Firewall::install`] has seen a reason to suspect that a saved ruleset was
    /// restored, for example with `nft -f`. Such a ruleset may contain the rules of containers that were deleted after
    /// it was saved, so the caller should search for stale rules.
    fn has_found_restored_rules(&self) -> bool {
        false
    }

    /// Lists the owners of all firewall rules. The list may contain duplicates.
    fn rule_owners(&mut self) -> Result<Vec<RuleOwner>, KernelError> {
        Ok(Vec::new())
    }

    /// Deletes the rules of the given owners.
    ///
    /// The caller holds the host lock exclusively, and has checked under the lock that these owners no longer exist.
    /// Afterwards the caller must call [`Firewall::remove_from_zones`] for their networks.
    fn remove_rule_owners(&mut self, _owners: &[RuleOwnerId]) -> Result<(), KernelError> {
        Ok(())
    }
}
