//! The host of a test.

use std::net::IpAddr;
use std::ops::Deref;
use std::os::unix::fs::MetadataExt;
use std::panic::resume_unwind;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};
use std::{fs, thread};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::process::install_hint;
use crate::topology::namespace::SEARCH_PATH;
use crate::{AddResult, Call, Conf, Namespace, Outcome, Plugins, Root, Sandbox, Snapshot, eventually};

/// The addresses of [`Host::outside`]: IPv4 and IPv6.
pub const OUTSIDE: [&str; 2] = ["198.51.100.2", "2001:db8:51::2"];
/// The host's addresses on its interface `eth0`, which [`Host::outside`] creates: IPv4 and IPv6.
pub const UPLINK: [&str; 2] = ["198.51.100.1", "2001:db8:51::1"];

/// A new host: a network namespace with `lo` only, forwarding disabled and some reserved ports, and a mount namespace
/// in which `/run`, `/etc/cni`, `/var/lib/cni` and the directories of container runtimes are empty.
///
/// A host has all methods of [`Namespace`]. If a process is left in it at the end, the test fails.
#[derive(Debug)]
pub struct Host {
    namespace: Namespace,
    plugins: Plugins,
    sandboxes: Mutex<Vec<Weak<Namespace>>>,
}

impl Host {
    /// Creates a host that uses the plugins under test.
    ///
    /// # Panics
    /// If the test does not run as root, or the plugins are missing.
    #[must_use]
    #[track_caller]
    pub fn new() -> Self {
        Self::with_plugins(Plugins::under_test())
    }

    /// Creates a host that uses `plugins`.
    ///
    /// # Panics
    /// If the test does not run as root.
    #[must_use]
    #[track_caller]
    pub fn with_plugins(plugins: Plugins) -> Self {
        Self::named("host", plugins, None)
    }

    /// Creates a host with the root file system of another distribution, and so with its binaries.
    ///
    /// # Panics
    /// If the test does not run as root, or the plugins are missing.
    #[must_use]
    #[track_caller]
    pub fn with_root(root: &Root) -> Self {
        Self::named("host", Plugins::under_test(), Some(root))
    }

    /// Creates one of several hosts. Failure messages call it `name`.
    #[track_caller]
    pub(crate) fn named(name: &str, plugins: Plugins, root: Option<&Root>) -> Self {
        let namespace = Namespace::host(name, root);
        let host = Self { namespace, plugins, sandboxes: Mutex::default() };
        // A new namespace inherits `ip_forward` from the machine's initial namespace.
        host.set_sysctl("net/ipv4/ip_forward", "0");
        host.set_sysctl("net/ipv6/conf/all/forwarding", "0");
        host.set_sysctl("net/ipv4/ip_local_reserved_ports", "32768-32799,32801");
        host.run("ip link set lo up");
        host
    }

    /// Returns a new host with the container `one` on a network, and the result of its ADD.
    ///
    /// # Panics
    /// If ADD fails.
    #[must_use]
    #[track_caller]
    pub fn with_container(conf: &Conf) -> (Self, Sandbox, AddResult) {
        let host = Self::new();
        let (one, attached) = host.attach(conf, "one");
        (host, one, attached)
    }

    /// Returns the plugins that this host uses.
    #[must_use]
    pub fn plugins(&self) -> &Plugins {
        &self.plugins
    }

    /// Creates a sandbox without interfaces. Its name is also the container id of calls.
    ///
    /// # Panics
    /// If the name is taken.
    #[must_use]
    #[track_caller]
    pub fn sandbox(&self, name: &str) -> Sandbox {
        let namespace = Arc::new(self.namespace.sandbox(name));
        self.sandboxes.lock().unwrap_or_else(PoisonError::into_inner).push(Arc::downgrade(&namespace));
        Sandbox::new(namespace)
    }

    /// Opens a sandbox that a container runtime has created at `path`. `name` is its name in messages and snapshots.
    ///
    /// Processes in it belong to the runtime, so they are not reported as left over.
    ///
    /// # Panics
    /// If there is no namespace.
    #[must_use]
    #[track_caller]
    pub fn open_sandbox(&self, name: &str, path: &str) -> Sandbox {
        Sandbox::at(Arc::new(self.namespace.open_sandbox(name, path)), path)
    }

    /// Fails the test if a program is not installed.
    ///
    /// # Panics
    /// If the program is missing. The message has the command that installs it.
    #[track_caller]
    pub fn require_program(&self, program: &str) {
        let found = self.enter(|| SEARCH_PATH.split(':').any(|directory| Path::new(directory).join(program).is_file()));
        assert!(found, "{program} is missing; {}", install_hint(program));
    }

