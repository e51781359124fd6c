//! The IPAM plugin `host-local`: assigns addresses from ranges, and stores the reservations in files on this host.
//!
//! The plugin uses the same files and the same lock as the reference plugin, so both can work on one directory at the
//! same time.
//!
//! The public functions let other parts of cnm, such as its Docker driver, use the reservations directly.

#![forbid(unsafe_code)]

mod address;
mod allocate;
mod boot;
mod conf;
mod error;
mod file_system;
mod holder_files;
mod holders;
mod index;
mod known_machines;
mod locked_store;
mod other_networks;
mod range;
mod reservation;
mod resolv_conf;
mod status;
mod store;
mod stored;
mod used_addresses;

use std::collections::{BTreeSet, HashSet};
use std::fs;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use cni_protocol::{AddResult, AttachmentId, Code, Dns, Error, Plugin, Request};
use itertools::Itertools;
use system::file::file_names;

use crate::address::Address;
use crate::allocate::{Preferences, allocate};
use crate::boot::wall_clock;
use crate::conf::{Conf, has_stable_addresses, paths};
use crate::file_system::{HostFiles, unless_missing};
use crate::holder_files::delete_persistent_holders;
use crate::holders::{Holders, describe_holder};
use crate::reservation::Reservation;
use crate::store::{DATA_DIR, Paths, Store};
use crate::used_addresses::RunningContainers;

/// The key of a GC request with the [`file_time`], as a string, at which the caller began to list the valid
/// attachments. GC keeps the later reservations.
///
/// `cnm prune` sets the key, because it cannot keep the reference plugins from connecting a container meanwhile.
pub const LISTED_AT: &str = "cnm.dev/listed-at";

/// Deletes all reservations of a network. The caller must have disconnected its containers. `data_dir` is the value of
/// the key `dataDir`.
pub fn delete_network(data_dir: Option<&str>, network: &str) -> Result<(), Error> {
    let Some(paths) = Paths::new(Path::new(data_dir.unwrap_or(DATA_DIR)), network) else { return Ok(()) };
    let ignore_missing =
        |path: &Path, outcome| unless_missing(outcome).map(drop).map_err(|error| Error::io("delete", path, error));
    delete_persistent_holders(&paths)?;
    ignore_missing(&paths.holders, fs::remove_file(&paths.holders))?;
    ignore_missing(&paths.index, fs::remove_file(&paths.index))?;
    ignore_missing(&paths.directory, fs::remove_dir_all(&paths.directory))
}

/// Deletes the files of all networks in `data_dir` that the reference plugin does not have, for `cnm uninstall`.
pub fn delete_own_files(data_dir: Option<&str>) -> Result<(), Error> {
    let data_dir = Path::new(data_dir.unwrap_or(DATA_DIR));
    let networks = file_names(data_dir).map_err(|error| Error::io("list", data_dir, error))?;
    for paths in networks.iter().filter_map(|network| Paths::new(data_dir, network)) {
        for path in [&paths.index, &paths.holders].into_iter().filter(|path| path.exists()) {
            fs::remove_file(path).map_err(|error| Error::io("delete", path, error))?;
        }
    }
    Ok(())
}

/// Returns the id of the container that has reserved `address` in a network, or `None` if the address is free or
/// reserved by an administrator.
pub fn find_container(network: &str, address: IpAddr) -> Result<Option<String>, Error> {
    let Some(store) = open_default(network) else { return Ok(None) };
    Ok(match Reservation::parse(&store.read(address.into())?.unwrap_or_default()) {
        Reservation::Container { id, .. } => Some(id.to_owned()),
        Reservation::Incomplete | Reservation::Other => None,
    })
}

