//! Chooses the host subnets of this host.
//!
//! For example, an overlay has the subnet 10.94.0.0/16, and its setting `host_prefixes` divides that subnet into /24
//! ranges. This host may then get 10.94.7.0/24. It claims that range, waits a second for competing claims, and then
//! starts to use the range.
//!
//! If two hosts claim the same host subnet, the earlier start time wins. If both still wait, the lower host id wins.
//! The loser claims the next free host subnet. So two hosts can use the same range only during a network partition.
//! After the partition, the loser gets another range for its new containers.
//!
//! The module is a state machine without I/O. Its inputs are the time and the other hosts' claims.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::SocketAddr;
use std::time::Duration;

use agent_protocol::{AdmitRequest, HostSubnets, OverlayDefinition};
use ipnet::IpNet;
use model::interface::first_address;
use model::{Mac, other_host_subnets, preferred_host_subnet};
use tokio::time::Instant;

use super::usage::{Usage, capacity};
use crate::clock::CLAIM_LIFETIME_SECONDS;
use crate::cluster::announcements::{Claim, KnownHost};
use crate::cluster::known_hosts::KnownHosts;
use crate::host::HostId;
use crate::networks::{Vni, overlap};

/// How long this host waits between claiming a host subnet and using it, so that competing claims can arrive.
const CLAIM_TIME: Duration = Duration::from_secs(1);
/// How often this host renews the claim on its host subnets while the network has local containers, in seconds.
const RENEWAL_SECONDS: u64 = 3600;

/// The host subnets that this host claims for its containers, in all networks.
#[derive(Debug, Default)]
pub(in crate::cluster) struct Claims {
    pub(in crate::cluster) networks: BTreeMap<Vni, OwnClaim>,
    /// When this host announced each host subnet that it does not use yet.
    announced: HashMap<(Vni, IpNet), Instant>,
}

/// The host subnets that this host claims in one network. They expire after 30 days without a local container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OwnClaim {
    /// The claim as it is advertised to the other hosts.
    pub(in crate::cluster) claim: Claim,
    /// The Unix time at which this host last had a container in the network. It is updated at most once an hour.
    pub(in crate::cluster) used: u64,
}

/// Everything that decides who gets a host subnet: this host's identity, the other hosts' claims, and the current time.
pub(in crate::cluster) struct Competition<'a> {
    pub(in crate::cluster) own_id: HostId,
    pub(in crate::cluster) own_address: SocketAddr,
    pub(in crate::cluster) rivals: &'a KnownHosts,
    pub(in crate::cluster) unix_time: u64,
}

/// The order of claims. If several hosts have claimed one host subnet, it belongs to the host with the lowest rank.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// Since when the host has used the subnet (Unix time). `u64::MAX` if the host does not use it yet.
    since: u64,
    id: HostId,
    address: SocketAddr,
}

/// The error when this host needs a host subnet in an overlay, but all are taken. The field is the overlay's subnet
/// that has no range left.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::cluster) struct Exhausted(pub(in crate::cluster) IpNet);

/// The outcome of a claim on a host subnet.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::cluster) enum Settled {
    /// No other host has announced a better claim within `CLAIM_TIME`, so this host starts to use the subnet.
    Won,
    /// Another host has a better claim to the same host subnet. This host gives the subnet up before having used it.
    Yielded,
    /// This host was already using the host subnet `subnet`, but another host has a better claim to it. Containers on
    /// the two hosts may therefore have the same addresses.
    ///
    /// `replacement` is the host subnet that this host claims instead, or `None` if none is free.
    Lost { network: String, subnet: IpNet, replacement: Option<IpNet> },
}

impl OwnClaim {
    /// Returns the Unix time at which this claim expires. Until then, the claimed address ranges stay reserved for this
    /// host, even if its agent is not running.
    pub(crate) const fn expires(&self) -> u64 {
        self.used + CLAIM_LIFETIME_SECONDS
    }
}

impl Claims {
    pub(in crate::cluster) fn new(networks: BTreeMap<Vni, OwnClaim>) -> Self {
        Self { networks, announced: HashMap::new() }
    }

    pub(in crate::cluster) fn get(&self, vni: Vni) -> Option<&Claim> {
        self.networks.get(&vni).map(|own_claim| &own_claim.claim)
    }

