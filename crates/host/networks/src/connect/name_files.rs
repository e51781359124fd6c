//! Writes `resolv.conf` and `nsswitch.conf` for named sandboxes. Containers get these files from their runtime instead.
//!
//! `ip netns exec NAME` mounts the files in `/etc/netns/NAME` over their counterparts in `/etc`. A file that does not
//! start with cnm's header line belongs to the user, and is never changed.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use cni_protocol::Version;
use cni_runtime::cache::SavedResult;
use cni_runtime::plugin_chain::parse_result;
use cni_runtime::runtime::Runtime;
use cni_runtime::sandbox::{Sandbox, short_name};
use system::file::{self, Access, Durability};
use system::user_namespace::is_in_user_namespace;

/// The directory with a subdirectory for each sandbox.
const DIRECTORY: &str = "/etc/netns";
/// The first line of each generated file.
const HEADER: &str = "# Written by `cnm connect`. Delete this line to keep your changes.\n";
const RESOLV_CONF: &str = "resolv.conf";
/// The file that tells glibc where to look up host names. A sandbox needs its own copy: with the host's file, glibc may
/// ask systemd-resolved, which does not know the containers' names.
const NSSWITCH_CONF: &str = "nsswitch.conf";
/// The address of `cnm-resolver` in each sandbox.
const RESOLVER: &str = "127.0.0.11";

/// Writes `resolv.conf` and `nsswitch.conf` for the network namespace at the path `netns`, or deletes these files if
/// none of its attachments has a DNS server. `saved_results` may include other namespaces' results, which are ignored.
///
/// A failure causes only a warning, because the namespace's network interfaces work without these files.
pub fn update<'a>(runtime: &Runtime, netns: &str, saved_results: impl IntoIterator<Item = &'a SavedResult>) {
    let name = short_name(netns);
    let sandbox = Sandbox::at(netns);
    // Skip namespaces without a name in `/run/netns`, and rootless runtimes, which cannot write to `/etc/netns`.
    if name.is_empty() || name.contains('/') || is_in_user_namespace() {
        return;
    }

    let directory = Path::new(DIRECTORY).join(name);
    let updated = match resolv_conf(saved_results.into_iter().filter(|saved| sandbox.is_at(&saved.netns))) {
        Some(text) => write(&directory, &text),
        None => delete(&directory),
    };
    if let Err(error) = updated {
        runtime.warn(format!("cannot update the DNS settings in {}: {error}", directory.display()));
    }
}

/// Updates or deletes all files that `cnm connect` has written in `/etc/netns`. Call this after removing networks or
/// attachments, so that no `resolv.conf` refers to them any more.
pub fn update_all(runtime: &Runtime) {
    let mut names = file::file_names(Path::new(DIRECTORY)).unwrap_or_default();
    names.retain(|name| !generated_files(&Path::new(DIRECTORY).join(name)).is_empty());
    if !names.is_empty()
        && let Ok(saved_results) = runtime.saved_results()
    {
        for path in names.iter().map(|name| linux::named_netns::path(name)) {
            match path.try_exists() {
                Ok(true) => update(runtime, &path.to_string_lossy(), &saved_results),
                // Pass no saved results for a deleted sandbox, so that `update` deletes its files.
                Ok(false) => update(runtime, &path.to_string_lossy(), []),
                Err(error) => runtime.warn(format!("cannot update the DNS settings of {}: {error}", path.display())),
            }
        }
    }
}

/// Returns the content of `resolv.conf`, or `None` if no attachment has a DNS server.
fn resolv_conf<'a>(saved_results: impl Iterator<Item = &'a SavedResult>) -> Option<String> {
    let mut servers = Vec::new();
    let mut search = Vec::new();
    let mut options = Vec::new();
    for result in saved_results.filter_map(|saved| parse_result(saved.result.as_ref()?, Version::V0_1_0).ok()) {
        let dns = result.dns;
        append_missing_words(&mut servers, dns.nameservers);
        append_missing_words(&mut search, dns.search.into_iter().chain([dns.domain]));
        append_missing_words(&mut options, dns.options);
    }
    // Put cnm's resolver first: it knows the names in all networks, and glibc does not ask the next server after
    // NXDOMAIN.
    servers.sort_by_key(|server| server != RESOLVER);

    let mut text: String = servers.iter().map(|server| format!("nameserver {server}\n")).collect();
    for (keyword, words) in [("search", search), ("options", options)].iter().filter(|(_, words)| !words.is_empty()) {
        text += &format!("{keyword} {}\n", words.join(" "));
    }
    (!servers.is_empty()).then_some(text)
}