    /// Deletes a sandbox, and waits until the kernel has deleted the namespace. Processes that have just ended keep the
    /// namespace and its links alive for a moment.
    ///
    /// # Panics
    /// If the namespace still exists after 30 seconds.
    #[track_caller]
    pub fn delete(&self, sandbox: Sandbox) {
        let names = self.json("ip -j netns list");
        let named = names.as_array().into_iter().flatten().find(|one| one["name"] == sandbox.name());
        // If the sandbox has no netns id, no link of the host has its peer in the sandbox.
        let id = named.and_then(|one| one["id"].as_u64());
        sandbox.delete();
        let Some(id) = id else { return };
        eventually("the kernel deletes the namespace", || {
            let exists = self.try_run(&format!("ip netns list-id target-nsid {id}")).status.success();
            if exists { Err(format!("namespace {id} still exists")) } else { Ok(()) }
        });
    }

    /// Creates the sandboxes `s0`, `s1`, …
    #[must_use]
    #[track_caller]
    pub fn sandboxes(&self, count: usize) -> Vec<Sandbox> {
        (0..count).map(|n| self.sandbox(&format!("s{n}"))).collect()
    }

    /// Creates a network outside the host, and default routes to it. Returns its only machine, the namespace `outside`,
    /// which has no route to the host's container networks.
    ///
    /// The host has the addresses 198.51.100.1 and 2001:db8:51::1 on its interface `eth0`, and the outside has
    /// 198.51.100.2 and 2001:db8:51::2. The host also has a temporary IPv6 address, which the kernel lists first. It
    /// is no source address, so that tests know the address to expect.
    #[must_use]
    #[track_caller]
    pub fn outside(&self) -> Sandbox {
        self.outside_at("eth0")
    }

    /// Like [`Host::outside`], with another name for the host's interface.
    #[must_use]
    #[track_caller]
    pub fn outside_at(&self, link: &str) -> Sandbox {
        let outside = self.sandbox("outside");
        outside.run("ip link set lo up");
        self.run(&format!("ip link add {link} type veth peer name eth0 netns outside"));
        // Without duplicate address detection, the temporary address is usable at once.
        self.set_sysctl(&format!("net/ipv6/conf/{link}/accept_dad"), "0");
        self.set_sysctl(&format!("net/ipv6/conf/{link}/use_tempaddr"), "1");
        self.run(&format!("ip link set {link} up"));
        outside.run("ip link set eth0 up");
        for (family, here, there) in [("-4", UPLINK[0], OUTSIDE[0]), ("-6", UPLINK[1], OUTSIDE[1])] {
            let (suffix, flag) = if family == "-6" { ("64 nodad", "mngtmpaddr") } else { ("24", "") };
            self.run(&format!("ip {family} addr add {here}/{suffix} dev {link} {flag}"));
            outside.run(&format!("ip {family} addr add {there}/{suffix} dev eth0"));
            self.run(&format!("ip {family} route add default via {there} dev {link}"));
        }
        outside
    }

    /// Creates a sandbox and attaches it to a network by ADD.
    ///
    /// # Panics
    /// If ADD fails.
    #[must_use]
    #[track_caller]
    pub fn attach(&self, conf: &Conf, name: &str) -> (Sandbox, AddResult) {
        let sandbox = self.sandbox(name);
        let result = self.add(conf, &sandbox).result();
        (sandbox, result)
    }

