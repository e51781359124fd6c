//! systemd as the first process of a PID namespace.

use std::sync::{Mutex, PoisonError};

use cnm_tests::{Finished, Host, Running, Sandbox, eventually};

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

/// Deletes what does not survive a reboot. A [`Lan`](cnm_tests::Lan) stays.
const POWER_OFF: &str = r"
for type in bridge vxlan; do
    for link in $(ip -brief link show type $type | cut -d ' ' -f 1); do ip link delete $link; done
done
nft flush ruleset
for family in -4 -6; do
    for priority in $(ip $family rule | cut -d : -f 1 | grep -vx '0\|3276[67]'); do
        ip $family rule delete priority $priority
    done
done
for sysctl in /proc/sys/net/ipv[46]/conf/*/forwarding; do echo 0 >$sysctl; done
find /run -xdev -mindepth 1 -regextype egrep ! -regex '/run/netns(/(switch|router|station))?' -delete
";

/// A [`Machine`] on which systemd runs.
#[derive(Debug)]
pub struct Systemd {
    /// Must be the first field: dropping the machine ends systemd.
    machine: Machine,
    /// The mutex lets threads share the machine.
    process: Mutex<Running>,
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
        let systemd = Self { machine, process: Mutex::new(process) };
        eventually("systemd starts", || {
            let state = systemd.try_run("systemctl is-active sysinit.target");
            if state.status.success() { Ok(()) } else { Err(state.text() + &state.error_text()) }
        });
        systemd
    }

    /// Starts systemd on a host on which podman and Docker can run containers.
    #[must_use]
    #[track_caller]
    pub fn with_engines(host: Host, name: &str) -> Self {
        host.write_file("/etc/resolv.conf", "nameserver 127.0.0.1\n");
        // The engines cannot use overlayfs on overlayfs.
        host.write_file(
            "/etc/docker/daemon.json",
            r#"{"storage-driver": "vfs", "exec-opts": ["native.cgroupdriver=cgroupfs"]}"#,
        );
        host.write_file(
            "/etc/containers/storage.conf",
            "[storage]\ndriver='vfs'\ngraphroot='/var/lib/containers/s'\nrunroot='/run/containers/s'\n",
        );
        host.write_file(
            "/etc/containers/containers.conf",
            "[containers]\npids_limit=0\ndefault_ulimits=[]\n[engine]\ncgroup_manager='cgroupfs'\nruntime='runc'\n",
        );
        host.write_file("/etc/containers/policy.json", r#"{"default": [{"type": "insecureAcceptAnything"}]}"#);
        let systemd = Self::start(Machine::new(Box::new(host), &[]));
        systemd.run(&format!("hostname {name}"));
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
        let _ = self.process.into_inner().unwrap_or_else(PoisonError::into_inner).finish();
        self.machine
    }

    /// Kills all processes at once, and returns the machine with its files.
    #[must_use]
    #[track_caller]
    pub fn lose_power(self) -> Machine {
        self.machine.shell(&format!("kill -KILL $(cat {PID_FILE})"));
        let _ = self.process.into_inner().unwrap_or_else(PoisonError::into_inner).finish();
        self.machine
    }

    /// Switches the host off with `power_off`, and boots it to `sysinit.target`.
    #[must_use]
    #[track_caller]
    pub fn reboot(self, power_off: fn(Self) -> Machine) -> Self {
        let machine = power_off(self);
        machine.shell(POWER_OFF);
        Self::start(machine)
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
        self.enter(&Vec::from_iter(line.split_whitespace()))
    }

    /// Runs a shell script in the namespaces of systemd, which may fail. It ends at the first command that fails.
    #[track_caller]
    pub fn try_shell(&self, script: &str) -> Finished {
        self.enter(&["sh", "-ec", script])
    }

    #[track_caller]
    fn enter(&self, command: &[&str]) -> Finished {
        let target = format!("--target={}", self.machine.read_file(PID_FILE).unwrap_or_default().trim());
        let options = [target.as_str(), "--cgroup", "--ipc", "--uts", "--mount", "--pid", "--"];
        self.machine.run_with_env(&[], "nsenter", &[&options, command].concat())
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
