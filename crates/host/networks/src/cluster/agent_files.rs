//! Writes the configuration file of `overlay-agent`, and reads the agent's state files.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use agent_protocol::token::Token;
use agent_protocol::{AGENT_PORT, CONFIG_FILE};
use cni_protocol::Error;
use model::{OVERLAY_AGENT_DIRECTORY, OVERLAY_AGENT_FALLBACK};
use serde::Deserialize;
use serde_json::{Value, json};
use system::file::{self, Access, Durability};
use toml::Spanned;

/// The `seeds` key of the agent's configuration, with its position in the file so that it can be edited in place.
#[derive(Deserialize)]
struct SeedsInFile {
    seeds: Option<Spanned<Value>>,
}

/// The overlay that one of the agent's state files is about.
#[derive(Deserialize)]
struct ClaimedNetwork {
    name: String,
    /// The driver options with which this host has created the overlay. `None` if the agent does not know them.
    options: Option<BTreeMap<String, String>>,
}

/// Writes the agent's configuration for `cnm cluster join`.
pub(super) fn write_configuration(token: &Token) -> Result<(), Error> {
    write_config_file(&format_configuration(token))
}

/// Writes the agent's configuration for `cnm cluster init`.
///
/// The file begins with a "Written by" comment, which keeps `cnm cluster join` from overwriting it. Without the
/// comment, the file would look like the remains of a failed `join`, which the next `join` replaces (see
/// [`seeds_if_unedited`]).
pub(super) fn write_first_configuration(token: &Token) -> Result<(), Error> {
    write_config_file(&format!("# Written by `cnm cluster init`.\n\n{}", format_configuration(token)))
}

/// Adds addresses to the list `seeds` in the agent's configuration file, unless they are already listed. The rest of
/// the file is unchanged.
pub(super) fn add_seeds(seeds: &[IpAddr]) -> Result<(), Error> {
    let text = system::text::read(CONFIG_FILE).map_err(|error| Error::io("read", CONFIG_FILE, error))?;
    let new = with_seeds(&text, seeds).ok_or_else(|| Error::config(format!("cannot parse {CONFIG_FILE}")))?;
    if new == text { Ok(()) } else { write_config_file(&new) }
}

/// Checks that the agent's configuration file is exactly what `cnm cluster join` writes for the port and the keys in
/// `token`. If so, returns the file's `seeds`, which may differ from the token's.
pub(super) fn seeds_if_unedited(token: &Token) -> Option<Vec<IpAddr>> {
    let text = fs::read_to_string(CONFIG_FILE).ok()?;
    let seeds = toml::from_str::<SeedsInFile>(&text).ok()?.seeds?;
    let token = Token { seeds: serde_json::from_value(seeds.into_inner()).ok()?, ..token.clone() };
    (format_configuration(&token) == text).then_some(token.seeds)
}

/// Whether the agent's state files list any other host, or might do so because they cannot be read.
pub(super) fn may_remember_hosts() -> bool {
    [OVERLAY_AGENT_FALLBACK, OVERLAY_AGENT_DIRECTORY].into_iter().any(|directory| {
        match fs::read(Path::new(directory).join("hosts.json")) {
            Ok(text) => text.trim_ascii() != b"[]",
            Err(error) => !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory),
        }
    })
}

pub(super) fn claimed_networks() -> impl Iterator<Item = String> {
    claims().map(|(_, claimed)| claimed.name)
}

/// Returns the driver options that the agent has saved for this host's overlays, by the overlay's name.
pub(super) fn claimed_options() -> BTreeMap<String, BTreeMap<String, String>> {
    claims().filter_map(|(_, claimed)| Some((claimed.name, claimed.options?))).collect()
}

/// Releases the host subnets that this host has reserved in the overlay `network`, by deleting the agent's state file
/// for that overlay. The agent notices the deletion and ends the reservation.
pub(super) fn delete_claim(network: &str) {
    // Ignore errors. If the state file cannot be deleted, the host subnets stay reserved until the reservation expires.
    for (path, _) in claims().filter(|(_, claimed)| claimed.name == network) {
        let _ = fs::remove_file(path);
    }
}

