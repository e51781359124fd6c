//! Copies the plugins of the pod network from the image to the node.

use std::path::Path;
use std::time::SystemTime;
use std::{fs, io};

use anyhow::Context;
use model::plugin_kind::POD_PLUGIN_NAMES;

/// The plugins that are installed under their standard names. containerd calls `loopback` for each pod. Users' own
/// files name the others.
const STANDARD_PLUGINS: [&str; 7] =
    ["bandwidth", "firewall", "host-local", "loopback", "portmap", "ptp", "vxlan-overlay"];

/// Installs the binaries of the directory `source` in `target`, and leaves the other files of `target` alone.
///
/// Each file is replaced by a rename, so the runtime can call plugins meanwhile. Each plugin is a separate copy, as
/// with `cnm install`. If the plugins were hard links to one file, another DaemonSet that overwrites one plugin with
/// `cp` would replace them all.
pub fn install(source: &Path, target: &Path) -> anyhow::Result<()> {
    let temporary = target.join(".cnm-copy");
    // A killed installer may have left the temporary file.
    system::file::remove(&temporary)?;

    // Give all copies the same modification time. Before a plugin calls `host-local`, it compares that file's size and
    // modification time with its own executable. If they match, it runs `host-local` in-process instead of starting a
    // child process.
    let modified = SystemTime::now();
    let plugins = Vec::from_iter(STANDARD_PLUGINS.into_iter().chain(POD_PLUGIN_NAMES.map(|(_, own)| own)));
    // With `cnm`, an operator removes the network after deleting the DaemonSet.
    for (binary, names) in [("cnm-plugins", plugins), ("cnm", vec!["cnm"])] {
        for name in names {
            copy_atomically(&source.join(binary), &temporary, &target.join(name), modified)
                .with_context(|| format!("cannot install {name} in {}", target.display()))?;
        }
    }
    Ok(())
}

fn copy_atomically(source: &Path, temporary: &Path, target: &Path, modified: SystemTime) -> io::Result<()> {
    fs::copy(source, temporary)?;
    let copy = fs::File::open(temporary)?;
    copy.set_modified(modified)?;
    copy.sync_all()?;
    fs::rename(temporary, target)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_needed_plugins_are_replaced() {
        let (image, node) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        for name in ["cnm", "cnm-plugins"] {
            fs::write(image.path().join(name), name).unwrap();
        }
        for name in ["bridge", "portmap", ".cnm-copy"] {
            fs::write(node.path().join(name), "old").unwrap();
        }

        install(image.path(), node.path()).unwrap();

        let read = |name| fs::read_to_string(node.path().join(name)).unwrap();
        assert_eq!(["bridge", "portmap", "cnm"].map(read), ["old", "cnm-plugins", "cnm"]);
        assert_eq!(fs::read_dir(node.path()).unwrap().count(), 13);
        let identity = |name| system::file::copy_identity(&fs::metadata(node.path().join(name)).unwrap());
        assert_eq!(identity("ptp"), identity("host-local"));
        assert_eq!(identity("cnm-ptp"), identity("cnm-host-local"));
    }

    #[test]
    fn another_installer_that_overwrites_one_plugin_leaves_the_rest_intact() {
        let image = tempfile::tempdir().unwrap();
        let node = tempfile::tempdir().unwrap();
        for name in ["cnm", "cnm-plugins"] {
            fs::write(image.path().join(name), name).unwrap();
        }
        install(image.path(), node.path()).unwrap();

        fs::write(node.path().join("portmap"), "another project's portmap").unwrap();

        assert_eq!(fs::read_to_string(node.path().join("ptp")).unwrap(), "cnm-plugins");
    }
}