    /// Prepares a call of the plugin `kind`, without configuration and container.
    pub fn call_plugin(&self, kind: &str, command: &str) -> Call<'_> {
        Call::new(self, kind, command)
    }

    /// Prepares a call for a sandbox and its interface `eth0`.
    pub fn call(&self, command: &str, conf: &Conf, sandbox: &Sandbox) -> Call<'_> {
        self.call_plugin(conf.kind(), command).conf(conf).sandbox(sandbox)
    }

    /// Runs ADD for a sandbox's `eth0`.
    #[track_caller]
    pub fn add(&self, conf: &Conf, sandbox: &Sandbox) -> Outcome {
        self.call("ADD", conf, sandbox).run()
    }

    /// Runs ADD of a chained plugin. `attached` is the result of the plugins before it.
    #[track_caller]
    pub fn add_chained(&self, conf: &Conf, sandbox: &Sandbox, attached: &AddResult) -> Outcome {
        self.add(&conf.clone().prev_result(attached), sandbox)
    }

    /// Runs DEL for a sandbox's `eth0`.
    #[track_caller]
    pub fn del(&self, conf: &Conf, sandbox: &Sandbox) -> Outcome {
        self.call("DEL", conf, sandbox).run()
    }

    /// Runs CHECK for a sandbox's `eth0`. The configuration should have a `prevResult`.
    #[track_caller]
    pub fn check(&self, conf: &Conf, sandbox: &Sandbox) -> Outcome {
        self.call("CHECK", conf, sandbox).run()
    }

    /// Runs GC for a network.
    #[track_caller]
    pub fn gc(&self, conf: &Conf) -> Outcome {
        self.call_plugin(conf.kind(), "GC").conf(conf).run()
    }

    /// Runs STATUS for a network.
    #[track_caller]
    pub fn status(&self, conf: &Conf) -> Outcome {
        self.call_plugin(conf.kind(), "STATUS").conf(conf).run()
    }

    /// Runs STATUS for a network as `cnm status` does: problems that let ADD succeed are errors, too.
    #[track_caller]
    pub fn status_of_containers(&self, conf: &Conf) -> Outcome {
        self.status(&conf.clone().with("cnm.dev/all-problems", true))
    }

    /// Runs a command for the `eth0` of all `sandboxes`, up to 16 at the same time.
    ///
    /// # Panics
    /// If one of the calls fails.
    #[track_caller]
    pub fn run_in_parallel(&self, command: &str, conf: &Conf, sandboxes: &[Sandbox]) -> Vec<Outcome> {
        let run = |sandbox: &Sandbox| {
            let outcome = self.call(command, conf, sandbox).run();
            outcome.succeeds();
            outcome
        };
        thread::scope(|scope| {
            let chunks = sandboxes.chunks(sandboxes.len().div_ceil(16));
            let threads: Vec<_> =
                chunks.map(|chunk| scope.spawn(|| chunk.iter().map(run).collect::<Vec<_>>())).collect();
            threads.into_iter().flat_map(|thread| thread.join().unwrap_or_else(|panic| resume_unwind(panic))).collect()
        })
    }

    /// Checks that ADD fails with this code and a message that contains all `words`, and changes nothing.
    ///
    /// # Panics
    /// If ADD succeeds, fails differently or leaves state behind.
    #[track_caller]
    pub fn assert_add_fails(&self, conf: &Conf, code: u64, words: &[&str]) {
        let sandbox = self.sandbox("refused");
        let before = self.snapshot();
        self.add(conf, &sandbox).fails_with(code, words);
        self.assert_unchanged(&before);
        sandbox.delete();
    }

    /// Checks that CHECK succeeds before and fails after a shell command, with a message that contains all `words`.
    ///
    /// # Panics
    /// If CHECK has another outcome.
    #[track_caller]
    pub fn assert_check_fails_after(&self, command: &str, conf: &Conf, sandbox: &Sandbox, words: &[&str]) {
        self.check(conf, sandbox).succeeds_silently();
        self.write_file("/run/command", command);
        self.run("sh -e /run/command");
        let outcome = self.check(conf, sandbox);
        assert!(!outcome.status.success(), "CHECK succeeds after: {command}");
        outcome.fails().assert_contains(words);
    }

    /// Returns the addresses that host-local has reserved on a network.
    #[must_use]
    pub fn reserved_addresses(&self, network: &str) -> Vec<String> {
        let mut names = self.list_directory(&format!("/var/lib/cni/networks/{network}"));
        names.retain(|name| name.parse::<IpAddr>().is_ok());
        names
    }

    /// Runs ADD and DEL for a temporary sandbox, so that what stays on the host (bridge, sysctls, firewall tables,
    /// directories) exists before a test takes a snapshot.
    ///
    /// # Panics
    /// If ADD or DEL fails.
    #[track_caller]
    pub fn prepare_network(&self, conf: &Conf) {
        let first = self.sandbox("temporary");
        let result = self.add(conf, &first).succeeds();
        self.del(&conf.clone().prev_result(&result), &first).succeeds_silently();
        first.delete();
    }

    /// Takes a snapshot of all state that plugins could change on the host and in its sandboxes.
    #[must_use]
    #[track_caller]
    pub fn snapshot(&self) -> Snapshot {
        let sandboxes = self.living_sandboxes();
        let all: Vec<&Namespace> = std::iter::once(&self.namespace).chain(sandboxes.iter().map(|s| &**s)).collect();
        Snapshot::take(&all)
    }

    /// Like [`Host::snapshot`], but faster, because it omits the sandboxes.
    #[must_use]
    #[track_caller]
    pub fn snapshot_without_sandboxes(&self) -> Snapshot {
        Snapshot::take(&[&self.namespace])
    }

    /// Like [`Host::snapshot`], with only one of the sandboxes.
    #[must_use]
    #[track_caller]
    pub fn snapshot_with(&self, sandbox: &Sandbox) -> Snapshot {
        Snapshot::take(&[&self.namespace, sandbox])
    }

    /// Checks that the state equals `before` within 30 seconds. The kernel completes some changes after the plugin has
    /// ended.
    ///
    /// # Panics
    /// If the state still differs. The message lists the differences.
    #[track_caller]
    pub fn assert_unchanged(&self, before: &Snapshot) {
        eventually("the state is not what it was", || before.compare(&self.snapshot()));
    }

    fn living_sandboxes(&self) -> Vec<Arc<Namespace>> {
        let list = self.sandboxes.lock().unwrap_or_else(PoisonError::into_inner);
        list.iter().filter_map(Weak::upgrade).collect()
    }

    /// Kills this host's processes whose command line contains `text`. `pkill` would also kill other tests' processes.
    #[track_caller]
    pub fn kill_processes(&self, text: &str) {
        for (id, _) in self.processes().into_iter().filter(|(_, line)| line.contains(text)) {
            // Ignore the error: the process may have exited already.
            let _ = kill(Pid::from_raw(id), Signal::SIGKILL);
            // The process keeps its sockets open until its last thread has ended.
            eventually(&format!("process {id} has ended"), || {
                let threads = fs::read_dir(format!("/proc/{id}/task")).into_iter().flatten().count();
                let state = fs::read_to_string(format!("/proc/{id}/stat")).unwrap_or_default();
                if threads == 0 || (threads == 1 && state.contains(") Z ")) { Ok(()) } else { Err(state) }
            });
        }
    }

    /// Processes of other programs that are in one of this host's namespaces: (id, command line).
    #[must_use]
    pub fn processes(&self) -> Vec<(i32, String)> {
        // Only namespaces that this process holds open: the kernel reuses the inode numbers of deleted ones.
        let sandboxes = self.living_sandboxes();
        let mut ours = vec![self.namespace.mount_id(), self.namespace.id()];
        ours.extend(sandboxes.iter().map(|sandbox| sandbox.id()));
        let own = std::process::id().to_string();
        let mut found = Vec::new();
        for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            let Ok(pid) = name.parse() else { continue };
            let is_in = |kind: &str| {
                fs::metadata(format!("/proc/{pid}/ns/{kind}"))
                    .is_ok_and(|data| ours.contains(&(data.dev(), data.ino())))
            };
            if name != own && (is_in("net") || is_in("mnt")) {
                let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
                found.push((pid, String::from_utf8_lossy(&line).replace('\0', " ")));
            }
        }
        found
    }
}

