//! A fake IPAM plugin, into whose calls failures can be injected as into the kernel's calls.

use std::cell::RefCell;
use std::collections::BTreeMap;

use cni_protocol::{AddResult, AttachmentId, Error, Ip, Route};
use fake_kernel::Faults;
use lifecycle::Ipam;
use model::KernelError;

use crate::case::Case;

/// The reserved addresses: the last octet of the address by container id.
pub(crate) type Reservations = RefCell<BTreeMap<String, u8>>;

/// The IPAM plugin for one request. It counts its calls together with the kernel's.
pub(crate) struct FakeIpam<'a> {
    pub(crate) case: &'static Case,
    pub(crate) reservations: &'a Reservations,
    pub(crate) container: &'a str,
    /// The last octet of the addresses in the result of ADD, if the container is attached.
    pub(crate) previous_number: Option<u8>,
    pub(crate) faults: Faults,
}

impl FakeIpam<'_> {
    /// Records a call and runs it, unless a failure is injected.
    fn call<T>(&self, command: &str, run: impl FnOnce() -> T) -> Result<T, Error> {
        let to_cni = |error: KernelError| Error::internal(error.to_string());
        self.faults.call(format!("IPAM {command}"), || Ok(run())).map_err(to_cni)
    }
}

/// Returns the result of an IPAM plugin, with addresses that end with `number`.
pub(crate) fn ipam_result(case: &Case, number: u8) -> AddResult {
    let ip = |address: String, gateway: &str| Ip {
        address: address.parse().unwrap(),
        gateway: Some(gateway.parse().unwrap()),
        interface: None,
    };
    let mut result = AddResult::default();
    if case.v4 {
        result.ips.push(ip(format!("10.1.0.{number}/24"), "10.1.0.1"));
        result.routes.push(Route::new("10.2.0.0/16".parse().unwrap(), None));
    }
    if case.v6 {
        result.ips.push(ip(format!("fd00:1::{number}/64"), "fd00:1::1"));
    }
    result
}

impl Ipam for FakeIpam<'_> {
    fn add(&self) -> Result<AddResult, Error> {
        self.call("ADD", || {
            let mut reservations = self.reservations.borrow_mut();
            let free = (2..=254).find(|number| !reservations.values().any(|taken| taken == number)).unwrap();
            ipam_result(self.case, *reservations.entry(self.container.to_owned()).or_insert(free))
        })
    }

    fn del(&self) -> Result<(), Error> {
        self.call("DEL", || {
            self.reservations.borrow_mut().remove(self.container);
        })
    }

    fn repair(&self) -> Option<Result<(), Error>> {
        let number = self.previous_number?;
        Some(self.call("REPAIR", || {
            self.reservations.borrow_mut().insert(self.container.to_owned(), number);
        }))
    }

    fn check(&self) -> Result<(), Error> {
        if self.call("CHECK", || self.reservations.borrow().contains_key(self.container))? {
            return Ok(());
        }
        Err(Error::internal(format!("no reservation for {}", self.container)))
    }

    fn gc(&self, valid: &[AttachmentId]) -> Result<(), Error> {
        let is_valid = |container: &String| valid.iter().any(|one| one.container == *container);
        self.call("GC", || self.reservations.borrow_mut().retain(|container, _| is_valid(container)))
    }

    fn status(&self) -> Result<(), Error> {
        Ok(())
    }
}
