//! Reads the text files of the repository.

use std::path::{Path, PathBuf};
use std::{fs, io};

/// A text file of the repository.
pub(crate) struct SourceFile {
    /// Relative to the repository's root.
    pub(crate) path: PathBuf,
    pub(crate) text: String,
}

impl SourceFile {
    pub(crate) fn is_rust(&self) -> bool {
        self.path.extension().is_some_and(|extension| extension == "rs")
    }

    /// Whether the file is Rust, and belongs to neither a test nor a benchmark.
    pub(crate) fn is_product_code(&self) -> bool {
        let is_test = self.path.with_extension("").iter().any(|name| {
            let name = name.to_string_lossy();
            name == "benches" || name == "tests" || name.ends_with("_tests")
        });
        self.is_rust() && !is_test
    }

    /// Whether the file is the root of a library or a binary.
    pub(crate) fn is_crate_root(&self) -> bool {
        let is_in_bin = |path: &Path| path.parent().is_some_and(|directory| directory.ends_with("src/bin"));
        let is_main_in_bin = self.path.ends_with("main.rs") && self.path.parent().is_some_and(is_in_bin);
        let is_default_root = self.path.ends_with("src/lib.rs") || self.path.ends_with("src/main.rs");
        self.is_rust() && (is_default_root || is_main_in_bin || is_in_bin(&self.path))
    }
}

/// Reads all text files below `root`, sorted by path. Skips hidden files and build results.
pub(crate) fn read_all(root: &Path) -> io::Result<Vec<SourceFile>> {
    let mut files = Vec::new();
    let mut directories = vec![PathBuf::new()];
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(root.join(&directory))? {
            let entry = entry?;
            let name = entry.file_name();
            let path = directory.join(&name);
            if name == "target" || path == Path::new("bin") || name.as_encoded_bytes().starts_with(b".") {
                continue;
            }

            let file_type = entry.file_type()?;
            if file_type.is_dir() {
                directories.push(path);
            } else if file_type.is_file()
                && let Ok(text) = String::from_utf8(fs::read(entry.path())?)
            {
                files.push(SourceFile { path, text });
            }
        }
    }
    files.sort_by(|first, second| first.path.cmp(&second.path));
    Ok(files)
}
