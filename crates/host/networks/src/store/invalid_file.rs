//! Searches a network's file that cannot be parsed. Its network may have containers, and returns when the file is
//! corrected.

use std::fs;
use std::path::{Path, PathBuf};

/// A network's file that cannot be parsed.
#[derive(Debug)]
pub struct InvalidFile {
    pub(crate) path: PathBuf,
    /// The file's content without white space.
    text: String,
}

impl InvalidFile {
    /// Prepares the search in the `content` of the file at `path`.
    pub fn new(path: &Path, content: &[u8]) -> Self {
        Self { path: path.to_owned(), text: String::from_utf8_lossy(content).split_whitespace().collect() }
    }

    /// Returns the string values of a key, at any depth of the file's JSON.
    pub(crate) fn values(&self, key: &str) -> Vec<&str> {
        let start = format!("\"{key}\":\"");
        let values = self.text.split(start.as_str()).skip(1).filter_map(|rest| rest.split_once('"'));
        values.map(|(value, _)| value).collect()
    }

    /// Whether the file has this string, as the value of any key.
    pub fn mentions(&self, string: &str) -> bool {
        self.text.contains(&format!("{string:?}"))
    }
}

/// Returns the names that the network in an invalid file may have: the values of its `name` keys. If there is no such
/// key, or the file cannot be read, returns the file's stem with and without a prefix like `10-`.
pub(crate) fn guess_network_names(path: &Path) -> Vec<String> {
    let file = InvalidFile::new(path, &fs::read(path).unwrap_or_default());
    let stem = path.file_stem().unwrap_or_default().to_string_lossy();
    let mut names = file.values("name");
    if names.is_empty() {
        names.push(&stem);
        names.extend(stem.split_once('-').map(|(_, name)| name));
    }
    names.into_iter().map(str::to_owned).collect()
}