    pub(in crate::cluster) fn iter(&self) -> impl Iterator<Item = (Vni, &Claim)> {
        self.networks.iter().map(|(vni, own_claim)| (*vni, &own_claim.claim))
    }

    pub(in crate::cluster) fn advertised(&self) -> BTreeMap<Vni, Claim> {
        self.iter().map(|(vni, claim)| (vni, claim.clone())).collect()
    }

    /// Stores an overlay's settings, without reserving any addresses. If an overlay with the same name is stored under
    /// another VNI, removes that entry and so releases its host subnets.
    pub(in crate::cluster) fn define(&mut self, network: OverlayDefinition, unix_time: u64) -> &mut Claim {
        self.networks.retain(|vni, own_claim| *vni == network.vni || own_claim.claim.network.name != network.name);
        let claim = Claim { network: network.clone(), subnets: BTreeMap::new() };
        let own_claim = self.networks.entry(network.vni).or_insert(OwnClaim { claim, used: unix_time });
        own_claim.claim.network = network;
        &mut own_claim.claim
    }

    /// Reserves host subnets for this host's containers in an overlay. Returns whether this host's claim has changed.
    ///
    /// If this host is running out of free addresses in one of the overlay's subnets, it claims one more range there.
    ///
    /// Also claims the host subnets that the network's configuration sets explicitly (`--ip-range`). This host uses
    /// these at once, without waiting for competing claims.
    pub(in crate::cluster) fn claim(
        &mut self,
        request: &AdmitRequest,
        usage: &Usage<'_>,
        competition: &Competition<'_>,
    ) -> Result<bool, Exhausted> {
        let before = self.get(request.vni).cloned();
        let previous = self.iter().find(|(_, claim)| claim.network.name == request.definition.name);
        let network = previous.map(|(_, claim)| claim.network.clone()).unwrap_or_default().with_request(request);
        let claim = self.define(network, competition.unix_time);

        let fixed = request.fixed_subnets();
        claim.subnets.retain(|host_subnet, _| {
            let enclosing = request.host_prefixes.iter().find(|(subnet, _)| subnet.contains(host_subnet));
            enclosing.is_some_and(|(_, prefix)| *prefix == host_subnet.prefix_len()) || fixed.contains(host_subnet)
        });
        for host_subnet in fixed {
            claim.subnets.entry(host_subnet).or_insert(Some(competition.unix_time));
        }

        for (&subnet, &prefix) in &request.host_prefixes {
            let claimed = claim.subnets.keys().copied().filter(|host_subnet| subnet.contains(host_subnet));
            let size: u128 = claimed.clone().map(capacity).sum();
            let free: u128 = claimed.map(|host_subnet| usage.count_free(host_subnet)).sum();
            // Claim the next host subnet when only an eighth of this host's addresses is still free. Claiming it this
            // early means that no ADD has to wait for it. Addresses that running ADDs are about to take
            // (`count_pending`) do not count as free.
            if size > 0 && free > size / 8 + usage.count_pending() {
                continue;
            }

            // If the overlay's bridge on this host already has a gateway address, prefer the host subnet that contains
            // this address, and use it at once. Local containers may already have addresses from that range.
            let bridge_subnet =
                usage.gateway(subnet).and_then(|gateway| Some(IpNet::new(gateway, prefix).ok()?.trunc()));
            if let Some(host_subnet) = bridge_subnet
                && competition.is_free(claim, subnet, host_subnet)
            {
                claim.subnets.insert(host_subnet, Some(competition.next_start_time(claim)));
                continue;
            }

            // Take the first free host subnet. The last bits of this host's tunnel address (`request.local`) select
            // where the search starts: in 10.94.0.0/16, the host 192.0.2.7 tries 10.94.7.0/24 first.
            let preferred = preferred_host_subnet(subnet, prefix, request.local);
            let mut candidates = [preferred].into_iter().chain(other_host_subnets(subnet, preferred));
            match candidates.find(|host_subnet| competition.is_free(claim, subnet, *host_subnet)) {
                Some(host_subnet) => drop(claim.subnets.insert(host_subnet, None)),
                // All host subnets are taken. That is not an error as long as this host has free addresses left.
                None if free > 0 => {}
                None => return Err(Exhausted(subnet)),
            }
        }
        Ok(before.as_ref() != Some(claim))
    }