/// Returns this host's claims, each with the path of its state file.
fn claims() -> impl Iterator<Item = (PathBuf, ClaimedNetwork)> {
    read_state_files().filter_map(|(path, saved)| {
        // Only an overlay's state file has this JSON path. Skip the other files, such as `hosts.json`.
        let network = saved.pointer("/own/claim/network")?;
        Some((path, ClaimedNetwork::deserialize(network).ok()?))
    })
}

/// Returns the path and JSON of each readable state file of the agent. The agent writes to the fallback directory in
/// `/run` when it cannot write to its normal directory.
fn read_state_files() -> impl Iterator<Item = (PathBuf, Value)> {
    let entries = [OVERLAY_AGENT_FALLBACK, OVERLAY_AGENT_DIRECTORY].into_iter().flat_map(fs::read_dir).flatten();
    entries
        .flatten()
        .filter_map(|entry| Some((entry.path(), serde_json::from_slice(&fs::read(entry.path()).ok()?).ok()?)))
}

fn format_configuration(Token { port, seeds, keys }: &Token) -> String {
    // JSON's strings and lists are valid in TOML.
    let mut text =
        format!("# Addresses of some hosts. Each host learns all others from them.\nseeds = {}\n\n", json!(seeds));
    text.push_str(&match keys.as_slice() {
        [] => "insecure = true\n".to_owned(),
        [key] => format!("# Encrypts the messages between the hosts.\nkey = {}\n", json!(key)),
        _ => format!("# The first key encrypts the messages between the hosts.\nkey = {}\n", json!(keys)),
    });
    if *port != AGENT_PORT {
        text.push_str(&format!("\nport = {port}\n"));
    }
    text
}

/// Returns the configuration `text` with the missing `seeds` added, or `None` if the text cannot be parsed.
///
/// New seeds go to the end of the list, so that the first seed stays the same. The first seed determines the address
/// that the agent advertises by default: the source address of the route to that seed.
fn with_seeds(text: &str, seeds: &[IpAddr]) -> Option<String> {
    let Some(old_seeds) = toml::from_str::<SeedsInFile>(text).ok()?.seeds else {
        return Some(format!("seeds = {}\n{text}", json!(seeds)));
    };
    // `seeds` may be a single string instead of a list.
    let mut all_seeds = old_seeds.get_ref().as_array().cloned().unwrap_or_else(|| vec![old_seeds.get_ref().clone()]);
    let missing: Vec<Value> = seeds.iter().map(|seed| json!(seed)).filter(|seed| !all_seeds.contains(seed)).collect();

    let mut text = text.to_owned();
    if !missing.is_empty() {
        all_seeds.extend(missing);
        text.replace_range(old_seeds.span(), &json!(all_seeds).to_string());
    }
    Some(text)
}

fn write_config_file(text: &str) -> Result<(), Error> {
    // The file may be a symlink that another program manages, so replace the symlink's target.
    let path = fs::canonicalize(CONFIG_FILE).unwrap_or_else(|_| Path::new(CONFIG_FILE).to_owned());
    file::replace(&path, &path.with_extension("new"), text.as_bytes(), Access::Private, Durability::Synced)
        .map_err(|error| Error::io("write", CONFIG_FILE, error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_are_added_once_and_the_rest_of_the_file_stays() {
        let seeds = ["192.0.2.1".parse().unwrap()];
        for (before, after) in [
            ("# ä\nseeds = 'a' # ours\r\nport = 1", "# ä\nseeds = [\"a\",\"192.0.2.1\"] # ours\r\nport = 1"),
            ("seeds = [\n  'a',\n]\n", "seeds = [\"a\",\"192.0.2.1\"]\n"),
            ("seeds = [ '192.0.2.1' ]", "seeds = [ '192.0.2.1' ]"),
            ("port = 1", "seeds = [\"192.0.2.1\"]\nport = 1"),
        ] {
            assert_eq!(with_seeds(before, &seeds).as_deref(), Some(after));
        }
        assert_eq!(with_seeds("seeds = “a”", &seeds), None);
    }
}
