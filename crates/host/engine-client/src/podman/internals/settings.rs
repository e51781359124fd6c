//! Reads podman's settings from its files, such as the directory of its networks.
//!
//! podman does not pass them to a driver. A driver cannot ask for them either, because podman holds the lock of
//! its networks while the driver runs.

use std::env;
use std::path::{Path, PathBuf};

use cni_protocol::Error;
use toml::{Table, Value};

use super::caller::Caller;
use super::settings_files::{CONTAINERS_CONF, FileOrder, STORAGE_CONF, rootless_user};
use crate::files::if_present;
use crate::podman::command::Podman;

/// The settings in `containers.conf` or `storage.conf`, with their drop-in files.
#[derive(Default)]
pub struct Settings {
    /// A later assignment overrides the earlier ones.
    assignments: Vec<Assignment>,
    /// The error of the first file that is not valid TOML.
    syntax_error: Option<Error>,
}

/// A line `key = value`.
struct Assignment {
    file: PathBuf,
    table: String,
    key: String,
    value: Value,
}

impl Settings {
    /// Reads `containers.conf` as this version of podman does.
    pub fn of_version(version: (u32, u32)) -> Result<Self, Error> {
        Self::parse(&CONTAINERS_CONF.list_present(FileOrder::of_version(version), &[])?)
    }

    /// Returns what `get` finds in `containers.conf`. In a driver, that includes the files of podman's `--module`.
    ///
    /// Starting podman is slow, so it is asked for its version only if the versions would find different values.
    pub fn look_up<T: PartialEq>(get: impl Fn(&Self) -> T) -> Result<T, Error> {
        let modules = Caller::find().map(Caller::modules).unwrap_or_default();
        let list_files = |order| CONTAINERS_CONF.list_present(order, &modules);
        let files = list_files(FileOrder::Podman5)?;
        let value = get(&Self::parse(&files)?);

        for order in [FileOrder::Podman4, FileOrder::Podman5_7, FileOrder::Podman6] {
            let other_files = list_files(order)?;
            if other_files != files && get(&Self::parse(&other_files)?) != value {
                let Some(version) = Podman::default().version()? else { break };
                return Ok(get(&Self::parse(&list_files(FileOrder::of_version(version))?)?));
            }
        }
        Ok(value)
    }

    fn parse(files: &[PathBuf]) -> Result<Self, Error> {
        let mut settings = Self::default();
        for file in files {
            if let Some(text) = if_present(file, system::text::read(file))? {
                settings.add_file(file, &text);
            }
        }
        Ok(settings)
    }

    fn add_file(&mut self, file: &Path, text: &str) {
        match toml::from_str::<Table>(text) {
            Ok(document) => {
                for (table, content) in document {
                    if let Value::Table(content) = content {
                        self.add_table(file, &table, content);
                    }
                }
            }
            Err(error) => {
                let msg = format!("{} is not valid TOML: {}", file.display(), error.message());
                self.syntax_error.get_or_insert(Error::config(msg));
                self.add_valid_lines(file, text);
            }
        }
    }

    /// Adds the lines of an invalid file that are valid alone, so that a mistake does not hide podman's networks.
    fn add_valid_lines(&mut self, file: &Path, text: &str) {
        let mut table = "";
        for line in text.lines() {
            if let Some(header) = line.trim_start().strip_prefix('[') {
                table = header.split_once(']').map_or(header, |(name, _)| name).trim();
            } else if let Ok(content) = toml::from_str(line) {
                self.add_table(file, table, content);
            }
        }
    }

    fn add_table(&mut self, file: &Path, table: &str, content: Table) {
        for (key, value) in content {
            self.assignments.push(Assignment { file: file.into(), table: table.into(), key, value });
        }
    }

    /// Fails if one of the files is not valid TOML.
    pub fn check_syntax(&self) -> Result<(), Error> {
        self.syntax_error.clone().map_or(Ok(()), Err)
    }

    /// Returns the assignments to a key. podman's names are case-insensitive.
    fn assignments_to(&self, table: &str, key: &str) -> impl DoubleEndedIterator<Item = &Assignment> {
        self.assignments.iter().filter(|assignment| {
            assignment.table.eq_ignore_ascii_case(table) && assignment.key.eq_ignore_ascii_case(key)
        })
    }

    /// Returns a string. An empty one counts as not set.
    #[must_use]
    pub fn string(&self, table: &str, key: &str) -> Option<String> {
        let value = self.assignments_to(table, key).next_back()?.value.as_str()?;
        (!value.is_empty()).then(|| value.to_owned())
    }

    /// Returns the file whose value of a key counts.
    #[must_use]
    pub fn file_of(&self, table: &str, key: &str) -> Option<PathBuf> {
        Some(self.assignments_to(table, key).next_back()?.file.clone())
    }