    /// Notes when each newly claimed host subnet was announced, which starts the wait for competing claims
    /// (`CLAIM_TIME`). Call this after sending the claims to the other hosts.
    pub(in crate::cluster) fn mark_announced(&mut self, now: Instant) {
        for (vni, own_claim) in &self.networks {
            for (host_subnet, _) in own_claim.claim.subnets.iter().filter(|(_, since)| since.is_none()) {
                self.announced.entry((*vni, *host_subnet)).or_insert(now);
            }
        }
    }

    /// Compares this host's claims on host subnets with the other hosts' claims, and returns the outcomes.
    pub(in crate::cluster) fn settle(&mut self, competition: &Competition<'_>, now: Instant) -> Vec<Settled> {
        let mut settled = Vec::new();
        for (&vni, OwnClaim { claim, .. }) in &mut self.networks {
            for (host_subnet, since) in claim.subnets.clone() {
                let mut subnets = claim.network.host_prefixes.keys().copied();
                let Some(subnet) = subnets.find(|subnet| subnet.contains(&host_subnet)) else { continue };
                let own_rank = competition.own_rank(since);
                let better_claims =
                    competition.rival_ranks(vni, subnet, host_subnet).filter(|rank| *rank < own_rank).count();
                let is_due = self.announced.get(&(vni, host_subnet)).is_some_and(|time| now - *time >= CLAIM_TIME);

                if better_claims > 0 {
                    // Several hosts may lose the same subnet, and would collide again if all took the next free one. So
                    // the second-ranked host takes the first free subnet, the third-ranked host the second, and so on.
                    let replacement = other_host_subnets(subnet, host_subnet)
                        .filter(|candidate| competition.is_free(claim, subnet, *candidate))
                        .nth(better_claims - 1);
                    claim.subnets.remove(&host_subnet);
                    claim.subnets.extend(replacement.map(|replacement| (replacement, None)));
                    settled.push(match since {
                        Some(_) => {
                            Settled::Lost { network: claim.network.name.clone(), subnet: host_subnet, replacement }
                        }
                        None => Settled::Yielded,
                    });
                } else if since.is_none() && is_due {
                    claim.subnets.insert(host_subnet, Some(competition.next_start_time(claim)));
                    settled.push(Settled::Won);
                } else {
                    continue;
                }
                self.announced.remove(&(vni, host_subnet));
            }
        }
        settled
    }

    /// Renews this host's reservation of its host subnets in each network that has local containers. Releases the host
    /// subnets whose reservation has expired, and returns whether any reservation has expired.
    pub(in crate::cluster) fn renew(&mut self, has_containers: impl Fn(Vni) -> bool, unix_time: u64) -> bool {
        let mut has_expired = false;
        self.networks.retain(|vni, own_claim| {
            if has_containers(*vni) && own_claim.used + RENEWAL_SECONDS <= unix_time {
                own_claim.used = unix_time;
            }
            if own_claim.expires() > unix_time {
                return true;
            }
            has_expired = true;
            own_claim.claim.subnets.clear();
            own_claim.used = unix_time;
            // Keep the network's entry only if the network was created with `network create`. Such a network exists
            // until `network rm`, so this host must keep advertising its settings.
            own_claim.claim.network.is_from_command()
        });
        has_expired
    }

    /// Lowers the priority of this host's claims. Returns whether any claim has changed.
    ///
    /// Call this when this host learns that it was removed from the cluster. Since the removal, other hosts may have
    /// begun to use its ranges, and they should keep them.
    ///
    /// This method moves this host's start times forward to `unix_time`, or slightly later, in each network that has a
    /// start time before `removed_at`.
    pub(in crate::cluster) fn demote(&mut self, removed_at: u64, unix_time: u64) -> bool {
        let mut is_changed = false;
        for OwnClaim { claim, .. } in self.networks.values_mut() {
            if claim.subnets.values().flatten().any(|since| *since < removed_at) {
                // Preserve the order of the host subnets, by giving them the start times `unix_time`, `unix_time + 1`
                // and so on (see `next_start_time`).
                let in_use = claim.subnets_in_use().into_iter().zip(unix_time..);
                claim.subnets.extend(in_use.map(|(subnet, since)| (subnet, Some(since))));
                is_changed = true;
            }
        }
        is_changed
    }

