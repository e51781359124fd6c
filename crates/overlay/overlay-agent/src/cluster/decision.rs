//! Decides which definition of an overlay is valid for the whole cluster. ADD, `network create` and `cnm status`
//! compare this host's settings with the definition.
//!
//! The definition is the overlay's entry in the [catalog](super::catalog). A hand-written configuration file can change
//! without the agent's knowledge, so the entry from such a file binds other hosts only while a host uses it.
//!
//! Two sets of settings *conflict* if hosts with these settings cannot exchange packets (for example, the VNIs differ,
//! or the subnets do not overlap), or would restrict access to the containers differently (for example, only one sets
//! `internal`). Other differences are reported, but do not make ADD fail.
//!
//! For example, host A has created `shop` with the subnet 10.94.0.0/16. Host B then joins the cluster with its own
//! `shop`, which has 10.20.0.0/16:
//!
//! 1. The catalog has A's subnet, so A's settings are the definition.
//! 2. B's copy conflicts with the definition. ADD fails on B, and `cnm status` reports the difference on both hosts.
//! 3. After `network rm shop` on B, `cnm connect` creates the network there from the definition.
//!
//! A user changes the definition by removing the overlay on one host and creating it there with other options. This
//! works only on a host whose old copy did not conflict with the definition (`may_replace`). In the example, it works
//! on A, but not on B.

use agent_protocol::{AdmitRequest, Creator, Difference, OverlayDefinition};
use model::{ALLOW_LIST_KEYS, Severity};

use super::announcements::HostDefinition;
use super::catalog::Entry;
use super::members::Members;
use crate::problem::{Problem, network_problem};

/// The cluster's definition of one overlay, and the hosts that have the overlay.
pub(super) struct Decision<'a> {
    /// The settings that are valid for the whole cluster. `None` if the catalog has no overlay with this name.
    pub(super) definition: Option<OverlayDefinition>,
    /// This host's settings for the overlay. `None` if this host does not have the overlay.
    pub(super) own: Option<HostDefinition<'a>>,
    /// The other hosts' settings for the overlay, including the last known settings of hosts that are down. If the
    /// cluster has removed the overlay, only the hosts that may keep it are listed (see [`Entry::removes`]).
    pub(super) others: Vec<HostDefinition<'a>>,
    /// Whether this host may change the overlay's settings for the whole cluster. This is true if the host's old
    /// settings do not conflict with `definition`.
    ///
    /// After `network rm` on this host, the old settings are the ones that the removed overlay had. So a host can
    /// qualify even though `own` is `None`. Otherwise the old settings are `own`.
    pub(super) may_replace: bool,
    /// See [`Members::is_cut_off`].
    is_cut_off: bool,
    /// The overlay's entry in the catalog. Empty if there is no entry.
    pub(super) entry: Entry,
}

impl Members {
    /// Determines the cluster's definition of the overlay `name`.
    pub(super) fn decide(&self, name: &str) -> Decision<'_> {
        let entry = self.catalog.0.get(name).cloned().unwrap_or_default();
        let is_valid = |copy: &HostDefinition<'_>| !entry.removes(&copy.network, copy.id);
        let down = self.known.iter().filter(|host| self.find_member(host).is_none());
        let up = self.other_machines().filter(|host| !host.is_outdated());
        let copies = up.map(|host| host.definition_of(name)).chain(down.map(|host| host.definition_of(name)));
        let others: Vec<HostDefinition<'_>> = copies.flatten().filter(is_valid).collect();
        let own = self.this.definition_of(name);

        // A removed definition stays valid while a host may still write it back.
        let mut copies = others.iter().chain(own.iter().filter(|copy| is_valid(copy)));
        let is_in_force = |network: &&OverlayDefinition| {
            entry.network.is_some() || copies.any(|copy| copy.network.conflict(network).is_none())
        };
        let definition = entry.last_definition().filter(is_in_force).cloned();
        let previous = self.removed_here.get(name).or(own.as_ref().map(|copy| &copy.network));
        let may_replace =
            previous.zip(definition.as_ref()).is_some_and(|(old, current)| old.conflict(current).is_none());
        Decision { definition, own, others, may_replace, is_cut_off: self.is_cut_off(), entry }
    }
}

