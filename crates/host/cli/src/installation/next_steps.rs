//! The end of `cnm install`'s output: how to create a network, and whether each runtime uses cnm.

use std::path::{Path, PathBuf};

use agent_protocol::CONFIG_FILE;
use cni_protocol::{Error, OWN_VERSION};
use cni_runtime::runtime::Runtime;
use installed_runtimes::remedy::{
    describe_missing_cni, install_command, select_backend_command, unset_backend_command,
};
use installed_runtimes::{CniSettings, InstalledRuntime, NetworkBackend, RuntimeKind};
use serde::Serialize;
use system::message::quote;
use system::programs;

use super::binaries::read_version;
use super::hidden::is_found_first;
use super::transaction::parent;

/// Returns the commands that create a first network, for the container runtimes that this host has.
pub(crate) fn describe_first_network(runtimes: &[InstalledRuntime]) -> String {
    // A host that has a configuration of `overlay-agent` already belongs to a cluster.
    if Path::new(CONFIG_FILE).exists() {
        return "next: `cnm status` checks this host and its cluster\n".into();
    }

    let mut lines = Vec::new();
    if programs::find("docker", "docker").is_ok() {
        lines.push(
            "with docker: docker network create -d cnm-overlay --ipam-driver cnm-overlay --subnet 10.94.0.0/16 NAME",
        );
    }
    if let Some(podman) = runtimes.iter().find(|runtime| runtime.kind == RuntimeKind::Podman) {
        lines.push(match podman.backend {
            Ok(NetworkBackend::Cni(_) | NetworkBackend::NetavarkWithoutDrivers(_)) => {
                "with podman: cnm network create NAME"
            }
            _ => "with podman: podman network create -d cnm-bridge NAME (for several hosts, use -d overlay)",
        });
    }
    if programs::find("nerdctl", "nerdctl").is_ok() {
        lines.push("with nerdctl: cnm network create NAME, then nerdctl run --network NAME IMAGE");
    }
    if lines.is_empty() {
        lines.push("cnm network create NAME");
    }
    format!(
        "next: to connect several hosts, run `cnm cluster init` on one of them. To create a network:\n  {}\n",
        lines.join("\n  ")
    )
}

/// Whether a runtime uses the installed cnm.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct RuntimeUse {
    name: String,
    /// `None` if that is unknown.
    uses_cnm: Option<bool>,
    /// The shell command that makes the runtime use cnm.
    command: Option<String>,
    /// The sentence for people, without the runtime's name and the command.
    #[serde(skip)]
    text: String,
}

impl RuntimeUse {
    pub(crate) fn line(&self) -> String {
        let command = self.command.as_ref().map(|command| format!(", run: {command}")).unwrap_or_default();
        format!("{} {}{command}\n", self.name, self.text)
    }
}

/// What `cnm install` has just installed.
pub(crate) struct Installed<'a> {
    pub(crate) runtime: &'a Runtime,
    pub(crate) cnm: &'a Path,
    pub(crate) plugin_dir: &'a Path,
    pub(crate) driver_dir: &'a Path,
    pub(crate) plugin_names: &'a [&'a str],
}

impl Installed<'_> {
    pub(crate) fn examine(&self, runtime: &InstalledRuntime) -> RuntimeUse {
        let name = runtime.kind.to_string();
        let mut usage = RuntimeUse { name, uses_cnm: Some(false), command: None, text: String::new() };
        match &runtime.backend {
            Ok(NetworkBackend::Cni(settings)) => {
                match (self.find_used_directory(settings), settings.check_in_force()) {
                    (Ok(directory), Ok(())) => {
                        usage.uses_cnm = Some(true);
                        usage.text = format!("uses cnm's plugins in {}", directory.display());
                    }
                    (Ok(directory), Err(Error { msg, details, .. })) => {
                        usage.uses_cnm = None;
                        usage.text = format!("may not search {} yet, because {msg}; {details}", directory.display());
                    }
                    (Err(reason), _) => {
                        usage.text = format!("does not use this cnm: it {reason}. To change that");
                        usage.command = Some(install_command(self.cnm, &settings.plugin_dirs[0]));
                    }
                }
            }
            Ok(NetworkBackend::Netavark(directories))
                if is_found_first(&self.driver_dir.join("cnm-bridge"), directories) =>
            {
                usage.uses_cnm = Some(true);
                usage.text = "uses cnm for networks with the driver cnm-bridge, cnm-macvlan or overlay".into();
            }
            Ok(NetworkBackend::Netavark(directories)) => {
                let directory = quote(&directories[0].to_string_lossy());
                usage.text =
                    "does not use this cnm: netavark_plugin_dirs does not lead to its drivers. To change that".into();
                usage.command =
                    Some(format!("{} --driver-dir {directory}", install_command(self.cnm, self.plugin_dir)));
            }
            Ok(NetworkBackend::NetavarkWithoutDrivers(settings)) => {
                // Switch first: `cnm install` ends by saying whether podman uses cnm.
                let mut commands = vec![select_backend_command("cni")];
                if self.find_used_directory(settings).is_err() {
                    commands.push(install_command(self.cnm, &settings.plugin_dirs[0]));
                }
                usage.text = "does not use this cnm: its netavark is too old for drivers. A switch to CNI hides all \
                              users' present networks, so stop their containers first. To switch"
                    .into();
                usage.command = Some(commands.join(" && "));
            }
            Ok(NetworkBackend::MissingCni(file)) => {
                usage.text = format!("{}. To change that", describe_missing_cni(file));
                usage.command = Some(unset_backend_command(file));
            }
            Ok(NetworkBackend::Disabled) => usage.text = "calls no plugins, because its CRI service is disabled".into(),
            Err(error) => {
                usage.uses_cnm = None;
                let Error { msg, details, .. } = error;
                let remedy = if details.is_empty() { "pass that directory to `cnm install`" } else { details };
                usage.text = format!("may not use cnm: its plugin directory is unknown ({msg}); {remedy}");
            }
        }
        usage
    }

    /// Returns the directory from which a runtime executes this version's plugins, or else what the runtime does.
    fn find_used_directory(&self, settings: &CniSettings) -> Result<PathBuf, String> {
        let Some(directory) = settings.plugin_dirs.iter().find(|directory| directory.join("bridge").is_file()) else {
            return Err(format!("finds no plugins in {}", settings.plugin_dirs[0].display()));
        };
        let runtime = settings.apply_to(self.runtime);
        if let Some(foreign) = self.plugin_names.iter().find_map(|name| runtime.find_foreign_plugin(name)) {
            return Err(format!("runs other plugins in {}", parent(&foreign).display()));
        }
        if let Some(missing) = self.plugin_names.iter().find(|name| !runtime.has_plugin(name)) {
            return Err(format!("finds no plugin {missing} in {}", directory.display()));
        }
        match read_version(&directory.join("bridge")) {
            Ok(Some(version)) if version == OWN_VERSION => Ok(directory.clone()),
            Ok(_) => Err(format!("runs another version's plugins in {}", directory.display())),
            Err(error) => Err(format!("cannot run the plugins in {} ({error})", directory.display())),
        }
    }
}