    /// Returns the host subnets and gateway addresses of this host in a network. Returns `None` if this host uses no
    /// range there.
    pub(in crate::cluster) fn host_subnets(&self, vni: Vni, usage: &Usage<'_>, own_id: HostId) -> Option<HostSubnets> {
        let claim = self.get(vni)?;
        let in_use = claim.subnets_in_use();

        // Compute a MAC address for this host's gateway, in case the gateway has none yet. It must be unique among the
        // hosts, so combine two values:
        // - The host id. The host's IP address would not do, because another host may get that address later.
        // - Four bytes derived from this host's oldest host subnet, because clones of a virtual machine have the same
        //   host id.
        let Mac([.., a, b, c, d]) = Mac::of_ip(in_use.first()?.addr());
        let new_mac = Mac::of_gateway(own_id as u32 ^ u32::from_be_bytes([a, b, c, d]));
        let gateways = claim.network.host_prefixes.keys().filter_map(|subnet| {
            let oldest = in_use.iter().find(|host_subnet| subnet.contains(*host_subnet));
            usage.gateway(*subnet).or_else(|| first_address(*oldest?))
        });

        Some(HostSubnets {
            gateways: gateways.collect(),
            gateway_mac: Some(usage.gateway_mac().unwrap_or(new_mac).to_string()),
            used: in_use.iter().flat_map(|host_subnet| usage.remote_addresses(*host_subnet)).collect(),
            subnets: BTreeSet::from_iter(in_use),
        })
    }

    /// Whether this host has a free address for one more container, in each of the overlay's subnets.
    ///
    /// The address must be in a host subnet that this host already uses. A newly claimed range does not count until the
    /// wait for competing claims is over.
    pub(in crate::cluster) fn has_free_address(&self, vni: Vni, usage: &Usage<'_>) -> bool {
        let Some(claim) = self.get(vni) else { return false };
        let in_use = claim.subnets_in_use();
        // While a newly claimed host subnet is not usable yet, set aside the addresses that running ADDs are about to
        // take.
        let reserved = if in_use.len() < claim.subnets.len() { usage.count_pending() } else { 0 };

        claim.network.host_prefixes.keys().all(|subnet| {
            let host_subnets = in_use.iter().filter(|host_subnet| subnet.contains(*host_subnet));
            host_subnets.map(|host_subnet| usage.count_free(*host_subnet)).sum::<u128>() > reserved
        })
    }

    /// Returns another host that claimed addresses in `fixed` before this host did. `fixed` is a host subnet that
    /// this host's configuration sets explicitly.
    pub(in crate::cluster) fn earlier_claimant<'a>(
        &self,
        vni: Vni,
        fixed: IpNet,
        competition: &Competition<'a>,
    ) -> Option<&'a KnownHost> {
        let own_rank = competition.own_rank(self.get(vni).and_then(|claim| *claim.subnets.get(&fixed)?));
        let claimants = competition.rivals.iter().filter_map(|host| {
            let overlapping = host.claims.get(&vni)?.subnets.iter().filter(|(subnet, _)| overlap(**subnet, fixed));
            Some((Rank::of_host(host, overlapping.filter_map(|(_, since)| *since).min()?), host))
        });
        claimants.filter(|(rank, _)| *rank < own_rank).min_by_key(|(rank, _)| *rank).map(|(_, host)| host)
    }
}

