//! Says how to make a runtime use cnm. cnm itself edits no runtime's settings.

use std::env;
use std::path::Path;

use engine_client::podman::internals::{read_chosen_backend, rootful_storage};
use system::file::is_same_file;
use system::message::quote;

use super::{CniSettings, RuntimeKind};

/// The plugin directories of the Debian and RPM packages.
const PACKAGED_PLUGINS: [&str; 2] = ["/usr/lib/cni", "/usr/libexec/cni"];
/// The file that the user writes with [`select_backend_command`].
const PODMAN_DROP_IN: &str = "/etc/containers/containers.conf.d/90-cnm.conf";

/// Returns the plugin directory of cnm's Debian or RPM package, if one is installed.
pub fn packaged_plugin_dir() -> Option<&'static Path> {
    PACKAGED_PLUGINS.into_iter().map(Path::new).find(|directory| directory.join("cnm-plugins").exists())
}

/// Whether this process is the `cnm` of the Debian or RPM package.
pub fn is_packaged() -> bool {
    is_same_file("/proc/self/exe".as_ref(), "/usr/bin/cnm".as_ref())
}

/// Returns the advice for a runtime that executes another project's plugins.
pub(super) fn advise(kind: RuntimeKind, settings: &CniSettings) -> String {
    if is_packaged()
        && let Some(directory) = packaged_plugin_dir()
    {
        return advise_plugin_dir(kind, settings, directory);
    }

    let cnm = env::current_exe().unwrap_or_else(|_| "cnm".into());
    format!("to make {kind} use cnm, run: {}", install_command(&cnm, &settings.plugin_dirs[0]))
}

/// Returns the change of a runtime's settings after which it finds the plugins in `directory`.
pub fn advise_plugin_dir(kind: RuntimeKind, settings: &CniSettings, directory: &Path) -> String {
    match &settings.containerd_syntax {
        Some(syntax) => syntax.advise_plugin_dir(directory),
        None if kind == RuntimeKind::Podman => {
            format!("put {} first in cni_plugin_dirs of containers.conf", directory.display())
        }
        None => format!("put {} first in plugin_dirs of crio.conf, and restart CRI-O", directory.display()),
    }
}

/// Returns the command with which the binary `cnm` installs the plugins in a directory.
pub fn install_command(cnm: &Path, plugin_dir: &Path) -> String {
    let search_path = env::var_os("PATH").unwrap_or_default();
    let in_path = env::split_paths(&search_path).map(|directory| directory.join("cnm")).find(|file| file.is_file());
    let program = if in_path.is_some_and(|file| is_same_file(&file, cnm)) { Path::new("cnm") } else { cnm };
    format!("{}{} install {}", sudo(), quote(&program.to_string_lossy()), quote(&plugin_dir.to_string_lossy()))
}

/// Returns the command that switches podman's backend to `cni` or `netavark`.
pub fn select_backend_command(backend: &str) -> String {
    let sudo = sudo();
    format!(r#"printf '[network]\nnetwork_backend="{backend}"\n' | {sudo}install -Dm644 /dev/stdin {PODMAN_DROP_IN}"#)
}

/// Returns the command that undoes the switch of podman 4 to CNI, or `None` if the user has not switched.
pub fn switch_back_command() -> Option<String> {
    let drop_in = Path::new(PODMAN_DROP_IN);
    if !system::text::read(drop_in).is_ok_and(|text| text.contains("\"cni\"")) {
        return None;
    }

    // Without a setting or a saved choice, podman 4 chooses CNI again if its storage has an image.
    let chosen = rootful_storage().and_then(|storage| read_chosen_backend(&storage));
    let select = match chosen {
        Ok(Some(backend)) if backend == "netavark" => unset_backend_command(drop_in),
        _ => select_backend_command("netavark"),
    };
    // The reference plugins never delete a bridge, and its route would hide the route of netavark's bridge. The command
    // lists the bridges itself, because they can still create one before it runs.
    let list_bridges = "ip -brief link show type bridge | grep -o '^cni-podman[0-9]* '";
    Some(format!("{select} && {list_bridges} | xargs -rn1 {}ip link delete", sudo()))
}

/// Says why podman does not run if `file` selects the CNI backend that it lacks. The text has no subject.
pub fn describe_missing_cni(file: &Path) -> String {
    format!("does not run: it has no CNI backend, but {} sets network_backend = \"cni\"", file.display())
}

/// Returns the command that deletes the setting `network_backend` from one of podman's files.
pub fn unset_backend_command(file: &Path) -> String {
    let is_only_setting = system::text::read(file).is_ok_and(|text| text == "[network]\nnetwork_backend=\"cni\"\n");
    let program =
        if is_only_setting && file == Path::new(PODMAN_DROP_IN) { "rm" } else { "sed -i /network_backend/Id" };
    format!("{}{program} {}", sudo(), quote(&file.to_string_lossy()))
}

/// Returns the prefix with which the user runs commands as root.
fn sudo() -> &'static str {
    if env::var_os("SUDO_USER").is_some() { "sudo " } else { "" }
}
