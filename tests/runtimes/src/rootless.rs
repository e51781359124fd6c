//! podman 5 without root privileges.

use std::ops::Deref;

use cnm_tests::{Finished, Host, Root};

use crate::podman::mount_control_groups;
use crate::{Machine, image};

/// The user's home directory.
const HOME: &str = "/home/joe";
/// The user's `XDG_RUNTIME_DIR`.
const RUNTIME_DIRECTORY: &str = "/run/user/1000";

/// podman run by an unprivileged user, with the image `local/busybox` and cnm's drivers.
#[derive(Debug)]
pub struct RootlessPodman {
    machine: Machine,
}

impl RootlessPodman {
    /// Creates the user, and prepares podman and its image.
    ///
    /// # Panics
    /// If the root file system is missing, or the image cannot be imported.
    #[must_use]
    #[track_caller]
    pub fn new() -> Self {
        let host = Box::new(Host::with_root(&Root::with_podman()));
        mount_control_groups(&host);
        let machine = Machine::new(host, &["podman", "pasta", "newuidmap"]);
        machine.write_file("/etc/containers/policy.json", r#"{"default":[{"type":"insecureAcceptAnything"}]}"#);
        machine.write_file("/etc/containers/storage.conf", "[storage]\ndriver = \"vfs\"\n");
        machine.write_file(
            "/etc/containers/containers.conf",
            "[engine]\ncgroup_manager = \"cgroupfs\"\nevents_logger = \"none\"\nruntime = \"runc\"\n[containers]\npids_limit = 0\n",
        );
        // The user may not be allowed to read the directory with the built programs.
        let plugins = machine.plugins().directory();
        let archive = image::root_archive(&machine);
        for line in [
            "useradd --create-home --uid 1000 joe",
            // containerd creates `/etc/cni` with mode 700.
            "install -d -m 700 /etc/cni /etc/cni/net.d",
            &format!("install -d -o joe {RUNTIME_DIRECTORY}"),
            "mkdir -p /opt/cni /usr/local/libexec/netavark",
            &format!("cp -a {plugins} /opt/cni/bin"),
            "ln -s /opt/cni/bin/cnm /usr/local/libexec/netavark/cnm-bridge",
            "ln -s /opt/cni/bin/cnm /usr/local/libexec/netavark/cnm-macvlan",
            "ln -s /opt/cni/bin/cnm /usr/local/libexec/netavark/overlay",
            &format!("install -o joe {} {HOME}/root.tar", archive.display()),
            // pasta needs a device that only root may open on some machines.
            "mknod -m 666 /run/tun c 10 200",
            "mount --bind /run/tun /dev/net/tun",
            "mount --make-rshared /",
        ] {
            let _ = machine.run_with_env(&[], "sh", &["-c", line]).expect_success();
        }
        let podman = Self { machine };
        podman.command(&format!("import {HOME}/root.tar local/busybox"));
        podman
    }

    /// Runs a podman command as the user. It may fail.
    #[track_caller]
    pub fn try_command(&self, line: &str) -> Finished {
        self.try_run_as_user(&format!("podman {line}"))
    }

    /// Runs a command line as the user. It may fail.
    #[track_caller]
    pub fn try_run_as_user(&self, line: &str) -> Finished {
        let (home, runtime) = (format!("HOME={HOME}"), format!("XDG_RUNTIME_DIR={RUNTIME_DIRECTORY}"));
        let mut words = vec!["--reuid=joe", "--regid=joe", "--init-groups", "env", "--chdir", HOME, &home, &runtime];
        words.extend(line.split_whitespace());
        self.machine.run_with_env(&[("PODMAN_IGNORE_CGROUPSV1_WARNING", "1")], "setpriv", &words)
    }

    /// Runs a podman command as the user, and returns its output.
    ///
    /// # Panics
    /// If the command fails.
    #[track_caller]
    pub fn command(&self, line: &str) -> String {
        self.try_command(line).expect_success()
    }
}

impl Default for RootlessPodman {
    fn default() -> Self {
        Self::new()
    }
}

impl Deref for RootlessPodman {
    type Target = Machine;

    fn deref(&self) -> &Machine {
        &self.machine
    }
}