impl Competition<'_> {
    /// Returns this host's rank for a host subnet that it has used `since` that Unix time, or does not use yet
    /// (`None`).
    fn own_rank(&self, since: Option<u64>) -> Rank {
        Rank { since: since.unwrap_or(u64::MAX), id: self.own_id, address: self.own_address }
    }

    /// Returns a [`Rank`] for each other host that claims addresses in `host_subnet`. `subnet` is the overlay's subnet
    /// that contains `host_subnet`.
    fn rival_ranks(&self, vni: Vni, subnet: IpNet, host_subnet: IpNet) -> impl Iterator<Item = Rank> {
        self.rivals.iter().filter_map(move |host| {
            let Some(claim) = host.claims.get(&vni).filter(|claim| !claim.subnets.is_empty()) else {
                // A host that is in the overlay without a claim may use the host subnet that follows from its tunnel
                // address. It cannot switch to another one, so it wins every conflict, with the start time 0.
                let selected = preferred_host_subnet(subnet, host_subnet.prefix_len(), *host.vteps.get(&vni)?);
                return (selected == host_subnet).then(|| Rank::of_host(host, 0));
            };
            let overlapping = claim.subnets.iter().filter(|(claimed, _)| overlap(**claimed, host_subnet));
            overlapping.map(|(_, since)| Rank::of_host(host, since.unwrap_or(u64::MAX))).min()
        })
    }

    /// Whether `host_subnet` is neither in this host's `claim` nor claimed by another host.
    fn is_free(&self, claim: &Claim, subnet: IpNet, host_subnet: IpNet) -> bool {
        !claim.subnets.contains_key(&host_subnet)
            && self.rival_ranks(claim.network.vni, subnet, host_subnet).next().is_none()
    }

    /// Returns the start time (Unix time) for a host subnet that this host is about to use.
    ///
    /// The result is always later than all start times in `claim`. This keeps the gateway address stable, because that
    /// address comes from the host subnet with the earliest start time.
    fn next_start_time(&self, claim: &Claim) -> u64 {
        claim.subnets.values().flatten().max().map_or(0, |latest| latest + 1).max(self.unix_time)
    }
}

impl Rank {
    fn of_host(host: &KnownHost, since: u64) -> Self {
        Self { since, id: host.id, address: host.address }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::subnets::usage::ClusterAddresses;
    use crate::networks::LinkSettings;

    fn competition(rivals: &KnownHosts) -> Competition<'_> {
        Competition { own_id: 5, own_address: ([192, 0, 2, 7], 4794).into(), rivals, unix_time: 1000 }
    }

    #[test]
    fn a_host_subnet_is_used_a_second_after_its_announcement_and_lost_to_an_earlier_claim() {
        let subnet: IpNet = "10.94.0.0/16".parse().unwrap();
        let [preferred, next]: [IpNet; 2] = ["10.94.7.0/24", "10.94.8.0/24"].map(|subnet| subnet.parse().unwrap());
        let settings =
            LinkSettings { name: "web".into(), port: 4789, mtu: 1450, subnets: [subnet].into(), encrypted: false };
        let request = AdmitRequest {
            vni: 94,
            definition: settings,
            local: [192, 0, 2, 7].into(),
            local_source: None,
            interface: None,
            vpn_subnets: BTreeSet::new(),
            allows_clear_text: false,
            host_subnets: Vec::new(),
            host_prefixes: [(subnet, 24)].into(),
            requested: [].into(),
            claim: false,
            connected: false,
            ingress: false,
            internal: None,
        };
        let usage = Usage { local: None, admitted: 0, cluster: ClusterAddresses::Hosts(Vec::new()) };
        let (mut claims, mut rivals, start) = (Claims::default(), KnownHosts::default(), Instant::now());

        assert_eq!(claims.claim(&request, &usage, &competition(&rivals)), Ok(true));
        assert_eq!(claims.claim(&request, &usage, &competition(&rivals)), Ok(false));
        assert_eq!(claims.settle(&competition(&rivals), start + CLAIM_TIME), [], "it is not announced yet");
        claims.mark_announced(start);
        assert_eq!(claims.settle(&competition(&rivals), start + CLAIM_TIME / 2), []);
        assert_eq!(claims.host_subnets(94, &usage, 5), None);
        assert_eq!(claims.settle(&competition(&rivals), start + CLAIM_TIME), [Settled::Won]);
        assert_eq!(claims.host_subnets(94, &usage, 5).unwrap().subnets, [preferred].into());

        let earlier = Claim { subnets: [(preferred, Some(999))].into(), ..claims.get(94).unwrap().clone() };
        rivals.insert(KnownHost {
            idle: Default::default(),
            id: 6,
            name: "rival".into(),
            address: ([198, 51, 100, 7], 4794).into(),
            version: String::new(),
            last_heartbeat: 1000,
            vteps: BTreeMap::new(),
            claims: [(94, earlier)].into(),
            is_removed: false,
            is_final: false,
        });
        let lost = Settled::Lost { network: "web".into(), subnet: preferred, replacement: Some(next) };
        assert_eq!(claims.settle(&competition(&rivals), start + CLAIM_TIME), [lost]);
    }
}
