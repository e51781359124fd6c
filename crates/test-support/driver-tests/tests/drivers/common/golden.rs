//! Runs the comparisons of [`driver_tests::golden`] with the files in `plugins/<plugin>/tests/golden`.

use std::cell::RefCell;
use std::path::{Path, PathBuf};

use driver_tests::golden;
use fake_kernel::FakeKernel;
use model::{Chained, Driver};

/// Compares a driver's descriptions with its golden files, on an empty host.
pub(crate) fn compare_driver<D: Driver>(plugin: &str, min_cases: usize) {
    compare_driver_on_host::<D>(plugin, min_cases, FakeKernel::without_sandbox());
}

/// Compares a driver's descriptions with its golden files, on a prepared host.
pub(crate) fn compare_driver_on_host<D: Driver>(plugin: &str, min_cases: usize, mut host: FakeKernel) {
    golden::compare_driver::<D>(&golden_directory(plugin), min_cases, &RefCell::new(&mut host));
}

/// Compares a chained plugin's descriptions with its golden files.
pub(crate) fn compare_chained_plugin<C: Chained>(plugin: &str, min_cases: usize) {
    golden::compare_chained_plugin::<C>(&golden_directory(plugin), min_cases);
}

/// Tests that DEL accepts the invalid configurations of the named golden cases, on an empty host.
pub(crate) fn del_accepts_invalid_configurations<C: Chained>(plugin: &str, cases: &[&str]) {
    let mut host = FakeKernel::without_sandbox();
    golden::del_accepts_invalid_configurations::<C>(&golden_directory(plugin), cases, &RefCell::new(&mut host));
}

/// Returns the directory with a plugin's golden files.
fn golden_directory(plugin: &str) -> PathBuf {
    let repository = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(3).unwrap();
    repository.join("plugins").join(plugin).join("tests/golden")
}