/// Keeps exactly these `addresses` from new containers, because containers of another network have them. Returns those
/// that a container of this network has reserved already.
pub fn block_addresses(network: &str, addresses: &BTreeSet<IpAddr>) -> Result<Vec<IpAddr>, Error> {
    let Some(store) = open_default(network) else { return Ok(Vec::new()) };
    let store = if addresses.is_empty() { store.lock_existing()? } else { Some(store.lock()?) };
    let Some(mut store) = store else { return Ok(Vec::new()) };

    let owner = AttachmentId::new(network, "container-of-another-network", "eth0");
    let blocked = store.owned_by(&owner)?.with_ifname;
    for &address in blocked.iter().filter(|&&address| !addresses.contains(&address.into())) {
        store.release(address, &owner);
    }
    let mut taken = Vec::new();
    for &address in addresses.iter().filter(|&&address| !blocked.contains(&address.into())) {
        if !store.reserve(address.into(), &owner)? {
            taken.push(address);
        }
    }
    combine(&store.errors).map(|()| taken)
}

/// Returns the ids of the containers whose reservation in a network is younger than `time`.
pub fn recent_containers(network: &str, time: Duration) -> Result<Vec<String>, Error> {
    let Some(Paths { directory, .. }) = Paths::new(Path::new(DATA_DIR), network) else { return Ok(Vec::new()) };
    let mut containers = Vec::new();
    for name in file_names(&directory).map_err(|error| Error::io("list", &directory, error))? {
        let Ok(address) = name.parse::<IpAddr>() else { continue };
        let path = directory.join(name);
        let written = unless_missing(fs::metadata(&path).and_then(|file| file.modified()));
        let Some(written) = written.map_err(|error| Error::io("read", &path, error))? else { continue };
        if written.elapsed().is_ok_and(|age| age < time) {
            containers.extend(find_container(network, address)?);
        }
    }
    Ok(containers)
}

/// Returns a network's released addresses that are still free, each with its holder. The most recently released address
/// comes first.
pub fn earlier_holders(network: &str) -> Result<Vec<Holder>, Error> {
    let Some(store) = open_default(network) else { return Ok(Vec::new()) };
    // Not `lock_existing`: a reboot may have deleted the network's directory, but not its holders.
    let mut store = store.lock()?;
    let released = Holders::read(&mut store).released;
    Ok(released.into_iter().rev().filter(|holder| store.is_free(holder.address.into())).collect())
}

/// Whether a container with this `name` has reserved an address in a network. `data_dir` is the value of the key
/// `dataDir`.
pub fn has_address(data_dir: Option<&str>, network: &str, name: &str) -> Result<bool, Error> {
    let Some(paths) = Paths::new(Path::new(data_dir.unwrap_or(DATA_DIR)), network) else { return Ok(false) };
    let store = Store::on_host(paths);
    let Some(mut store) = store.lock_existing()? else { return Ok(false) };
    let identity = Identity::new("", name);
    Ok(Holders::read(&mut store).reserved.iter().any(|holder| holder.identity.matches(&identity)))
}

/// Makes `identity` the holder of these reserved addresses, so that it gets them back after a restart. cnm's Docker
/// driver needs this, because it learns a container's id only after ADD.
pub fn set_holder(network: &str, addresses: impl Iterator<Item = IpAddr>, identity: &Identity) -> Result<(), Error> {
    let Some(store) = open_default(network) else { return Ok(()) };
    let Some(mut store) = store.lock_existing()? else { return Ok(()) };
    let mut holders = Holders::read(&mut store);
    addresses.for_each(|address| holders.identify(address, identity));
    holders.write(&mut store);
    Ok(())
}

/// Makes these stopped containers get new IPv6 addresses at their next start, instead of their earlier ones.
pub fn forget_ipv6_holders(network: &str, containers: &[&Identity]) -> Result<(), Error> {
    let Some(store) = open_default(network) else { return Ok(()) };
    let mut store = store.lock()?;
    let mut holders = Holders::read(&mut store);
    for holder in &mut holders.released {
        if holder.address.is_ipv6() && containers.iter().any(|container| container.matches(&holder.identity)) {
            holder.identity = Identity::default();
        }
    }
    holders.rewrite(&mut store);
    Ok(())
}

/// Executes ADD, and gives the container its earlier addresses back if they are free. They are found by `identity`.
///
/// `request_kind` is saved with each address.
pub fn add_for(request: &Request, identity: &Identity, request_kind: RequestKind) -> Result<AddResult, Error> {
    add(request, Some((identity, request_kind)))
}

