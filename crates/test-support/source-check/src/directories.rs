//! Finds source directories that contain too many Rust modules. A long, flat list of modules is hard to navigate.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

const MAX_MODULES: usize = 20;

/// Returns a message for each directory that has too many modules on one level.
pub(crate) fn check<'a>(rust_files: impl Iterator<Item = &'a Path>) -> Vec<String> {
    let mut modules_by_directory: BTreeMap<PathBuf, BTreeSet<PathBuf>> = BTreeMap::new();
    for module in rust_files.filter_map(module_path) {
        if let Some(directory) = module.parent() {
            modules_by_directory.entry(directory.to_owned()).or_default().insert(module);
        }
    }

    let mut problems = Vec::new();
    for (directory, modules) in modules_by_directory {
        let count = modules.len();
        if count > MAX_MODULES {
            let directory = directory.display();
            problems.push(format!("{directory}: group the {count} modules, so that at most {MAX_MODULES} are here"));
        }
    }
    problems
}

/// Returns `a/b` for `a/b.rs` and for `a/b/mod.rs`, and `None` for the root of a crate.
fn module_path(file: &Path) -> Option<PathBuf> {
    match file.file_name()?.to_str()? {
        "lib.rs" | "main.rs" => None,
        "mod.rs" => file.parent().map(Path::to_owned),
        _ => Some(file.with_extension("")),
    }
}
