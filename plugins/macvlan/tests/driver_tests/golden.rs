//! Compares what the plugin describes with the files in `tests/golden`, see `driver_tests::golden`.

use std::cell::RefCell;
use std::path::Path;

use fake_kernel::FakeKernel;
use macvlan::Macvlan;
use model::{Address, Change, Kernel, LinkName, Mac, Netns, Route};

#[test]
fn descriptions_match_the_golden_files() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden");
    let mut host = host();
    driver_tests::golden::compare_driver::<Macvlan>(&directory, 40, &RefCell::new(&mut host));
}

/// A host with the interface up0 and a default route by it.
fn host() -> FakeKernel {
    let mut kernel = FakeKernel::without_sandbox();
    let link = kernel.add_hardware(Netns::Host, "up0", Mac([2, 0, 0, 0, 1, 1]));
    let (up0, net) = (LinkName::Index(link), "10.1.2.10/24".parse().unwrap());
    let (dst, gateway) = ("0.0.0.0/0".parse().unwrap(), Some("10.1.2.1".parse().unwrap()));
    let route = Route { link, ..Route::new(dst, gateway) };
    let address = Change::AddAddress(up0.clone(), Address::without_dad(net));
    let changes = [address, Change::Up(up0, true), Change::AddRoute(route)];
    kernel.apply(Netns::Host, &changes).into_iter().collect::<Result<(), _>>().unwrap();
    kernel
}