/// Executes ADD. With a `holder`, the addresses are stable, see [`add_for`].
fn add(request: &Request, holder: Option<(&Identity, RequestKind)>) -> Result<AddResult, Error> {
    let conf = Conf::parse(request)?;
    let mut store = Store {
        find_lan_user: conf.find_lan_user,
        find_known_machine: conf.find_known_machine,
        running_containers: Some(RunningContainers { network: request.network.clone(), links: conf.container_links }),
        ..open(request)?
    };
    let dns = match &conf.resolv_conf {
        Some(path) => resolv_conf::read(path)?,
        None => Dns::default(),
    };
    let attachment = request.attachment();
    if conf.shares_lan {
        store.lock_other_networks()?;
    }

    let mut store = store.lock()?;
    let mut holders = Holders::default();
    let mut preferences = Preferences::default();
    if let Some((identity, _)) = holder {
        holders = Holders::read(&mut store);
        preferences = Preferences::new(&holders, identity);
    }
    let ips = allocate(&mut store, &conf.sets, &conf.requested, conf.next_search, &preferences, &attachment)?;
    if let Some((identity, request_kind)) = holder {
        ips.iter().for_each(|ip| holders.reserve(ip.address.addr(), identity, request_kind));
        holders.write(&mut store);
    }
    Ok(AddResult { ips, routes: conf.routes, dns, ..AddResult::default() })
}

pub use boot::file_time;
pub use error::{BROKEN_STORE, DRIFT, DUPLICATE, OCCUPIED, OUT_OF_RANGE};
pub use holder_files::{delete_all_holders, delete_stale_holders, merge_holders};
pub use holders::{Holder, Identity, RequestKind};
pub use stored::take_over_holders;

/// The IPAM plugin `host-local`.
#[derive(Debug, Clone, Copy, Default)]
pub struct HostLocal;

