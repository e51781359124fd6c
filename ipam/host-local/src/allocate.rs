//! ADD: chooses an address from each range set, and reserves it.
//!
//! Addresses are assigned round-robin, as in the reference plugin. [`Preferences`] can override that order, so that a
//! restarted container gets its earlier address back.
//!
//! If the containers are directly on the host's LAN, the host and its router may have addresses in a range, without any
//! reservation. The code calls these machines *LAN users*, and never assigns their addresses. The addresses of
//! [other known machines](crate::known_machines) are only left out of the automatic choice.

use std::collections::BTreeSet;
use std::net::IpAddr;

use cni_protocol::{AttachmentId, Ip};
use ipnet::IpNet;
use itertools::Itertools;

use crate::address::Address;
use crate::error::Error;
use crate::file_system::FileSystem;
use crate::holders::{Holder, Holders, Identity, describe_holder};
use crate::known_machines::KnownMachine;
use crate::locked_store::LockedStore;
use crate::range::{self, Range, RangeSet};

/// The maximum number of times that ADD searches a range set for a free address. Before each retry, it reads all
/// reservation files again.
const ATTEMPTS: usize = 4;

/// The search for a free address skips addresses that machines of the LAN use, and gives up after this many.
/// Without a limit, a route like `local 10.0.0.0/8 dev lo` would make it try millions of the host's addresses.
const MAX_SKIPPED: usize = 1000;

/// Whether a request for a static address affects which free address a later ADD assigns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NextSearch {
    /// The next search begins after the static address, as in the reference plugin. After a request for 10.1.0.50, it
    /// begins at 10.1.0.51.
    AfterRequested,
    /// The static address does not move the starting point of the next search.
    Unchanged,
}

/// The exceptions to the round-robin order.
///
/// ADD first tries the addresses that this container had before. It tries the addresses that other containers had
/// before only if no other address is free.
#[derive(Debug, Default)]
pub(crate) struct Preferences {
    /// The container's earlier addresses, in the order in which they are tried.
    earlier: Vec<Address>,
    /// The addresses that other containers have released, with the oldest release first.
    avoided: Vec<Address>,
}

impl Preferences {
    /// Splits the released addresses into two lists: the addresses that the container `identity` had earlier, and all
    /// others.
    ///
    /// An address counts as the container's own if its holder had the same id or the same name. A match by id is
    /// preferred to a match by name alone. Among equal matches, the most recently released address comes first.
    pub(crate) fn new(holders: &Holders, identity: &Identity) -> Self {
        let (mut earlier, avoided): (Vec<&Holder>, Vec<&Holder>) =
            holders.released.iter().partition(|holder| holder.identity.matches(identity));
        // `released` has the oldest release first. The stable sort keeps that order, but moves the addresses with the
        // same container id to the end. Reversing the list then puts the preferred address first.
        earlier.sort_by_key(|holder| holder.identity.has_same_id(identity));
        Self {
            earlier: earlier.iter().rev().map(|holder| holder.address.into()).collect(),
            avoided: avoided.iter().map(|holder| holder.address.into()).collect(),
        }
    }
}

/// How ADD chooses an address from a range set.
#[derive(PartialEq)]
enum Choice {
    /// The requested (static) address, which is in the subnet of this range.
    Requested(Range, Address),
    AnyFree,
}

/// An address that ADD reserves.
#[derive(PartialEq)]
struct Allocation {
    /// The index of the range set from which the address comes.
    set_index: usize,
    choice: Choice,
}

