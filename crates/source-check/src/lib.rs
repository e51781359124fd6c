//! The checks of `make check` that rustfmt and clippy do not have: import cycles, and the width of comments.

#![forbid(unsafe_code)]

mod comments;
mod cycles;
mod modules;

use std::path::{Path, PathBuf};
use std::{fs, io};

use modules::Crate;

/// Checks all Rust files below `root`, and returns a message for each problem.
///
/// # Errors
/// If a file cannot be read or is not Rust.
pub fn check(root: &Path) -> io::Result<Vec<String>> {
    let mut files = Vec::new();
    find_rust_files(root, root, &mut files)?;
    files.sort();

    let mut problems = Vec::new();
    for file in &files {
        for line in comments::long_lines(&fs::read_to_string(root.join(file))?) {
            problems.push(format!("{}:{line}: wrap the comment at {} columns", file.display(), comments::MAX_COLUMNS));
        }
    }
    for file in files.iter().filter(|file| is_crate_root(file)) {
        problems.extend(cycles::describe(&Crate::read(root, file)?.imports()));
    }
    Ok(problems)
}

/// Adds the Rust files below `directory` to `files`, relative to `root`. Skips hidden directories and build results.
fn find_rust_files(root: &Path, directory: &Path, files: &mut Vec<PathBuf>) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let (path, name) = (entry.path(), entry.file_name());
        if name == "target" || name.as_encoded_bytes().starts_with(b".") {
            continue;
        }
        if entry.file_type()?.is_dir() {
            find_rust_files(root, &path, files)?;
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            files.extend(path.strip_prefix(root).map(Path::to_owned));
        }
    }
    Ok(())
}

/// Whether a file is the root of a library or a binary that is no test code.
fn is_crate_root(file: &Path) -> bool {
    let is_binary = file.ancestors().skip(1).take(2).any(|directory| directory.ends_with("src/bin"))
        && (file.ends_with("main.rs") || file.parent().is_some_and(|directory| directory.ends_with("bin")));
    (file.ends_with("src/lib.rs") || file.ends_with("src/main.rs") || is_binary)
        && !file.iter().any(|part| part == "tests")
}