impl Plugin for HostLocal {
    fn name(&self) -> &'static str {
        "host-local"
    }

    fn help(&self) -> &'static str {
        "host-local: gives addresses from ranges, and stores the reservations in files on this host. Its keys\n\
         are in \"ipam\". subnet, rangeStart, rangeEnd and gateway directly in \"ipam\" form a first range set.\n\
         To request an address: CNI_ARGS \"IP=10.1.2.3\", args.cni.ips, or runtimeConfig.ips. It must be in\n\
         the subnet, but may be outside of rangeStart to rangeEnd."
    }

    fn add(&self, request: &Request) -> Result<AddResult, Error> {
        if has_stable_addresses(request) {
            return add_for(request, &Identity::of_request(request), RequestKind::Named);
        }
        add(request, None)
    }

    fn del(&self, request: &Request) -> Result<(), Error> {
        let store = open(request)?;
        let Some(mut store) = store.lock_existing()? else { return Ok(()) };
        let attachment = request.attachment();
        let owned = store.owned_by(&attachment)?;
        // If no reservation names this interface, release the container's reservations that name no interface.
        let addresses = if owned.with_ifname.is_empty() { owned.without_ifname } else { owned.with_ifname };
        if has_stable_addresses(request) && !addresses.is_empty() {
            let identity = Identity::of_request(request);
            let mut holders = Holders::read(&mut store);
            addresses.iter().for_each(|address| holders.release(*address, &identity));
            holders.write(&mut store);
        }
        addresses.into_iter().for_each(|address| store.release(address, &attachment));
        combine(&store.errors)
    }

    fn check(&self, request: &Request) -> Result<(), Error> {
        let conf = Conf::parse(request)?;
        let missing = || {
            let id = &request.container_id;
            Error::new(DRIFT, format!("host-local: Failed to find address added by container {id}")).with_details(
                "the address's reservation file is missing, so another container could get the address; \
                 run `cnm repair`, or restart the container",
            )
        };
        let store = open(request)?;
        let mut store = store.lock_existing()?.ok_or_else(missing)?;
        let owned = store.owned_by(&request.attachment())?;
        let addresses = [owned.with_ifname, owned.without_ifname].concat();
        if addresses.is_empty() {
            combine(&store.errors)?;
            return Err(missing());
        }
        let ips = request.prev_result()?.unwrap_or_default().ips;
        let mut expected = ips.into_iter().map(|ip| Address::from(ip.address.addr()));
        // Check only the addresses in the configured subnets. Any other address comes from another IPAM plugin.
        let is_in_subnets = |address: &Address| range::find(&conf.sets, *address).is_some();
        match expected.find(|address| is_in_subnets(address) && !addresses.contains(address)) {
            Some(address) => Err(missing().with_details(format!(
                "the container's address {address} (from prevResult) is not reserved for it; run `cnm repair`, or \
                 restart the container"
            ))),
            None => Ok(()),
        }
    }

    /// Restores the missing reservations for the addresses in prevResult. Fails if somebody else has reserved one of
    /// them.
    fn repair(&self, request: &Request) -> Result<(), Error> {
        let conf = Conf::parse(request)?;
        let store = open(request)?;
        let attachment = request.attachment();
        let mut store = store.lock()?;
        let owned = store.owned_by(&attachment)?;
        let owned = [owned.with_ifname, owned.without_ifname].concat();

        for ip in request.prev_result()?.unwrap_or_default().ips {
            let address = Address::from(ip.address.addr());
            let is_missing = range::find(&conf.sets, address).is_some() && !owned.contains(&address);
            if is_missing && !store.reserve(address, &attachment)? {
                let holder = describe_holder(&store, address);
                let msg = format!("the address {address} cannot be reserved again: {holder} has it");
                return Err(Error::new(Code::TryAgain, msg).with_details(
                    "restart or reconnect the container that is being repaired, to give it a new address",
                ));
            }
        }
        Ok(())
    }

    fn gc(&self, request: &Request, valid: &[AttachmentId]) -> Result<(), Error> {
        let store = open(request)?;
        let Some(mut store) = store.lock_existing()? else { return Ok(()) };
        let valid: HashSet<(&str, &str)> =
            valid.iter().map(|attachment| (attachment.container.trim(), attachment.ifname.as_str())).collect();
        let valid_ids: HashSet<&str> = valid.iter().map(|(id, _)| *id).collect();
        let listed_at = request.conf().text(LISTED_AT)?.and_then(|time| time.parse().ok()).unwrap_or(i64::MAX);
        let since_listing = listed_at..=wall_clock();
        store.retain(&mut |reservation, modified| match reservation {
            _ if since_listing.contains(&modified) => true,
            Reservation::Incomplete => false,
            Reservation::Container { id, ifname: "" } => valid_ids.contains(id),
            Reservation::Container { id, ifname } => valid.contains(&(id, ifname)),
            Reservation::Other => true,
        })?;
        combine(&store.errors)
    }

    fn status(&self, request: &Request) -> Result<(), Error> {
        let conf = Conf::parse(request)?;
        let store =
            Store { find_lan_user: conf.find_lan_user, find_known_machine: conf.find_known_machine, ..open(request)? };
        // Report an exhausted range only if the caller asks for all problems, as `cnm status` does. For runtimes, a
        // failed STATUS would do harm: Nomad would skip DEL, and containerd would report the node as not ready.
        let sets = if request.asks_for_all_problems() { &conf.sets[..] } else { &[] };
        let ready = status::status(&store, sets)
            .and_then(|()| conf.resolv_conf.map_or(Ok(()), |path| resolv_conf::read(&path).map(drop)));
        ready.map_err(|error| Error::new(Code::NotAvailable, error.to_string()))
    }
}

fn open(request: &Request) -> Result<Store<HostFiles>, Error> {
    Ok(Store::on_host(paths(request)?))
}

/// Opens a network's store in the default `dataDir`. Returns `None` if the network's name is invalid.
fn open_default(network: &str) -> Option<Store<HostFiles>> {
    Paths::new(Path::new(DATA_DIR), network).map(Store::on_host)
}

/// Returns all errors as one, or success if there are none.
fn combine(errors: &[error::Error]) -> Result<(), Error> {
    errors.first().map_or(Ok(()), |first| Err(Error::new(first.code(), errors.iter().join("; "))))
}

#[cfg(test)]
mod testing;