/// Reserves the addresses of `attachment`, and returns them.
///
/// Each `requested` static address is reserved in its range set. Every other range set supplies one free address. If a
/// reservation fails, the addresses that this call has already reserved are released.
pub(crate) fn allocate<F: FileSystem>(
    store: &mut LockedStore<'_, F>,
    sets: &[RangeSet],
    requested: &[Address],
    next_search: NextSearch,
    preferences: &Preferences,
    attachment: &AttachmentId,
) -> Result<Vec<Ip>, cni_protocol::Error> {
    let allocations = plan_allocations(sets, requested)?;
    let mut allocator = Allocator { store, attachment };
    if allocations.iter().any(|allocation| allocation.choice == Choice::AnyFree) {
        allocator.refuse_second_address(sets, &allocations)?;
    }

    let mut reserved: Vec<Ip> = Vec::with_capacity(allocations.len());
    for Allocation { set_index, choice } in allocations {
        let set = &sets[set_index];
        let result = match choice {
            Choice::Requested(range, address) => {
                allocator.reserve_requested(set, range, address).inspect(|_| {
                    // Make the next search for a free address begin after this address. That is possible only if the
                    // address is within the range; a static address may also be elsewhere in the subnet.
                    if next_search == NextSearch::AfterRequested && range.contains(address) {
                        allocator.store.set_last_reserved(&allocator.store.last_reserved(set_index), address);
                    }
                })
            }
            Choice::AnyFree => allocator.reserve_free(set_index, set, preferences),
        };
        match result {
            Ok(ip) => reserved.push(ip),
            Err(source) => {
                let error = cni_protocol::Error::from(Error::InSet { set_index, source: Box::new(source) });
                reserved.iter().for_each(|ip| store.release(ip.address.addr().into(), attachment));
                let details = store.errors.iter().join("; ");
                return Err(if store.errors.is_empty() { error } else { error.with_details(details) });
            }
        }
    }
    Ok(reserved)
}

/// Lists what ADD must reserve, ordered by range set. Each `requested` static address gets an entry. A range set
/// without a static address gets the entry [`Choice::AnyFree`]. Fails if a static address is in no range set.
fn plan_allocations(sets: &[RangeSet], requested: &[Address]) -> Result<Vec<Allocation>, Error> {
    let mut allocations: Vec<Allocation> = Vec::with_capacity(sets.len());
    for &address in requested {
        let Some((set_index, range)) = range::find(sets, address) else {
            let subnets = sets.iter().map(RangeSet::subnets).join(", ");
            return Err(Error::OutsideSubnets { address, subnets });
        };
        allocations.push(Allocation { set_index, choice: Choice::Requested(*range, address) });
    }

    for set_index in 0..sets.len() {
        if allocations.iter().all(|allocation| allocation.set_index != set_index) {
            allocations.push(Allocation { set_index, choice: Choice::AnyFree });
        }
    }
    allocations.sort_by_key(|allocation| allocation.set_index);
    Ok(allocations)
}

/// Reserves addresses for one attachment.
struct Allocator<'a, 'store, F: FileSystem> {
    store: &'a mut LockedStore<'store, F>,
    attachment: &'a AttachmentId,
}

impl<F: FileSystem> Allocator<'_, '_, F> {
    /// Fails if the container's interface already has an address in a range set, unless it requests a specific address
    /// from that set.
    fn refuse_second_address(&mut self, sets: &[RangeSet], allocations: &[Allocation]) -> Result<(), Error> {
        let owned = self.store.owned_by(self.attachment)?;
        let in_sets = owned.with_ifname.iter().chain(&owned.without_ifname).filter_map(|&address| {
            let (set_index, _) = range::find(sets, address)?;
            allocations.contains(&Allocation { set_index, choice: Choice::AnyFree }).then_some((set_index, address))
        });
        let Some((set_index, address)) = in_sets.min_by_key(|(set_index, _)| *set_index) else { return Ok(()) };
        let container = self.attachment.container.clone();
        Err(Error::InSet { set_index, source: Box::new(Error::Duplicate { address, container }) })
    }

    /// Reserves a requested address, which is in the subnet of `range`.
    fn reserve_requested(&mut self, set: &RangeSet, range: Range, address: Address) -> Result<Ip, Error> {
        if let Some(purpose) = range.purpose(address) {
            return Err(Error::Unassignable { address, purpose });
        }

        let taken = |holder, is_own| Error::Taken { address, set: set.to_string(), holder, is_own };
        // The host and its router have no reservation files for their addresses, so check these separately.
        if let Some(lan_user) = self.store.find_lan_user(address)? {
            return Err(taken(lan_user.to_owned(), false));
        }
        if !self.store.reserve(address, self.attachment)? {
            let holder = describe_holder(self.store, address);
            return Err(taken(holder, self.store.is_reserved_for(address, &self.attachment.container)));
        }
        Ok(to_ip(&range, address))
    }

