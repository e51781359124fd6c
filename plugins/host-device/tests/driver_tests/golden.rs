//! Compares what the plugin describes with the files in `tests/golden`, see `driver_tests::golden`.

use std::cell::RefCell;
use std::path::Path;

use fake_kernel::FakeKernel;
use host_device::HostDevice;
use model::{Mac, Netns};

#[test]
fn descriptions_match_the_golden_files() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden");
    let mut host = FakeKernel::without_sandbox();
    host.add_hardware(Netns::Host, "up0", Mac([2, 0, 0, 0, 1, 1]));
    driver_tests::golden::compare_driver::<HostDevice>(&directory, 14, &RefCell::new(&mut host));
}