    /// Returns a list of strings. Each file's list replaces the earlier one, or the `default`, unless it or an earlier
    /// list has the item `{append = true}`.
    #[must_use]
    pub fn list(&self, table: &str, key: &str, default: &[&str]) -> Vec<String> {
        let mut merged = Vec::from_iter(default.iter().map(ToString::to_string));
        let mut appends = false;
        for items in self.assignments_to(table, key).filter_map(|assignment| assignment.value.as_array()) {
            appends = items.iter().rev().find_map(|item| item.get("append")?.as_bool()).unwrap_or(appends);
            if !appends {
                merged.clear();
            }
            merged.extend(items.iter().filter_map(Value::as_str).map(str::to_owned));
        }
        merged
    }

    /// Returns the DNS servers that podman gives to every container.
    #[must_use]
    pub fn dns_servers(&self) -> Vec<String> {
        self.list("containers", "dns_servers", &[])
    }
}

/// Returns the paths that `storage.conf` has under one of `keys` for any version of podman, the most likely one first.
pub(super) fn storage_paths(keys: &[&str]) -> Result<Vec<PathBuf>, Error> {
    let mut paths = Vec::new();
    for order in [FileOrder::Podman6, FileOrder::Podman5] {
        let settings = Settings::parse(&STORAGE_CONF.list_present(order, &[])?)?;
        for Assignment { table, key, value, .. } in settings.assignments.iter().rev() {
            if table.eq_ignore_ascii_case("storage") && keys.iter().any(|wanted| key.eq_ignore_ascii_case(wanted)) {
                paths.extend(value.as_str().filter(|path| !path.is_empty()).map(expand_path));
            }
        }
    }
    Ok(paths)
}

/// Replaces `$UID` and environment variables in a path, as podman does.
pub(super) fn expand_path(path: &str) -> PathBuf {
    expand_variables(path, rootless_user().as_deref().unwrap_or("0")).into()
}

fn expand_variables(path: &str, user: &str) -> String {
    let mut parts = path.split('$');
    let mut expanded = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let is_in_name = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
        let in_braces = part.strip_prefix('{').and_then(|part| part.split_once('}'));
        let (name, rest) =
            in_braces.unwrap_or_else(|| part.split_at(part.find(|c| !is_in_name(c)).unwrap_or(part.len())));
        expanded += &if name == "UID" { user.to_owned() } else { env::var(name).unwrap_or_default() };
        expanded += rest;
    }
    expanded
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(texts: &[impl AsRef<str>]) -> Settings {
        let mut settings = Settings::default();
        for (number, text) in texts.iter().enumerate() {
            settings.add_file(number.to_string().as_ref(), text.as_ref());
        }
        settings
    }

    #[test]
    fn a_value_is_found_beside_comments_and_mistakes() {
        let text = "[storage\r\n# graphroot = \"/a\"\r\ngraphroot_x = \"/b\"\r\n  graphroot='/srv/c' # moved\r\n";
        let settings = parse(&[text]);
        assert_eq!(settings.string("storage", "graphroot").as_deref(), Some("/srv/c"));
        assert!(settings.check_syntax().unwrap_err().msg.contains("is not valid TOML"));
    }

    #[test]
    fn the_last_string_of_the_table_counts_in_any_letter_case() {
        let settings = parse(&["[network]\nk = 'a'", "Network.K = 'b'", "[engine]\nk = 'c'"]);
        assert_eq!(settings.string("network", "k").as_deref(), Some("b"));
        assert_eq!(settings.file_of("network", "k"), Some("1".into()));
        assert_eq!(parse(&["[network]\nk = 'a'", "[network]\nk = ''"]).string("network", "k"), None);
    }

    #[test]
    fn a_later_list_replaces_the_earlier_one_unless_it_appends() {
        let merge = |lists: &[&str]| {
            let texts =
                Vec::from_iter(lists.iter().map(|list| format!("[containers]\r\n{list}\r\n[engine]\r\nk = ['x']")));
            parse(&texts).list("containers", "k", &["default"]).join(" ")
        };
        assert_eq!(merge(&["k = [\r\n  'a', # first\r\n  'b',\r\n]", "# k = ['c']"]), "a b");
        assert_eq!(merge(&["k = ['a']", "K = ['b']"]), "b");
        assert_eq!(merge(&["k = ['a']", "k = []"]), "");
        assert_eq!(merge(&["k = ['a']", "k = ['b', {append=true}]", "k = ['c']"]), "a b c");
        assert_eq!(merge(&["k = ['a', {append=true}]"]), "default a");
        assert_eq!(merge(&["k = ['a', {append=true}]", "k = ['b', {append=false}]"]), "b");
    }

    #[test]
    fn variables_are_expanded() {
        let package = env::var("CARGO_PKG_NAME").expect("cargo sets it");
        let expanded = expand_variables("/srv/$UID/${CARGO_PKG_NAME}-x/$CARGO_PKG_NAME", "1000");
        assert_eq!(expanded, format!("/srv/1000/{package}-x/{package}"));
    }
}