    /// Reserves a free address of a range set. Tries, in this order:
    ///
    /// 1. An address that this container had before.
    /// 2. The next free address in round-robin order, skipping the addresses that other containers had before.
    /// 3. Another container's earlier address, beginning with the address that has been free the longest.
    fn reserve_free(&mut self, set_index: usize, set: &RangeSet, preferences: &Preferences) -> Result<Ip, Error> {
        for &address in &preferences.earlier {
            if let Some(range) = self.reserve_released(set, address)? {
                return Ok(to_ip(&range, address));
            }
        }

        let avoided = preferences.avoided.iter().copied().collect();
        let exhausted = match self.reserve_next(set_index, set, &avoided) {
            Err(exhausted @ Error::Exhausted { .. }) => exhausted,
            reserved => return reserved,
        };

        for &address in &preferences.avoided {
            // A container has had the address, which explains a neighbour entry that may be a container's.
            if (self.store.store.find_known_machine)(address.into())? != Some(KnownMachine::Other)
                && let Some(range) = self.reserve_released(set, address)?
            {
                return Ok(to_ip(&range, address));
            }
        }

        let unreserved = next_free(set, None, |_| Ok(true), |from, to| self.store.index.next_free(from, to))?;
        match unreserved {
            Some((_, address)) if (self.store.store.find_known_machine)(address.into())?.is_some() => {
                Err(Error::OnlyKnownMachines { set: set.to_string(), address })
            }
            _ => Err(exhausted),
        }
    }

    /// Reserves an address that a container has released, and returns its range. Returns `None` if the address is not
    /// free, or does not belong to the range set.
    fn reserve_released(&mut self, set: &RangeSet, address: Address) -> Result<Option<Range>, Error> {
        let Some(range) = set.assignable_range(address) else { return Ok(None) };
        let is_reserved = self.store.is_free(address)
            && !self.store.store.other_networks.have_reserved(address)?
            && self.store.find_lan_user(address)?.is_none()
            && self.store.reserve(address, self.attachment)?;
        Ok(is_reserved.then_some(range))
    }

    /// Reserves the next free address after the range set's last reserved address. Skips the `avoided` addresses.
    ///
    /// For speed, the search uses `store.index`.
    fn reserve_next(&mut self, set_index: usize, set: &RangeSet, avoided: &BTreeSet<Address>) -> Result<Ip, Error> {
        let last = self.store.last_reserved(set_index);
        for _ in 0..ATTEMPTS {
            let LockedStore { store, index, .. } = &mut *self.store;
            let first_unreserved = |from, to| {
                let mut address = index.next_free(from, to)?;
                while avoided.contains(&address) {
                    address = index.next_free(Address(address.0.checked_add(1)?), to)?;
                }
                Some(address)
            };
            let free = next_free(set, last.address(), |address| store.may_choose(address), first_unreserved)?;
            match free {
                Some((range, address)) if self.store.reserve(address, self.attachment)? => {
                    self.store.set_last_reserved(&last, address);
                    return Ok(to_ip(&range, address));
                }
                // The address is already reserved, although the index lists it as free. Another program has written
                // the reservation file without taking the lock. Rebuild the index, and search again.
                Some(_) => self.store.rebuild_index()?,
                // The range set is full. Release the stale reservations from before the last reboot, and search again.
                None if self.store.release_old_reservations()? => {}
                None => break,
            }
        }
        Err(Error::Exhausted { set: set.to_string() })
    }
}

/// Returns a range set's next free address after `last`. Skips the gateways, and what `may_choose` refuses.
///
/// The callback `first_unreserved(from, to)` must return the first address in `from..=to` that has no reservation.
pub(crate) fn next_free(
    set: &RangeSet,
    last: Option<Address>,
    may_choose: impl Fn(Address) -> Result<bool, cni_protocol::Error>,
    mut first_unreserved: impl FnMut(Address, Address) -> Option<Address>,
) -> Result<Option<(Range, Address)>, Error> {
    let mut skipped = 0;
    for part in set.search_order(last) {
        let mut from = Some(part.from);
        while let Some(free) = from.and_then(|from| first_unreserved(from, part.to)) {
            if free != part.range.gateway {
                if may_choose(free)? {
                    return Ok(Some((part.range, free)));
                }
                skipped += 1;
                if skipped == MAX_SKIPPED {
                    return Ok(None);
                }
            }
            from = free.0.checked_add(1).map(Address);
        }
    }
    Ok(None)
}

/// Builds an entry for `ips` in the CNI result: the address with its subnet's prefix length, and the gateway.
fn to_ip(range: &Range, address: Address) -> Ip {
    let ip = IpAddr::from(address);
    // Cannot fail: address and subnet are of the same family.
    let address = IpNet::new(ip, range.subnet.prefix_len()).unwrap_or_else(|_| IpNet::from(ip));
    Ip { address, gateway: Some(range.gateway.into()), interface: None }
}