impl Decision<'_> {
    /// Returns the existing copies that do not conflict with `network`.
    fn copies_like(&self, network: &OverlayDefinition) -> impl Iterator<Item = &HostDefinition<'_>> {
        let own = self.own.iter().filter(|own| !self.entry.removes(&own.network, own.id));
        self.others.iter().chain(own).filter(move |copy| copy.exists() && copy.network.conflict(network).is_none())
    }

    /// Returns the definition, unless it may be outdated and no host uses it. The entry is then *vacant*: any host may
    /// write its settings there.
    fn definition_in_force(&self) -> Option<&OverlayDefinition> {
        let definition = self.definition.as_ref()?;
        (self.entry.authoritative().is_some() || self.copies_like(definition).next().is_some()).then_some(definition)
    }

    /// Finds another host that comes before a host with `network` in filling a vacant entry, because more running hosts
    /// share its settings. This keeps one wrong file from becoming the definition only because its host is the fastest.
    /// In a tie, `internal` wins, and then `encrypted`.
    fn find_rival(&self, network: &OverlayDefinition) -> Option<(&str, Difference)> {
        let rank = |network: &OverlayDefinition| {
            let running_hosts = self.copies_like(network).filter(|copy| !copy.is_down).count();
            (running_hosts, network.internal == Some(true), network.encrypted)
        };
        let own_rank = rank(network);
        self.others.iter().filter(|copy| copy.exists()).find_map(|copy| {
            let difference = network.conflict(&copy.network)?;
            (rank(&copy.network) > own_rank).then_some((copy.host, difference))
        })
    }

    /// Returns the settings that this host wants the catalog to have. `None` if this host must leave the entry alone,
    /// because it lacks the overlay, must give it up, or has conflicting settings.
    pub(super) fn wanted_entry(&self) -> Option<&OverlayDefinition> {
        let own = self.own.as_ref().filter(|own| own.exists() && !self.entry.removes(&own.network, own.id))?;
        let current = self.definition_in_force();
        let is_wrong = match current {
            Some(current) => own.network.conflict(current).is_some(),
            None => self.find_rival(&own.network).is_some(),
        };
        if is_wrong {
            return None;
        }
        if let Some(definition) = self.entry.authoritative() {
            return Some(definition);
        }

        // Any other entry follows the hosts' copies. Keep it as long as a host has the same settings, and no host knows
        // them in more detail.
        let copies = || self.copies_like(current.unwrap_or(&own.network)).map(|copy| &copy.network);
        let best = copies().max_by_key(|network| rank_details(network))?;
        let is_current = |stored: &&OverlayDefinition| {
            rank_details(stored) >= rank_details(best) && copies().any(|network| network.difference(stored).is_none())
        };
        Some(self.entry.network.as_ref().filter(is_current).unwrap_or(best))
    }

    /// Checks whether this host may use the overlay settings in `request`.
    ///
    /// The request is refused if this host still has an overlay that the cluster has removed. It is also refused if its
    /// settings conflict with the cluster's definition, unless this host may change the definition (`may_replace`) and
    /// no other host blocks the change.
    pub(super) fn check(&self, request: &AdmitRequest) -> Result<(), Problem> {
        if let Some(problem) = self.removal_problem() {
            return Err(problem);
        }
        let new = self.own.as_ref().map(|copy| copy.network.clone()).unwrap_or_default().with_request(request);
        let Some(current) = self.definition_in_force() else {
            let Some((rival, difference)) = self.find_rival(&new) else { return Ok(()) };
            return Err(difference_problem(&new, &difference, rival, "this host"));
        };
        let Some(difference) = new.conflict(current) else { return Ok(()) };

        // Look for a host that uses the definition and therefore blocks the request.
        let mut agreeing_hosts =
            self.others.iter().filter(|copy| copy.exists() && copy.network.conflict(current).is_none());
        if self.may_replace
            && self.is_cut_off
            && let Some(copy) = agreeing_hosts.next()
        {
            return Err(cut_off_problem(&new, &difference, copy.host));
        }
        let blocking_host = if self.may_replace {
            // This host may change the definition, but only in a way that does not harm the hosts that still use it.
            //
            // Any such host blocks a change that turns off `internal` or `encrypted`.
            //
            // A host that runs containers in the overlay (`copy.links` is set) blocks the change in two more cases:
            // - The change would break the traffic between the two hosts (`link_conflict`).
            // - This host is about to connect a container with the changed settings (`request.claim`).
            let containers_block_change = request.claim || new.link_conflict(current).is_some();
            agreeing_hosts
                .find(|copy| new.lacks_protection_of(current) || (containers_block_change && copy.links.is_some()))
        } else {
            agreeing_hosts.next()
        };
        if blocking_host.is_none() && (self.may_replace || self.entry.authoritative().is_none()) {
            return Ok(());
        }
        Err(difference_problem(&new, &difference, blocking_host.map_or(CLUSTER, |copy| copy.host), "this host"))
    }

    /// Returns a problem if this host still has a network that the cluster has removed.
    fn removal_problem(&self) -> Option<Problem> {
        let HostDefinition { network, host, .. } =
            self.own.as_ref().filter(|own| self.entry.removes(&own.network, own.id))?;
        let what = "the cluster has removed the network while this host was not a member";
        let advice = "stop the network's containers and remove the network on this host; if you still need it, \
                      create it again with the same settings";
        Some(network_problem(network.vni, &network.name, host, what, advice))
    }

    /// Returns this host's problems with the overlay. There are three kinds:
    ///
    /// - Another host has different settings. Each such host yields one problem.
    /// - This host's settings differ from the cluster's definition. This is reported only if no other host differs.
    /// - The cluster has removed the overlay, but this host still has it.
    pub(super) fn problems(&self) -> Vec<Problem> {
        // Compare only hosts that certainly still have the overlay. The overlay's bridge and VXLAN device (`links`)
        // prove that. A host without these links counts only if it is up and a `network create` command has created the
        // overlay there. `podman network create` is not enough, because podman removes networks without notifying the
        // agent.
        let certainly_exists = |copy: &&HostDefinition<'_>| {
            copy.links.is_some() || (copy.exists() && !copy.is_down && copy.network.creator != Some(Creator::Podman))
        };
        let Some(own) = self.own.as_ref().filter(certainly_exists) else {
            return Vec::from_iter(self.removal_problem());
        };
        let current = self.definition_in_force();
        let others = self.others.iter().filter(certainly_exists);
        let mut problems: Vec<Problem> = others.filter_map(|other| compare(own, other, current)).collect();
        // New hosts create the overlay from the catalog. So report every difference from the catalog's settings, even a
        // difference that does not disturb the traffic.
        let from_catalog = self.entry.authoritative().and_then(|in_catalog| own.network.difference(in_catalog));
        let describe = |difference: &Difference| difference_problem(&own.network, difference, CLUSTER, "this host");
        if problems.is_empty() {
            if let Some(conflict) = current.and_then(|current| own.network.conflict(current)) {
                problems.push(describe(&conflict));
            } else if let Some(difference) = from_catalog {
                problems.push(soften_for_lists(describe(&difference), &difference));
            }
        }
        problems.extend(self.removal_problem());
        problems
    }
}

