//! Finds the plugin that a file stands for. All plugins are one executable, so only the file's name can select one.

use std::fs;
use std::path::Path;

use model::plugin_kind::CNM_TUNING;

/// The second names of plugins, each with the plugin's name.
pub(crate) const ALIASES: [(&str, &str); 2] = [("host-local-ipam", "host-local"), (CNM_TUNING, "tuning")];
/// The number of symbolic links after which the kernel gives up, too.
const MAX_LINKS: usize = 40;

/// Returns the plugin among `names` that the executable runs if it is started as `program`. The first match counts:
///
/// 1. The file has a plugin's name, or is a symbolic link that leads through such a name.
/// 2. One of these file names contains a plugin's name between punctuation, like `buildkit-cni-bridge` or
///    `bridge.orig`. The longest name wins, so that `host-local` is not taken for `host`.
#[must_use]
pub fn select_plugin<'a>(names: &[&'a str], program: &Path) -> Option<&'a str> {
    let mut path = program.to_owned();
    let mut file_names = Vec::new();
    // Read a link only after its own name has failed, so that the usual names cost no system call.
    while file_names.len() < MAX_LINKS {
        let file_name = path.file_name()?.to_string_lossy().into_owned();
        let name = ALIASES.iter().find(|(alias, _)| *alias == file_name).map_or(&*file_name, |(_, name)| name);
        if let Some(name) = names.iter().find(|other| **other == name) {
            return Some(name);
        }
        file_names.push(file_name);
        let Ok(target) = fs::read_link(&path) else { break };
        path.pop();
        path.push(target);
    }

    file_names.iter().find_map(|file_name| {
        let words = format!("-{}-", file_name.replace(['.', '_'], "-"));
        names.iter().copied().filter(|name| words.contains(&format!("-{name}-"))).max_by_key(|name| name.len())
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    const NAMES: [&str; 5] = ["bridge", "host", "host-local", "vlan", "macvlan"];

    #[test]
    fn a_file_name_that_contains_a_plugins_name_selects_it() {
        for (file_name, plugin) in [
            ("host", Some("host")),
            ("host-local-ipam", Some("host-local")),
            ("buildkit-cni-host-local", Some("host-local")),
            ("buildkit-cni-macvlan", Some("macvlan")),
            ("bridge.orig", Some("bridge")),
            ("cni_bridge-1.9", Some("bridge")),
            ("abridged", None),
            ("cnm-plugins", None),
        ] {
            assert_eq!(select_plugin(&NAMES, &Path::new("/missing").join(file_name)), plugin, "{file_name}");
        }
    }

    #[test]
    fn a_symbolic_link_selects_the_plugin_that_it_leads_to() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        for (target, link) in [("cnm-plugins", "bridge"), ("bridge", "my-host-net"), ("loop", "loop")] {
            symlink(target, path(link)).unwrap();
        }
        assert_eq!(select_plugin(&NAMES, &path("my-host-net")), Some("bridge"));
        assert_eq!(select_plugin(&NAMES, &path("loop")), None);
    }
}
