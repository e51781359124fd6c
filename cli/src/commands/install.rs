//! `cnm install`: puts the programs where container runtimes and systemd search for them.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use cni::{Code, Error};
use serde_json::json;
use system::process::{Call, run};

use crate::output::Output;
use libcni::runtime::own_plugins;
use networks::store::podman::DRIVERS;

/// Where podman 5 searches for network drivers.
const DRIVER_DIRECTORY: &str = "/usr/local/libexec/netavark";
const UNIT_DIRECTORY: &str = "/usr/local/lib/systemd/system";

/// Installs the plugins in `directory`, the drivers for podman 5, and the units of overlay-agent and of Docker's driver.
///
/// # Errors
/// If the executable of the plugins is not beside `cnm`, or a file cannot be written.
pub(crate) fn install(folder: &Path, units: &[(&str, &str)]) -> Result<Output, Error> {
    let plugins = own_plugins().map_err(|error| failed(folder, &error))?;
    let listed = run(&Call { arguments: &["--plugins"], ..Call::new(&plugins) });
    let listed = listed.map_err(|error| {
        Error::new(Code::Io, format!("cannot execute {}: {error}", plugins.display())).with_details(
            "`make install` installs the plugins of a `make`; Debian's package has installed them already",
        )
    })?;
    let names = String::from_utf8_lossy(&listed.stdout).into_owned();
    let names: Vec<&str> = names.split_whitespace().collect();
    let (drivers, driver_names) = (Path::new(DRIVER_DIRECTORY), DRIVERS.map(|(name, _)| name));
    link(&plugins, folder, &names).map_err(|error| failed(folder, &error))?;
    // The plugin `dnsname` searches for it beside the plugins.
    let resolver = dns::PROGRAM;
    link(&plugins.with_file_name(resolver), folder, &[resolver]).map_err(|error| failed(folder, &error))?;
    link(&plugins.with_file_name("cnm"), drivers, &driver_names).map_err(|error| failed(drivers, &error))?;
    let unit_directory = Path::new(UNIT_DIRECTORY);
    let write = |(name, text): &(&str, &str)| fs::write(unit_directory.join(name), text);
    let written = fs::create_dir_all(unit_directory).and_then(|()| units.iter().try_for_each(write));
    written.map_err(|error| failed(unit_directory, &error))?;
    let units: Vec<String> = units.iter().map(|(name, _)| format!("{UNIT_DIRECTORY}/{name}")).collect();
    let lines = [
        format!("{}: {}", folder.display(), names.join(" ")),
        format!("{DRIVER_DIRECTORY}: {}", driver_names.join(" ")),
        units.join("\n"),
    ];
    Ok(Output::new(
        lines.join("\n") + "\n",
        json!({
            "plugins": {"folder": folder, "names": names},
            "drivers": {"folder": drivers, "names": driver_names},
            "unit": units[0],
            "units": units,
        }),
    ))
}

fn failed(path: &Path, error: &io::Error) -> Error {
    Error::new(Code::Io, format!("cannot install {}: {error}", path.display()))
}

/// Installs an executable under several names, as hard links.
///
/// Existing files are replaced by a rename. So a runtime that starts a plugin gets the old or the new file, and never the error "text
/// file busy".
fn link(program: &Path, folder: &Path, names: &[&str]) -> io::Result<()> {
    fs::create_dir_all(folder)?;
    let (new, fresh) = (folder.join(".cnm-new"), folder.join(".cnm-link"));
    for left_by_a_killed_process in [&new, &fresh] {
        // They may be links to the installed programs, which must not be written to. Ignore errors: usually there are none.
        let _ = fs::remove_file(left_by_a_killed_process);
    }
    fs::copy(program, &new)?;
    fs::set_permissions(&new, Permissions::from_mode(0o755))?;
    let link = |name: &&str| fs::hard_link(&new, &fresh).and_then(|()| fs::rename(&fresh, folder.join(name)));
    let linked = names.iter().try_for_each(link);
    fs::remove_file(&new).and(linked)
}
