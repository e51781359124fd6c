//! Compares what the plugin describes with the files in `tests/golden`, see `driver_tests::golden`.

use std::cell::RefCell;
use std::path::Path;

use bridge::Bridge;
use fake_kernel::FakeKernel;

#[test]
fn descriptions_match_the_golden_files() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden");
    let mut host = FakeKernel::without_sandbox();
    driver_tests::golden::compare_driver::<Bridge>(&directory, 20, &RefCell::new(&mut host));
}
