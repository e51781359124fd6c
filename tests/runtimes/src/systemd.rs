//! systemd as the first process of a PID namespace.

use cnm_tests::{Finished, Running, Sandbox, eventually};

use crate::{Machine, image};

/// The process id of systemd in the PID namespace of the machine.
const PID_FILE: &str = "/run/test-systemd.pid";

/// Moves the shell to a new control group and starts [`BOOT`] there, in new namespaces. The arguments are the name of
/// the group and `BOOT`.
const ENTER: &str = r#"
mount -t cgroup2 cgroup2 /mnt
# An earlier boot of this machine has left its empty groups.
test ! -d "/mnt${1:?}" || find "/mnt$1" -depth -type d -delete
mkdir "/mnt$1"
echo 0 >"/mnt$1/cgroup.procs"
umount /mnt
exec unshare --cgroup --ipc --uts --mount --pid --fork --kill-child --propagation private sh -ec "$2"
"#;

/// A script that starts systemd, and keeps it from changing the real machine's devices, global sysctls, cgroups and
/// temporary files.
///
/// systemd deletes everything in `/tmp` when it starts, and hosts of tests share the directory for temporary files with
/// the machine. So both are hidden first. `sh -e` ends if that fails.
const BOOT: &str = r#"
read -r pid rest </proc/self/stat
echo $pid >/run/test-systemd.pid
mount -t tmpfs tmpfs "$SHARED"
mount -t tmpfs tmpfs /tmp
mount -t proc proc /proc
mkdir /run/net
mount --bind /proc/sys/net /run/net
mount --bind -o ro /proc/sys /proc/sys
mount --move /run/net /proc/sys/net
mount -t cgroup2 cgroup2 /sys/fs/cgroup
mount -o remount,bind,ro /sys
mkdir /run/dev
mount -t tmpfs tmpfs /run/dev
mkdir /run/dev/pts /run/dev/shm
for device in full null random tty urandom zero; do
    touch /run/dev/$device
    mount --bind /dev/$device /run/dev/$device
done
mount --rbind /run/dev /dev
export container=test
exec /lib/systemd/systemd --unit=sysinit.target
"#;

/// A [`Machine`] on which systemd runs.
#[derive(Debug)]
pub struct Systemd {
    /// Must be the first field: dropping the machine ends systemd.
    machine: Machine,
    process: Running,
}

impl Systemd {
    /// Starts systemd, and waits until services can be started.
    ///
    /// # Panics
    /// If systemd does not start.
    #[must_use]
    #[track_caller]
    pub fn start(machine: Machine) -> Self {
        let shared = std::env::temp_dir().display().to_string();
        let arguments = ["-ec", ENTER, "sh", &machine.control_group(), BOOT];
        let process = machine.start_with_env(&[("SHARED", &shared)], "sh", &arguments);
        let systemd = Self { machine, process };
        eventually("systemd starts", || {
            let state = systemd.try_run("systemctl is-active sysinit.target");
            if state.status.success() { Ok(()) } else { Err(state.text() + &state.error_text()) }
        });
        systemd
    }

    /// Returns the machine on which systemd runs.
    #[must_use]
    pub const fn machine(&self) -> &Machine {
        &self.machine
    }

    /// Stops all units, as before the power is switched off, and returns the machine with its files.
    ///
    /// # Panics
    /// If systemd does not end.
    #[must_use]
    #[track_caller]
    pub fn shut_down(self) -> Machine {
        // Ignore the result: the shutdown may kill `systemctl` before it exits.
        let _ = self.try_run("systemctl exit");
        let _ = self.process.finish();
        self.machine
    }

    /// Kills all processes at once, and returns the machine with its files.
    #[must_use]
    #[track_caller]
    pub fn lose_power(self) -> Machine {
        self.machine.shell(&format!("kill -KILL $(cat {PID_FILE})"));
        let _ = self.process.finish();
        self.machine
    }

    /// Writes the root file system of a container with busybox, and returns the path of its archive.
    #[must_use]
    #[track_caller]
    pub fn image(&self) -> &'static str {
        // systemd does not see the machine's temporary directory.
        let path = "/root/image.tar";
        self.machine.run(&format!("cp {} {path}", image::root_archive(&self.machine).display()));
        path
    }

    /// Returns the network namespace of a process. `pid` is its id in systemd's PID namespace.
    ///
    /// # Panics
    /// If there is no such process.
    #[must_use]
    #[track_caller]
    pub fn sandbox_of_process(&self, name: &str, pid: i64) -> Sandbox {
        let systemd = self.machine.read_file(PID_FILE).and_then(|text| text.trim().parse().ok());
        let directory = self.machine.process_directory(systemd.expect("systemd runs"));
        self.machine.open_sandbox(name, &format!("{directory}/root/proc/{pid}/ns/net"))
    }

    /// Runs a command line in the namespaces of systemd, which may fail. The line is split at white space.
    #[track_caller]
    pub fn try_run(&self, line: &str) -> Finished {
        let target = format!("--target={}", self.machine.read_file(PID_FILE).unwrap_or_default().trim());
        let mut words = vec![target.as_str(), "--cgroup", "--ipc", "--uts", "--mount", "--pid", "--"];
        words.extend(line.split_whitespace());
        self.machine.run_with_env(&[], "nsenter", &words)
    }

    /// Runs a command line in the namespaces of systemd, which must succeed, and returns its standard output.
    ///
    /// # Panics
    /// If the command fails.
    #[track_caller]
    pub fn run(&self, line: &str) -> String {
        self.try_run(line).expect_success()
    }
}
