//! Adds a network's subnets and interfaces to their firewalld zone, compares them, and finishes the removals that a DEL
//! has left pending, because it was killed or could not reach firewalld. The module
//! [`foreign::zones`](crate::foreign::zones) stores the members and their removals.

use model::{ForwardingBackend, Intent, KernelError};
use nf_tables::wire::cache::Cache;
use nf_tables::wire::{Element, Reply, Request};
use system::lock::lock_zone_member;

use crate::errors::Errors;
use crate::firewall::host::HostFirewall;
use crate::foreign::firewalld::{self, Member, ZoneMembers};
use crate::foreign::forward_accept::{ForwardAccept, forwardings};
use crate::foreign::marker_chains::zone_member_element;
use crate::foreign::other_tables::FIREWALLD_REQUEST;
use crate::foreign::zones::{
    IfUnreachable, ZONE_COMMENT, add_member, leaving_members, remove_member, required_members,
};

const DEFAULT_ZONE: &str = "trusted";

/// Caches the results of `firewalld::compare`. The key is a zone's name and the subnets and interfaces that should be
/// in the zone. The cached messages say which of them are missing.
///
/// A result stays valid until the nftables ruleset changes, because firewalld changes its nftables table whenever a
/// zone changes.
static DIFFERENCES: Cache<(String, Vec<Member>), String> = Cache::new();

/// The firewalld zone for a network's subnets and interfaces.
struct ZoneSetting<'a> {
    zone: &'a str,
    /// Whether the network's configuration explicitly selects the firewalld backend.
    requires_firewalld: bool,
}

/// Returns the firewalld zone that the `firewall` plugin asks for with its `Intent::Forward`. If `intents` has no such
/// entry, returns the default zone.
fn zone_setting(intents: &[Intent]) -> ZoneSetting<'_> {
    let forwarding = forwardings(intents).last();
    let zone = forwarding.map_or(DEFAULT_ZONE, |forwarding| &forwarding.zone);
    let backend = forwarding.map(|forwarding| forwarding.forwarding_backend);
    ZoneSetting { zone, requires_firewalld: backend == Some(ForwardingBackend::Firewalld) }
}

impl HostFirewall {
    /// Queues a network's subnets and interfaces to be added to their firewalld zone. `add_planned_members` calls
    /// firewalld later, after the host lock has been released.
    ///
    /// `table` is the kernel's reply to a query for firewalld's nftables table. If that table does not exist, nothing
    /// is queued, unless the network's configuration demands firewalld.
    pub(crate) fn plan_zone(
        &mut self,
        network: &str,
        intents: &[Intent],
        accepts: &[ForwardAccept],
        table: Option<&Reply>,
    ) {
        let ZoneSetting { zone, requires_firewalld } = zone_setting(intents);
        let handle = match table {
            Some(Reply::Table { handle, .. }) => *handle,
            // With its iptables backend, firewalld runs without an nftables table. So if the network's configuration
            // demands firewalld, queue the subnets anyway, with 0 in place of the table's handle.
            _ if requires_firewalld => 0,
            _ => return,
        };
        self.planned_members.push(ZoneMembers {
            network: network.to_owned(),
            zone: zone.to_owned(),
            handle,
            members: required_members(accepts),
        });
    }

