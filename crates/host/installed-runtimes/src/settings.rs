//! Reads a runtime's settings from its TOML files and its command line.

use std::fmt::Display;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use cni_protocol::Error;
use serde::de::DeserializeOwned;
use toml::{Table, Value};

/// The settings in one TOML table.
#[derive(Default)]
pub(super) struct Section(pub(super) Table);

impl Section {
    /// Parses a whole TOML document. `source` names it in an error.
    pub(super) fn parse(text: &str, source: impl Display) -> Result<Self, Error> {
        let table = toml::from_str(text);
        table.map(Self).map_err(|error| Error::config(format!("{source} is not valid TOML: {}", error.message())))
    }

    pub(super) fn table(&self, path: &[&str]) -> Option<Self> {
        path.iter().try_fold(&self.0, |table, key| table.get(*key)?.as_table()).cloned().map(Self)
    }

    /// Returns a setting. An empty string counts as not set.
    pub(super) fn get<T: DeserializeOwned>(&self, key: &str) -> Result<Option<T>, Error> {
        let value = self.0.get(key).filter(|value| value.as_str() != Some("")).cloned();
        value.map(Value::try_into).transpose().map_err(|error| Error::config(format!("{key}: {}", error.message())))
    }

    /// Returns a list of directories, or `default` if it is not set or empty.
    pub(super) fn directories(&self, key: &str, default: &[&str]) -> Result<Vec<PathBuf>, Error> {
        directories_or_default(key, &self.get::<Vec<String>>(key)?.unwrap_or_default(), default)
    }
}

/// Returns the directories in the setting `key`, or `default` if there are none.
pub(super) fn directories_or_default(key: &str, list: &[String], default: &[&str]) -> Result<Vec<PathBuf>, Error> {
    if let Some(relative) = list.iter().find(|directory| Path::new(directory).is_relative()) {
        return Err(Error::config(format!("{key}: {relative} is not an absolute path")));
    }
    Ok(if list.is_empty() {
        default.iter().map(PathBuf::from).collect()
    } else {
        list.iter().map(PathBuf::from).collect()
    })
}

/// Reads a whole TOML file. A missing file has no settings.
pub(super) fn read_file(file: &Path) -> Result<Section, Error> {
    let text = match system::text::read(file) {
        Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
        text => text.map_err(|error| Error::io("read", file, error))?,
    };
    Section::parse(&text, file.display())
}

/// Returns the files that match a pattern, in alphabetical order.
pub(super) fn matching_files(pattern: &Path) -> Result<Vec<PathBuf>, Error> {
    let paths = glob::glob(&pattern.to_string_lossy()).map_err(|error| Error::io("read", pattern, error))?;
    let mut paths = paths.collect::<Result<Vec<_>, _>>().map_err(|error| Error::io("read", pattern, error))?;
    paths.retain(|path| !path.is_dir());
    paths.sort();
    Ok(paths)
}

/// Returns the words in `cmdline` or `environ` of the process with the directory `/proc/PID`.
pub(super) fn read_words(process: &str, file: &str) -> Result<Vec<String>, Error> {
    let file = Path::new(process).join(file);
    system::running::read_words(&file).map_err(|error| Error::io("read", &file, error))
}

/// Returns the value of a Go program's flag, which may have one dash or two, and `=` before its value.
pub(super) fn flag_value<'a>(words: &'a [String], names: &[&str]) -> Option<&'a str> {
    for (index, word) in words.iter().enumerate().filter(|(_, word)| word.starts_with('-')) {
        let flag = word.trim_start_matches('-');
        match flag.split_once('=') {
            Some((name, value)) if names.contains(&name) => return Some(value),
            None if names.contains(&flag) => return words.get(index + 1).map(String::as_str),
            _ => {}
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flag_is_found_in_each_spelling() {
        for line in ["x -c /a", "x --config /a", "x --config-dir /b -config=/a", "x --root c -c=/a"] {
            let words = Vec::from_iter(line.split(' ').map(str::to_owned));
            assert_eq!(flag_value(&words, &["c", "config"]), Some("/a"), "{line}");
            assert_eq!(flag_value(&words, &["d"]), None, "{line}");
        }
    }
}
