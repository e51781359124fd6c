//! ADD: chooses an address from each range set, in the order of the reference plugin, and reserves it.

use std::net::IpAddr;

use cni::Ip;
use ipnet::IpNet;

use crate::address::Address;
use crate::error::{Error, join};
use crate::file_system::FileSystem;
use crate::locked_store::LockedStore;
use crate::owner::Owner;
use crate::range::{self, Range, RangeSet};
use crate::store::FindHolder;

/// How often a free address is searched for. After each failure, all files have been read again.
const ATTEMPTS: usize = 4;

/// How many addresses of the host a search skips. With a route like `local 10.0.0.0/8 dev lo`, the host has millions.
const MAX_SKIPPED: usize = 1000;

/// Where the next search for a free address begins after ADD has reserved a requested (static) address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NextSearch {
    /// After the requested address, as in the reference plugin.
    AfterRequested,
    /// Where the search would have begun without the request.
    Unchanged,
}

/// An address that ADD reserves.
#[derive(PartialEq)]
struct Allocation {
    /// The number of its range set.
    index: usize,
    /// The requested address, with its range. Without one, any free address is reserved.
    requested: Option<(Range, Address)>,
}

/// Reserves the requested addresses, and one from each other range set. If that fails for one, the others are released.
pub(crate) fn allocate<F: FileSystem>(
    store: &mut LockedStore<'_, F>,
    sets: &[RangeSet],
    requested: &[Address],
    next_search: NextSearch,
    owner: &Owner,
) -> Result<Vec<Ip>, cni::Error> {
    let allocations = plan_allocations(sets, requested)?;
    if allocations.iter().any(|allocation| allocation.requested.is_none()) {
        refuse_second_address(store, sets, &allocations, owner)?;
    }

    let mut reserved: Vec<Ip> = Vec::with_capacity(allocations.len());
    for Allocation { index, requested } in allocations {
        let set = &sets[index];
        let result = match requested {
            Some((range, address)) => reserve_requested(store, set, range, address, owner).inspect(|_| {
                if next_search == NextSearch::AfterRequested && range.contains(address) {
                    store.set_last_reserved(&store.last_reserved(index), address);
                }
            }),
            None => reserve_next(store, index, set, owner),
        };
        match result {
            Ok((range, address)) => reserved.push(to_ip(&range, address)),
            Err(source) => {
                let error = cni::Error::from(Error::InSet { index, source: Box::new(source) });
                reserved.iter().for_each(|ip| store.release(ip.address.addr().into(), owner));
                return Err(if store.errors.is_empty() { error } else { error.with_details(join(&store.errors)) });
            }
        }
    }
    Ok(reserved)
}

/// Finds the range set of each requested address, and adds the sets from which none is requested. The result has the
/// order of the sets. It is an error if an address is in no set.
fn plan_allocations(sets: &[RangeSet], requested: &[Address]) -> Result<Vec<Allocation>, Error> {
    let mut allocations: Vec<Allocation> = Vec::with_capacity(sets.len());
    for &address in requested {
        let Some((index, range)) = range::find(sets, address) else {
            let subnets: Vec<String> = sets.iter().map(RangeSet::subnets).collect();
            let reason = format!("it is outside of the network's subnet {}", subnets.join(", "));
            return Err(Error::Refused { address: address.to_string(), reason });
        };
        allocations.push(Allocation { index, requested: Some((*range, address)) });
    }

    for index in 0..sets.len() {
        if allocations.iter().all(|allocation| allocation.index != index) {
            allocations.push(Allocation { index, requested: None });
        }
    }
    allocations.sort_by_key(|allocation| allocation.index);
    Ok(allocations)
}

/// Fails if the owner already has an address in a set, unless a particular one is requested from that set.
fn refuse_second_address<F: FileSystem>(
    store: &mut LockedStore<'_, F>,
    sets: &[RangeSet],
    allocations: &[Allocation],
    owner: &Owner,
) -> Result<(), Error> {
    let owned = store.owned_by(owner)?;
    let in_sets = owned.exact.iter().chain(&owned.legacy).filter_map(|&address| {
        let (index, _) = range::find(sets, address)?;
        allocations.contains(&Allocation { index, requested: None }).then_some((index, address))
    });
    match in_sets.min_by_key(|(index, _)| *index) {
        Some((index, address)) => {
            let address = address.to_string();
            let container = owner.container.clone();
            Err(Error::InSet { index, source: Box::new(Error::Duplicate { address, container }) })
        }
        None => Ok(()),
    }
}

/// Reserves a requested address of the subnet of `range`.
fn reserve_requested<F: FileSystem>(
    store: &mut LockedStore<'_, F>,
    set: &RangeSet,
    range: Range,
    address: Address,
    owner: &Owner,
) -> Result<(Range, Address), Error> {
    if let Some(purpose) = range.purpose(address) {
        return Err(Error::Special { address: address.to_string(), purpose });
    }

    let taken = |holder| Error::Taken { address: address.to_string(), set: set.to_string(), holder };
    if let Some(holder) = store.find_holder()(address.into())? {
        return Err(taken(holder.to_owned()));
    }
    if !store.reserve(address, owner)? {
        return Err(taken(store.holder(address)));
    }
    Ok((range, address))
}

/// Reserves the next free address after the one that was reserved last in the set.
fn reserve_next<F: FileSystem>(
    store: &mut LockedStore<'_, F>,
    index: usize,
    set: &RangeSet,
    owner: &Owner,
) -> Result<(Range, Address), Error> {
    let last = store.last_reserved(index);
    for _ in 0..ATTEMPTS {
        match next_free(set, last.address(), store.find_holder(), |from, to| store.index.next_free(from, to))? {
            Some((range, address)) if store.reserve(address, owner)? => {
                store.set_last_reserved(&last, address);
                return Ok((range, address));
            }
            // The index is wrong: another program has changed the directory without the lock.
            Some(_) => store.reread()?,
            None if store.release_old_reservations()? => {}
            None => break,
        }
    }
    Err(Error::Exhausted { set: set.to_string() })
}

/// The next free address of a set after `last`, except gateways and those that `find_holder` knows. `next_free` returns
/// the first address without a reservation between two, which are included.
pub(crate) fn next_free(
    set: &RangeSet,
    last: Option<Address>,
    find_holder: FindHolder,
    mut next_free: impl FnMut(Address, Address) -> Option<Address>,
) -> Result<Option<(Range, Address)>, Error> {
    let mut skipped = 0;
    for part in set.search_order(last) {
        let mut from = Some(part.from);
        while let Some(free) = from.and_then(|from| next_free(from, part.to)) {
            if free != part.range.gateway {
                if find_holder(free.into())?.is_none() {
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

/// The entry of the result: the address with the prefix length of its subnet, and the gateway.
fn to_ip(range: &Range, address: Address) -> Ip {
    let ip = IpAddr::from(address);
    // Cannot fail: address and subnet are of the same family.
    let address = IpNet::new(ip, range.subnet.prefix_len()).unwrap_or_else(|_| IpNet::from(ip));
    Ip { address, gateway: Some(range.gateway.into()), interface: None }
}
