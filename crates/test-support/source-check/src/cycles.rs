//! Finds the cycles among the imports of a crate.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// For each file, the files that it imports, with the imported names.
pub(crate) type Imports<'a> = BTreeMap<&'a Path, BTreeMap<&'a Path, BTreeSet<&'a str>>>;

/// Returns one error message for each import cycle: a group of files that all import each other, directly or
/// indirectly. The message lists the imports within the group.
pub(crate) fn describe(imports: &Imports<'_>) -> Vec<String> {
    let reachable: BTreeMap<&Path, BTreeSet<&Path>> =
        imports.keys().map(|file| (*file, reachable_from(imports, file))).collect();

    // For each file A, collect the files that A imports and that import A, directly or indirectly. All files in one
    // cycle yield the same set, so `cycles` has each cycle once. A file outside any cycle yields the empty set.
    let mut cycles = BTreeSet::new();
    for (file, targets) in &reachable {
        let leading_back =
            targets.iter().filter(|target| reachable.get(*target).is_some_and(|back| back.contains(file)));
        cycles.insert(leading_back.copied().collect::<BTreeSet<&Path>>());
    }

    let mut messages = Vec::new();
    for cycle in cycles.iter().filter(|cycle| !cycle.is_empty()) {
        let mut message =
            format!("import cycle of {} files; move what they share into a module of its own:", cycle.len());
        for file in cycle {
            for (target, names) in imports[file].iter().filter(|(target, _)| cycle.contains(*target)) {
                let names = Vec::from_iter(names.iter().copied()).join(", ");
                message += &format!("\n  {} -> {}: {names}", file.display(), target.display());
            }
        }
        messages.push(message);
    }
    messages
}

/// Returns the files that `start` imports, directly or indirectly.
fn reachable_from<'a>(imports: &Imports<'a>, start: &'a Path) -> BTreeSet<&'a Path> {
    let mut reached = BTreeSet::new();
    let mut pending = vec![start];
    while let Some(file) = pending.pop() {
        let targets = imports.get(file).into_iter().flat_map(BTreeMap::keys);
        pending.extend(targets.filter(|target| reached.insert(**target)));
    }
    reached
}