    /// Calls firewalld to add the queued subnets and interfaces (see `plan_zone`) to their zone.
    ///
    /// Normally, this skips the ones that the nftables set `firewalld_subnets` lists as added. But if `compare_zone`
    /// has found something missing from a zone, these elements are unreliable, and nothing is skipped.
    pub(crate) fn add_planned_members(&mut self) -> Result<(), KernelError> {
        let distrusts_set = self.is_missing_from_zone;
        for ZoneMembers { network, zone, handle, members } in std::mem::take(&mut self.planned_members) {
            let nft = self.required_nft()?;
            let comment = format!("{ZONE_COMMENT}{zone}");
            // The writer mark is user data that `nft list` does not print, so an element that `nft -f` has restored
            // lacks it.
            let element = |member| Element {
                comment: comment.clone(),
                has_writer_mark: true,
                ..zone_member_element(handle, member)
            };
            let elements: Vec<Element> = members.iter().map(element).collect();
            let replies = nft.ask(&elements.iter().map(Request::Element).collect::<Vec<_>>())?.replies;

            for ((member, element), reply) in members.iter().zip(&elements).zip(replies) {
                if is_added(&reply) && !distrusts_set {
                    continue;
                }
                let _lock = lock_zone_member(&member.name())?;
                // Look again: another process may have added the subnet or interface while this process waited for the
                // lock.
                if distrusts_set || !is_added(&nft.ask(&[Request::Element(element)])?.replies[0]) {
                    add_member(nft, &network, member, element)?;
                }
            }
        }
        Ok(())
    }

    /// Asks firewalld about a network's subnets and bridges, and returns a message for each one that is in no zone.
    /// `accepts` are the network's accept rules, which name these subnets and bridges.
    ///
    /// A subnet or bridge in a zone other than the configured one is not reported, because the administrator may have
    /// moved it there.
    pub(crate) fn compare_zone(
        &mut self,
        intents: &[Intent],
        accepts: &[ForwardAccept],
    ) -> Result<Vec<String>, KernelError> {
        let ZoneSetting { zone, requires_firewalld } = zone_setting(intents);
        let nft = self.required_nft()?;
        let view = nft.ask(&[FIREWALLD_REQUEST])?;
        let has_table = view.replies[0].exists();
        // In a container, the zones are left to the host's plugins. An error would stop the repair of the other rules.
        if !requires_firewalld && (!has_table || firewalld::is_out_of_reach()?) {
            return Ok(Vec::new());
        }

        let members = required_members(accepts);
        let compare = || firewalld::compare(zone, &members);
        let differences = if has_table && nft.has_cache {
            DIFFERENCES.get((zone.to_owned(), members.clone()), view.generation, compare)?.to_vec()
        } else {
            compare()?
        };
        self.is_missing_from_zone |= !differences.is_empty();
        Ok(differences)
    }

    /// Returns the subnets and interfaces that still have to be removed from a firewalld zone.
    pub fn pending_zone_removals(&mut self) -> Result<Vec<String>, KernelError> {
        let Some(nft) = self.nft()? else { return Ok(Vec::new()) };
        Ok(leaving_members(nft)?.iter().map(Member::name).collect())
    }

    /// Carries out the [pending removals](Self::pending_zone_removals), and returns their subnets and interfaces. The
    /// caller should not hold the host lock, because firewalld can be slow.
    ///
    /// # Errors
    /// If firewalld cannot be reached, or refuses a removal. That removal then stays pending.
    pub fn finish_zone_removals(&mut self) -> Result<Vec<String>, KernelError> {
        let Some(nft) = self.nft()? else { return Ok(Vec::new()) };
        let mut removed = Vec::new();
        let mut errors = Errors::default();
        for member in leaving_members(nft)? {
            let _lock = lock_zone_member(&member.name())?;
            // A DEL may have removed the member while this process waited for the lock.
            if leaving_members(nft)?.contains(&member) {
                errors.add(remove_member(nft, &member, IfUnreachable::Fail));
                removed.push(member.name());
            }
        }
        errors.into_result().map(|()| removed)
    }
}

/// Whether `reply`, from a look-up in the set `firewalld_subnets`, proves that a subnet or interface is in its
/// firewalld zone.
///
/// Only an element that cnm itself has written (`has_writer_mark`) is proof. An element that `nft -f` has restored may
/// date from before a reboot, and firewalld forgets cnm's additions at a reboot.
fn is_added(reply: &Reply) -> bool {
    matches!(reply, Reply::Element(element) if element.has_writer_mark)
}
