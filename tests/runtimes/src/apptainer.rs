//! Apptainer, which has no daemon: each instance calls the plugins itself.

use std::ops::Deref;

use cnm_tests::{Finished, Host, Sandbox, eventually};
use serde_json::Value;

use crate::{Machine, image};

/// The image with busybox. It is a directory, because a SIF file would need a loop device of the machine.
const IMAGE: &str = "/root/busybox";
/// Apptainer fails if root lacks a capability, and on a machine that is a container it often lacks `CAP_SYS_RESOURCE`.
const DROP_CAPABILITY: &str = "--drop-caps CAP_SYS_RESOURCE";

/// Apptainer on its own machine, with cnm's plugins and the networks of `/etc/cni/net.d`.
#[derive(Debug)]
pub struct Apptainer<'h> {
    machine: Machine<&'h Host>,
}

impl<'h> Apptainer<'h> {
    /// Installs cnm and configures Apptainer, on a host whose root file system is
    /// [`Root::debian_sid`](cnm_tests::Root::debian_sid).
    ///
    /// # Panics
    /// If a program is missing.
    #[must_use]
    #[track_caller]
    pub fn on(host: &'h Host) -> Self {
        let machine = Machine::new(host, &["apptainer"]);
        machine.install_cnm();
        // Apptainer needs cgroups and names them by PID. The PID namespaces of other tests have the same PIDs.
        machine.unmount_control_groups();
        let group = machine.control_group();
        machine.shell(&format!(
            "mount -t cgroup2 cgroup2 /mnt; mkdir /mnt{group}; mount --bind /mnt{group} /sys/fs/cgroup; umount /mnt"
        ));

        machine.shell(
            "apptainer config global --set 'cni plugin path' /opt/cni/bin
             apptainer config global --set 'cni configuration path' /etc/cni/net.d
             apptainer config global --set 'systemd cgroups' no",
        );
        let archive = image::root_archive(&machine);
        machine.shell(&format!(
            "mkdir /root/files; tar -C /root/files -xf {}; apptainer build --sandbox {IMAGE} /root/files",
            archive.display()
        ));
        Self { machine }
    }

    /// Runs an apptainer command, which may fail. The shell splits the line.
    #[track_caller]
    fn try_command(&self, line: &str) -> Finished {
        self.try_shell(&format!("echo 0 >/sys/fs/cgroup/cgroup.procs; exec unshare --cgroup apptainer {line}"))
    }

    /// Starts an instance with these options, which may fail.
    #[track_caller]
    pub fn try_start_instance(&self, name: &str, options: &str) -> Finished {
        self.try_command(&format!("instance start {DROP_CAPABILITY} {options} {IMAGE} {name}"))
    }

    /// Stops an instance, and waits until its parent process has called DEL and ended.
    ///
    /// # Panics
    /// If the instance is not running.
    #[track_caller]
    pub fn stop_instance(&self, name: &str) {
        let parent = self.shell(&format!("sed -n 's/^PPid:.//p' /proc/{}/status", self.pid(name)));
        let _ = self.try_command(&format!("instance stop {name}")).expect_success();
        eventually("the instance ends", || {
            let exists = self.try_shell(&format!("test -e /proc/{}/exe", parent.trim())).status.success();
            if exists { Err(format!("process {parent} runs")) } else { Ok(()) }
        });
    }

    /// Runs a command line in an instance, which may fail.
    #[track_caller]
    pub fn try_exec(&self, name: &str, line: &str) -> Finished {
        self.try_command(&format!("exec {DROP_CAPABILITY} instance://{name} {line}"))
    }

    /// Opens an instance's network namespace. The returned value keeps the namespace alive.
    ///
    /// # Panics
    /// If the instance is not running.
    #[must_use]
    #[track_caller]
    pub fn instance(&self, name: &str) -> Sandbox {
        self.sandbox_of_process(name, self.pid(name))
    }

    /// Returns the process id of an instance, which is also the plugins' container id.
    ///
    /// # Panics
    /// If the instance is not running.
    #[must_use]
    #[track_caller]
    pub fn pid(&self, name: &str) -> i64 {
        let text = self.try_command(&format!("instance list --json {name}")).expect_success();
        let list: Value = serde_json::from_str(&text).unwrap_or_else(|error| panic!("{error}: {text}"));
        list["instances"][0]["pid"].as_i64().unwrap_or_else(|| panic!("{name} does not run: {text}"))
    }
}

impl<'h> Deref for Apptainer<'h> {
    type Target = Machine<&'h Host>;

    fn deref(&self) -> &Self::Target {
        &self.machine
    }
}
