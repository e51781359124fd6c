//! Random sequences of ADD, DEL, GC and changes by other programs, compared with a simple model.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use cni_protocol::AttachmentId;
use proptest::prelude::*;

use super::{is_index_used, reservations, store};
use crate::address::Address;
use crate::allocate::{NextSearch, Preferences, allocate};
use crate::error::Error;
use crate::file_system::HostFiles;
use crate::range::{self, RangeConf, RangeSet};
use crate::reservation::{Reservation, file_content};

/// A change of the directory. Containers and addresses are numbers.
#[derive(Debug, Clone)]
enum Step {
    Add(u8),
    /// ADD requests an address.
    AddAt(u8, u16),
    Del(u8),
    /// GC with these containers as valid attachments.
    Gc(BTreeSet<u8>),
    /// Another program writes a reservation's file: with an interface name, with a container id alone, or empty.
    Write(u16, Option<(u8, bool)>),
    /// Another program deletes a reservation's file.
    Remove(u16),
    /// Another program writes an address or invalid text to `last_reserved_ip.0`.
    LastReserved(Option<u16>),
    /// The index is deleted, or one of its bytes is changed.
    Index(Option<u16>),
}

fn step() -> impl Strategy<Value = Step> {
    let container = 0..40_u8;
    let address = 0..400_u16;
    prop_oneof![
        12 => container.clone().prop_map(Step::Add),
        2 => (container.clone(), address.clone()).prop_map(|(container, address)| Step::AddAt(container, address)),
        6 => container.clone().prop_map(Step::Del),
        1 => prop::collection::btree_set(container.clone(), 10..40).prop_map(Step::Gc),
        2 => (address.clone(), prop::option::of((container, any::<bool>())))
            .prop_map(|(at, content)| Step::Write(at, content)),
        1 => address.clone().prop_map(Step::Remove),
        1 => prop::option::of(address).prop_map(Step::LastReserved),
        1 => prop::option::of(any::<u16>()).prop_map(Step::Index),
    ]
}

/// Returns two range sets. The first set spans several bitmaps of the index.
fn sets() -> Vec<RangeSet> {
    let conf = |subnet: &str, start: &str, end: &str| RangeConf {
        subnet: subnet.parse().expect("a subnet"),
        start: (!start.is_empty()).then(|| start.parse().expect("an address")),
        end: (!end.is_empty()).then(|| end.parse().expect("an address")),
        gateway: None,
    };
    let one = [conf("10.7.0.0/29", "", ""), conf("10.8.0.0/16", "10.8.0.120", "10.8.1.10")];
    let two = [conf("fd00:7::/112", "", "fd00:7::40")];
    vec![RangeSet::new(&one).expect("a set"), RangeSet::new(&two).expect("a set")]
}

/// Returns an address in or near the sets.
fn address(number: u16) -> Address {
    let text = match number {
        0..=9 => format!("10.7.0.{number}"),
        10..=309 => format!("10.8.{}.{}", (number + 100) / 256, (number + 100) % 256),
        310..=389 => format!("fd00:7::{:x}", number - 310),
        _ => format!("192.0.2.{}", number - 380),
    };
    Address::from(text.parse::<std::net::IpAddr>().expect("an address"))
}

fn attachment(container: u8) -> AttachmentId {
    AttachmentId::new("net", format!("c{container}"), "eth0")
}

/// What the directory should contain.
#[derive(Debug, Default)]
struct Model {
    files: BTreeMap<Address, String>,
    last: BTreeMap<usize, Address>,
}

impl Model {
    fn owned_by(&self, content: &str) -> Vec<Address> {
        self.files.iter().filter(|(_, file)| file.as_str() == content).map(|(address, _)| *address).collect()
    }

    fn is_free(&self, address: Address) -> bool {
        self.files.get(&address).is_none_or(|content| Reservation::parse(content) == Reservation::Incomplete)
    }

    /// Searches for a free address by trying each address after the last reserved address.
    fn next(&self, index: usize, set: &RangeSet) -> Option<Address> {
        let last = self.last.get(&index).copied();
        set.search_order(last)
            .iter()
            .flat_map(|part| (part.from.0..=part.to.0).map(|at| (Address(at), part.range.gateway)))
            .find(|(address, gateway)| address != gateway && self.is_free(*address))
            .map(|(address, _)| address)
    }

    fn add(&mut self, container: u8, requested: Option<Address>) -> Option<Vec<Address>> {
        let attachment = attachment(container);
        let owned = [self.owned_by(&file_content(&attachment)), self.owned_by(&attachment.container)].concat();
        let sets = sets();
        let mut given = Vec::new();
        for (index, set) in sets.iter().enumerate() {
            let range_of = |address| range::find(&sets, address).filter(|(at, _)| *at == index).map(|(_, range)| range);
            let address = match requested.and_then(|address| Some((address, range_of(address)?))) {
                Some((address, range)) => {
                    Some(address).filter(|address| self.is_free(*address) && range.purpose(*address).is_none())
                }
                None if owned.iter().any(|address| range_of(*address).is_some()) => None,
                None => self.next(index, set),
            };
            given.push((index, address?));
        }
        for (index, address) in &given {
            self.files.insert(*address, file_content(&attachment));
            self.last.insert(*index, *address);
        }
        Some(given.into_iter().map(|(_, address)| address).collect())
    }