/// Appends each of `words` to `list`, unless it is already there.
///
/// Skips a word that is empty, or contains anything but visible ASCII characters. Otherwise a DHCP server could send a
/// value with a newline, and so inject lines into `resolv.conf`.
fn append_missing_words(list: &mut Vec<String>, words: impl IntoIterator<Item = String>) {
    for word in words {
        if !word.is_empty() && word.chars().all(|character| character.is_ascii_graphic()) && !list.contains(&word) {
            list.push(word);
        }
    }
}

/// Returns the host's `nsswitch.conf`, changed so that host names come only from `/etc/hosts` and DNS.
fn nsswitch_conf(host_file: &str) -> String {
    let other_lines = host_file.lines().filter(|line| !line.trim_start().starts_with("hosts:"));
    other_lines.chain(["hosts: files dns"]).map(|line| format!("{line}\n")).collect()
}

/// Writes `resolv.conf` and `nsswitch.conf` into a sandbox's directory.
fn write(directory: &Path, resolv_conf: &str) -> io::Result<()> {
    let mut files = vec![(RESOLV_CONF, resolv_conf.to_owned())];
    if let Ok(text) = fs::read_to_string("/etc/nsswitch.conf") {
        files.push((NSSWITCH_CONF, nsswitch_conf(&text)));
    }

    let generated = generated_files(directory);
    for (name, text) in files {
        let path = directory.join(name);
        let text = format!("{HEADER}{text}");
        if generated.contains(&path) {
            // Overwrite the file in place: running processes have it bind-mounted, and would not see a replacement.
            fs::write(&path, text)?;
        } else if let Err(error) = path.symlink_metadata() {
            if error.kind() != ErrorKind::NotFound {
                return Err(error);
            }
            file::replace(&path, &directory.join(".cnm-new"), text.as_bytes(), Access::Public, Durability::Volatile)?;
            // Every user in the sandbox must be able to read the file, regardless of the umask.
            fs::set_permissions(&path, Permissions::from_mode(0o644))?;
        }
    }
    Ok(())
}

/// Deletes cnm's files in a sandbox's directory, and the directory too if that leaves it empty.
fn delete(directory: &Path) -> io::Result<()> {
    let generated = generated_files(directory);
    generated.iter().try_for_each(|path| file::remove(path))?;
    if generated.is_empty() {
        return Ok(());
    }
    match fs::remove_dir(directory) {
        Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty => Ok(()),
        removed => removed,
    }
}

fn generated_files(directory: &Path) -> Vec<PathBuf> {
    let paths = [RESOLV_CONF, NSSWITCH_CONF].into_iter().map(|name| directory.join(name));
    paths.filter(|path| fs::read_to_string(path).is_ok_and(|text| text.starts_with(HEADER))).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_resolver_comes_first_and_a_server_cannot_add_lines() {
        let saved_results = [
            json!({"nameservers": ["192.0.2.53"], "domain": "a\nnameserver 192.0.2.66", "options": ["ndots:2"]}),
            json!({"nameservers": ["127.0.0.11", "192.0.2.53"], "domain": "shop", "search": ["shop", "lan"]}),
        ]
        .map(|dns| SavedResult {
            result: json!({"cniVersion": "1.0.0", "dns": dns}).as_object().cloned(),
            ..SavedResult::default()
        });
        assert_eq!(
            resolv_conf(saved_results.iter()).unwrap(),
            "nameserver 127.0.0.11\nnameserver 192.0.2.53\nsearch shop lan\noptions ndots:2\n"
        );
    }

    #[test]
    fn only_the_sources_of_host_names_are_changed() {
        let host_file = "passwd: files sss\nhosts: files resolve [!UNAVAIL=return] dns\n";
        assert_eq!(nsswitch_conf(host_file), "passwd: files sss\nhosts: files dns\n");
    }
}
