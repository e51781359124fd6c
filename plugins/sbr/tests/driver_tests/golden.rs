//! Compares what the plugin describes with the files in `tests/golden`, see `driver_tests::golden`.

use std::path::Path;

use sbr::SourceRouter;

#[test]
fn descriptions_match_the_golden_files() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden");
    driver_tests::golden::compare_chained_plugin::<SourceRouter>(&directory, 8);
}