/// Ranks copies that do not conflict with each other. The newest and most complete copy has the highest rank.
pub(super) fn rank_details(network: &OverlayDefinition) -> (Option<u64>, [bool; 5]) {
    let is_known = [
        network.is_from_command(),
        network.creator.is_some(),
        !network.subnets.is_empty(),
        !network.host_prefixes.is_empty(),
        network.internal.is_some(),
    ];
    (network.version, is_known)
}

/// The words that a message uses in place of a host name when this host's settings differ from the cluster's
/// definition, as in "the VNI is 5 on this host and 6 on the cluster".
const CLUSTER: &str = "the cluster";

/// Returns a problem if this host's settings for an overlay (`own`) differ from another host's. The cluster's
/// definition, `current`, determines which of the two hosts is advised to correct its settings.
fn compare(
    own: &HostDefinition<'_>,
    other: &HostDefinition<'_>,
    current: Option<&OverlayDefinition>,
) -> Option<Problem> {
    let here = &own.network;
    let there = &other.network;
    let conflict = here.conflict(there);
    let mtu = own.links.zip(other.links).and_then(|(here, there)| Difference::of_values("MTU", &here.mtu, &there.mtu));
    let difference = conflict.clone().or(mtu).or_else(|| here.difference(there))?;

    // Choose the host on which the user should correct the setting. Normally, this is the host that differs from the
    // cluster's definition. In three cases, the definition cannot tell which host is right, so the user must choose:
    // - No definition is in force.
    // - Only the MTUs differ.
    // - The hosts' settings are compatible (`conflict` is `None`), and the definition may be outdated, for example
    //   because it stems from a hand-written configuration file.
    let is_decisive = |current: &&OverlayDefinition| {
        conflict.is_some() || (current.is_from_command() && here.difference(there).is_some())
    };
    let wrong_host = match current.filter(is_decisive) {
        Some(current) if here.difference(current).is_some() => "this host",
        Some(_) => other.host,
        None => "the host whose value you want to change",
    };
    let problem = difference_problem(here, &difference, other.host, wrong_host);
    Some(if conflict.is_none() { soften_for_lists(problem, &difference) } else { problem })
}

/// Makes a difference in the entries of a list a warning, because a host may have entries for its local networks.
fn soften_for_lists(problem: Problem, difference: &Difference) -> Problem {
    if is_about_list(difference) { Problem { severity: Severity::Warning, ..problem } } else { problem }
}

fn is_about_list(difference: &Difference) -> bool {
    ALLOW_LIST_KEYS.iter().any(|key| difference.setting.contains(key))
}

/// Describes why a host that is cut off cannot change a setting that `other_host` uses.
fn cut_off_problem(network: &OverlayDefinition, difference: &Difference, other_host: &str) -> Problem {
    let Difference { setting, here, there } = difference;
    let what = format!(
        "the {setting} is {here} on this host and {there} on {other_host}, and this host reaches too few hosts to \
         change the network"
    );
    let advice = "try again when `cnm cluster ls` shows more than half of the hosts as running; if a host is gone for \
                  good, run: cnm cluster rm HOST";
    network_problem(network.vni, &network.name, other_host, &what, advice)
}

/// Describes a setting that differs between this host and `other_host`, and advises to correct it on `wrong_host`.
pub(super) fn difference_problem(
    network: &OverlayDefinition,
    difference: &Difference,
    other_host: &str,
    wrong_host: &str,
) -> Problem {
    let Difference { setting, here, there } = difference;
    let what = format!("the {setting} is {here} on this host and {there} on {other_host}");
    let remedy = "remove the network, and create it again with the same command or file as on the other hosts";
    let advice = if is_about_list(difference) {
        format!(
            "on {wrong_host}, add, change or remove the list in the network's file like on the other host, and run `cnm repair`"
        )
    } else {
        format!("on {wrong_host}, stop the network's containers, {remedy}")
    };
    network_problem(network.vni, &network.name, other_host, &what, advice)
}