    fn del(&mut self, container: u8) {
        let attachment = attachment(container);
        let with_ifname = self.owned_by(&file_content(&attachment));
        let gone = if with_ifname.is_empty() { self.owned_by(&attachment.container) } else { with_ifname };
        self.files.retain(|address, _| !gone.contains(address));
    }

    fn gc(&mut self, valid: &BTreeSet<u8>) {
        self.files.retain(|_, content| is_valid(Reservation::parse(content), valid));
    }
}

/// Whether a reservation belongs to a valid container.
fn is_valid(reservation: Reservation<'_>, valid: &BTreeSet<u8>) -> bool {
    match reservation {
        Reservation::Container { id, .. } => valid.iter().any(|container| attachment(*container).container == id),
        Reservation::Incomplete | Reservation::Other => false,
    }
}

/// Applies a step to the directory and the model, and compares the results.
fn run_step(data: &Path, model: &mut Model, step: &Step) -> Result<(), TestCaseError> {
    let store = store(data, HostFiles);
    let directory = &store.paths.directory;
    let add = |container: u8, requested: Option<Address>| -> Result<Option<Vec<Address>>, Error> {
        let given = allocate(
            &mut store.lock()?,
            &sets(),
            requested.as_slice(),
            NextSearch::AfterRequested,
            &Preferences::default(),
            &attachment(container),
        );
        Ok(given.ok().map(|given| given.iter().map(|ip| Address::from(ip.address.addr())).collect()))
    };
    match step {
        Step::Add(container) => prop_assert_eq!(add(*container, None).expect("a store"), model.add(*container, None)),
        Step::AddAt(container, at) => {
            let requested = address(*at);
            let fits = range::find(&sets(), requested).is_some();
            let expected = if fits { model.add(*container, Some(requested)) } else { None };
            prop_assert_eq!(add(*container, Some(requested)).expect("a store"), expected);
        }
        Step::Del(container) => {
            model.del(*container);
            if let Some(mut store) = store.lock_existing().expect("a store") {
                let owned = store.owned_by(&attachment(*container)).expect("readable");
                let addresses = if owned.with_ifname.is_empty() { owned.without_ifname } else { owned.with_ifname };
                addresses.into_iter().for_each(|address| store.release(address, &attachment(*container)));
            }
        }
        Step::Gc(valid) => {
            model.gc(valid);
            let mut store = store.lock().expect("a store");
            store.retain(&mut |reservation, _| is_valid(reservation, valid)).expect("readable");
            prop_assert!(store.errors.is_empty());
        }
        Step::Write(at, container) => {
            fs::create_dir_all(directory).expect("a directory");
            let content = match container {
                Some((container, true)) => file_content(&attachment(*container)),
                Some((container, false)) => attachment(*container).container,
                None => String::new(),
            };
            // Like the reference plugin, write only if the file is missing. The index cannot notice an overwritten
            // file.
            let path = directory.join(address(*at).to_string());
            if !path.exists() {
                fs::write(&path, &content).expect("written");
                model.files.insert(address(*at), content);
            }
        }
        Step::Remove(at) => {
            let _absent = fs::remove_file(directory.join(address(*at).to_string()));
            model.files.remove(&address(*at));
        }
        Step::LastReserved(at) => {
            let text = at.map_or(
                "invalid text that is longer than every IPv6 address, so that it must be cut off".into(),
                |at| address(at).to_string(),
            );
            let _no_directory = fs::write(directory.join("last_reserved_ip.0"), text);
        }
        Step::Index(at) => match (at, fs::read(&store.paths.index)) {
            (Some(at), Ok(mut bytes)) if !bytes.is_empty() => {
                let at = usize::from(*at) * 7 % bytes.len();
                bytes[at] ^= 0x10;
                fs::write(&store.paths.index, bytes).expect("written");
            }
            _ => {
                let _absent = fs::remove_file(&store.paths.index);
            }
        },
    }
    // A failed ADD may have changed the last reserved addresses.
    model.last.clear();
    for index in 0..2 {
        let text = fs::read_to_string(store.paths.last_reserved(index)).unwrap_or_default();
        if let Ok(ip) = text.parse::<std::net::IpAddr>() {
            model.last.insert(index, Address::from(ip));
        }
    }
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 60, ..ProptestConfig::default() })]
    #[test]
    #[ignore = "thousands of cases: make test-more"]
    fn the_reservations_match_the_model(steps in prop::collection::vec(step(), 1..160)) {
        let data = tempfile::tempdir().expect("a directory");
        let mut model = Model::default();
        for step in &steps {
            run_step(data.path(), &mut model, step)?;
            // If ADD fails, it may have replaced an empty file and deleted it again.
            let mut found = reservations(data.path());
            found.retain(|_, content| !content.is_empty());
            model.files.retain(|_, content| !content.is_empty());
            let expected: BTreeMap<String, String> =
                model.files.iter().map(|(address, content)| (address.to_string(), content.clone())).collect();
            prop_assert_eq!(found, expected);
            if !matches!(step, Step::Index(_)) {
                is_index_used(data.path());
            }
        }
    }
}