impl Default for Host {
    fn default() -> Self {
        Self::new()
    }
}

impl Deref for Host {
    type Target = Namespace;

    fn deref(&self) -> &Namespace {
        &self.namespace
    }
}

impl Drop for Host {
    /// Fails the test if a process is left, because it would keep the namespaces alive. Two daemons are allowed: the
    /// DNS server, which runs until the last container is disconnected, and the DHCP daemon, which exits shortly after
    /// its last lease is gone.
    fn drop(&mut self) {
        let is_daemon = |command: &str| ["cnm-resolver", "dhcp daemon"].iter().any(|name| command.contains(name));
        let mut left = self.processes();
        // The child of a DEL ends when the kernel has freed the link.
        let deadline = Instant::now() + Duration::from_secs(if thread::panicking() { 0 } else { 20 });
        while left.iter().any(|(_, command)| !is_daemon(command)) && Instant::now() < deadline {
            #[expect(clippy::disallowed_methods, reason = "they are no children of this process")]
            thread::sleep(Duration::from_millis(10));
            left = self.processes();
        }

        for (pid, _) in &left {
            // The process is in one of this test's namespaces, so this test has started it.
            let _ = kill(Pid::from_raw(*pid), Signal::SIGKILL);
        }
        left.retain(|(_, command)| !is_daemon(command));
        if !left.is_empty() && !thread::panicking() {
            panic!("processes are left in the test's namespaces: {left:?}");
        }
    }
}
