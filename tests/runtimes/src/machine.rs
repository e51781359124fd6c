//! A host for container runtimes. All processes that are started on it end with it.

use std::fs;
use std::io::{PipeWriter, pipe};
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use cnm_tests::{Finished, Host, Running, Sandbox, Snapshot, eventually};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;

/// Files of the runtimes in `/run`, which snapshots omit.
const RUNTIME_FILES: &[&str] = &[
    "file /run/containerd/",
    "file /run/containers/",
    "file /run/crun/",
    "file /run/libpod/",
    "file /run/lock/",
    "file /run/runc/",
];

/// A script that simulates a power failure. It kills the processes of the PID namespace, and deletes the network
/// namespaces, links, firewall rules and `/run` files of runtimes and plugins. It spares `cat`, for which PID 1 waits.
const LOSE_POWER: &str = r#"
for process in /proc/[0-9]*; do
    case ${process#/proc/}:$(cat $process/comm) in 1:* | $$:* | *:cat) ;; *) pids="$pids ${process#/proc/}" ;; esac
done
kill -STOP $pids; kill -KILL $pids
for netns in /run/netns/cni-* /run/netns/netns-* /run/netns/*-*-*-*-*; do umount $netns; rm $netns; done
grep -o '[^ ]*/userdata/shm' /proc/mounts | xargs -r umount
links=$(ip -oneline link | grep -o 'veth[a-z0-9]*@' | tr -d @; ip -brief link show type bridge | cut -d ' ' -f 1)
for link in $links; do ip link delete $link; done
nft flush ruleset; rm -rf /run/cni /run/cnm*; echo 0 >/proc/sys/net/ipv4/ip_forward
"#;

/// A [`Host`] with a PID namespace, a temporary directory and a control group. The test also sees mounts in `/run` that
/// runtimes create, e.g. network namespaces.
///
/// `H` is `&Host` if the host belongs to a cluster.
#[derive(Debug)]
pub struct Machine<H: Deref<Target = Host> = Box<Host>> {
    /// The process `unshare`, which waits for `init`.
    unshare: Mutex<Option<Running>>,
    #[expect(dead_code, reason = "`init` ends when this pipe is closed")]
    alive: PipeWriter,
    /// The first process of the PID namespace, by its PID outside of the namespace.
    init: Pid,
    directory: TempDir,
    host: H,
}

impl Machine {
    /// Creates the machine, if these programs are installed.
    ///
    /// # Panics
    /// If the test does not run as root or a program is missing. The message says how to install it.
    #[must_use]
    #[track_caller]
    pub fn with_programs(programs: &[&str]) -> Self {
        Self::new(Box::new(Host::new()), programs)
    }
}

impl<H: Deref<Target = Host>> Machine<H> {
    /// Adds a PID namespace to a host, if these programs are installed on it.
    ///
    /// # Panics
    /// If a program is missing. The message says how to install it.
    #[must_use]
    #[track_caller]
    pub fn new(host: H, programs: &[&str]) -> Self {
        for program in programs {
            host.require_program(program);
        }
        let directory = tempfile::Builder::new().prefix("cnm-").tempdir().expect("a temporary directory");
        host.run("mount --make-shared /run");
        // `init` reaps orphaned processes. It ends when its input is closed, also if the test is killed, and the kernel
        // then ends all processes in the PID namespace. The name `tini` tells DEL that PID 1 reaps orphans, so that DEL
        // may leave a child behind.
        let script =
            "mount -t proc proc /proc && printf tini >/proc/1/comm && exec 3<&0 && { cat <&3 >/dev/null & } && wait";
        let (input, alive) = pipe().expect("a pipe");
        let unshare = ["--pid", "--fork", "--kill-child", "--mount", "--propagation", "unchanged", "sh", "-c", script];
        let unshare = host.start_with_stdin(input, "unshare", &unshare);
        let children = format!("/proc/{0}/task/{0}/children", unshare.pid());
        let init = eventually("the first process starts", || {
            let text = fs::read_to_string(&children).map_err(|error| format!("read {children}: {error}"))?;
            text.trim().parse().map(Pid::from_raw).map_err(|error| format!("{text:?}: {error}"))
        });
        let namespace = |process: &str| fs::read_link(format!("/proc/{process}/ns/pid")).ok();
        eventually("/proc shows the new PID namespace", || {
            let (own, first) = (namespace(&init.to_string()), namespace(&format!("{init}/root/proc/1")));
            if own.is_some() && own == first {
                Ok(())
            } else {
                Err(format!("its first process is in {first:?}, not {own:?}"))
            }
        });
        Self { unshare: Mutex::new(Some(unshare)), alive, init, directory, host }
    }

    /// Returns a path in the temporary directory.
    #[must_use]
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Returns a path in the temporary directory as text.
    #[must_use]
    pub fn file(&self, name: &str) -> String {
        self.path(name).display().to_string()
    }

    /// Returns the control group for containers. It is deleted with the machine.
    #[must_use]
    pub fn control_group(&self) -> String {
        let name = self.directory.path().file_name().map(|name| name.to_string_lossy().into_owned());
        format!("/{}", name.expect("a temporary directory has a name"))
    }

    /// Starts a program in the PID namespace, with additional environment variables.
    #[track_caller]
    pub fn start_with_env(&self, environment: &[(&str, &str)], program: &str, arguments: &[&str]) -> Running {
        let target = format!("--target={}", self.init);
        let mut words: Vec<String> = ["--mount", "--pid", "--", "env", "HOME=/root"].map(String::from).into();
        words.insert(0, target);
        words.extend(environment.iter().map(|(key, value)| format!("{key}={value}")));
        words.push(program.into());
        words.extend(arguments.iter().copied().map(String::from));
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        self.host.start("nsenter", &words)
    }

    /// Runs a program in the PID namespace, with additional environment variables. It may fail.
    #[track_caller]
    pub fn run_with_env(&self, environment: &[(&str, &str)], program: &str, arguments: &[&str]) -> Finished {
        self.start_with_env(environment, program, arguments).finish()
    }

    /// Runs `cnm` in the PID namespace, where it can send signals to the DNS server that podman's containers use. It
    /// may fail.
    #[track_caller]
    pub fn try_cnm(&self, environment: &[(&str, &str)], line: &str) -> Finished {
        let program = self.host.plugins().program("cnm").display().to_string();
        self.run_with_env(environment, &program, &line.split_whitespace().collect::<Vec<_>>())
    }

    /// Runs a shell script in the PID namespace, which may fail. It ends at the first command that fails.
    #[track_caller]
    pub fn try_shell(&self, script: &str) -> Finished {
        self.run_with_env(&[], "sh", &["-ec", script])
    }

    /// Runs a shell script in the PID namespace, and returns its output.
    ///
    /// # Panics
    /// If the script fails.
    #[track_caller]
    pub fn shell(&self, script: &str) -> String {
        self.try_shell(script).expect_success()
    }

    /// Installs the binaries under test by `cnm install`, with the plugins in `/opt/cni/bin`. The host must have a
    /// [`Root`](cnm_tests::Root).
    #[track_caller]
    pub(crate) fn install_cnm(&self) {
        self.plugins().copy_to(self, "/root/cnm");
        self.shell("/root/cnm/cnm install; rm -r /root/cnm");
    }

    /// Unmounts the control groups in the PID namespace. This is for runtimes whose cgroups have fixed names, which all
    /// tests and the machine would share.
    #[track_caller]
    pub(crate) fn unmount_control_groups(&self) {
        // The real machine's `/sys` is still mounted beneath the test host's `/sys`, and runtimes would find it in
        // `/proc/self/mountinfo`.
        self.shell("while mountpoint -q /sys; do umount --lazy /sys; done; mount -t sysfs sysfs /sys");
    }

    /// Ends all processes in the PID namespace without DEL, and deletes what does not survive a reboot.
    ///
    /// # Panics
    /// If the script fails.
    #[track_caller]
    pub fn lose_power(&self) {
        let _ = self.run_with_env(&[], "sh", &["-c", LOSE_POWER]).expect_success();
    }

    /// Returns the network namespace of a process. `pid` is its id in the PID namespace.
    ///
    /// # Panics
    /// If there is no such process.
    #[must_use]
    #[track_caller]
    pub fn sandbox_of_process(&self, name: &str, pid: i64) -> Sandbox {
        self.host.open_sandbox(name, &format!("{}/ns/net", self.process_directory(pid)))
    }

    /// Returns the path by which the test sees `/proc/PID` of the PID namespace.
    pub(crate) fn process_directory(&self, pid: i64) -> String {
        format!("/proc/{}/root/proc/{pid}", self.init)
    }

    /// Takes a snapshot of the state that plugins could change, without the runtimes' files. Shadows
    /// [`Host::snapshot`].
    #[must_use]
    #[track_caller]
    pub fn snapshot(&self) -> Snapshot {
        self.host.snapshot().without(RUNTIME_FILES)
    }

    /// Checks that the state equals `before` within 30 seconds. Shadows [`Host::assert_unchanged`].
    ///
    /// # Panics
    /// If the state still differs. The message lists the differences.
    #[track_caller]
    pub fn assert_unchanged(&self, before: &Snapshot) {
        eventually("something is left", || before.compare(&self.snapshot()));
    }

    /// Checks that no process is left, except those whose command line contains one of `expected`.
    ///
    /// # Panics
    /// If another process is left. The message shows its command line.
    #[track_caller]
    pub fn assert_no_processes(&self, expected: &[&str]) {
        eventually("processes are left", || {
            let tasks = format!("/proc/{}/root/proc", self.init);
            let lines = fs::read_dir(&tasks).into_iter().flatten().flatten().filter_map(|entry| {
                entry.file_name().to_str()?.parse::<u32>().ok().filter(|pid| *pid != 1)?;
                let line = fs::read(entry.path().join("cmdline")).ok()?;
                Some(String::from_utf8_lossy(&line).replace('\0', " "))
            });
            let ours = |line: &String| line.trim() == "cat" || expected.iter().any(|word| line.contains(word));
            // A process without a command line is ending.
            let left: Vec<String> = lines.filter(|line| !line.is_empty() && !ours(line)).collect();
            if left.is_empty() { Ok(()) } else { Err(format!("{left:?}")) }
        });
    }
}

impl<H: Deref<Target = Host>> Deref for Machine<H> {
    type Target = Host;

    fn deref(&self) -> &Host {
        &self.host
    }
}

impl<H: Deref<Target = Host>> Drop for Machine<H> {
    /// Kills `init`, and so all processes in the PID namespace, and deletes the control groups.
    fn drop(&mut self) {
        let _ = kill(self.init, Signal::SIGKILL);
        if let Some(unshare) = self.unshare.get_mut().ok().and_then(Option::take) {
            let _ = unshare.finish();
        }
        // The `nsenter` processes are outside the PID namespace, and exit a moment after their children. A process
        // without a command line is exiting.
        let enters = format!("nsenter --target={} ", self.init);
        if !std::thread::panicking() {
            eventually("nsenter ends", || {
                let mut left = self.host.processes();
                left.retain(|(_, line)| line.is_empty() || line.starts_with(&enters));
                if left.is_empty() { Ok(()) } else { Err(format!("{left:?}")) }
            });
        }
        let group = self.control_group();
        let Ok(hierarchies) = fs::read_dir("/sys/fs/cgroup") else { return };
        remove_groups(&Path::new("/sys/fs/cgroup").join(group.trim_start_matches('/')));
        for hierarchy in hierarchies.flatten() {
            remove_groups(&hierarchy.path().join(group.trim_start_matches('/')));
        }
    }
}

/// Deletes a cgroup and its descendants.
fn remove_groups(group: &Path) {
    for entry in fs::read_dir(group).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            remove_groups(&entry.path());
        }
    }
    // Ignore the error: the cgroup does not exist in every hierarchy.
    let _ = fs::remove_dir(group);
}
