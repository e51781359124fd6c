//! podman 4 with its CNI backend, and podman 5 with netavark.

use std::fs;
use std::ops::Deref;

use cnm_tests::{Finished, Host, Plugins, Running, Sandbox};
use serde_json::Value;

use crate::{Machine, image};

/// The binaries that podman needs.
const PROGRAMS: &[&str] = &["podman", "conmon", "runc"];
/// The directory of netavark's drivers, as in the Makefile.
const DRIVERS: &str = "/usr/local/libexec/netavark";

/// podman on its own machine, with the image `local/busybox`.
#[derive(Debug)]
pub struct Podman<H: Deref<Target = Host> = Box<Host>> {
    machine: Machine<H>,
    settings: String,
}

impl Podman {
    /// Prepares podman 4 and its image. It has only the default network.
    ///
    /// # Panics
    /// If a program is missing or the image cannot be imported.
    #[must_use]
    #[track_caller]
    pub fn new() -> Self {
        let machine = Machine::with_programs(PROGRAMS);
        write_config(&machine, &cni_settings(&machine, machine.plugins()));
        Self::with_image(machine)
    }

    /// Changes the directory of the plugins, as an upgrade does.
    pub fn use_plugins(&self, plugins: &Plugins) {
        write_config(&self.machine, &cni_settings(&self.machine, plugins));
    }
}

impl<H: Deref<Target = Host>> Podman<H> {
    /// Prepares podman 5 or 6 and its image on a host whose root file system is
    /// [`Root::with_podman`](cnm_tests::Root::with_podman). cnm's drivers are installed.
    ///
    /// # Panics
    /// If a program is missing or the image cannot be imported.
    #[must_use]
    #[track_caller]
    pub fn with_netavark(host: H) -> Self {
        mount_control_groups(&host);
        let machine = Machine::new(host, PROGRAMS);
        write_config(&machine, "");
        let program = machine.plugins().program("cnm");
        machine.run(&format!("mkdir -p {DRIVERS}"));
        for driver in ["overlay", "cnm-bridge", "cnm-macvlan"] {
            machine.run(&format!("ln -s {} {DRIVERS}/{driver}", program.display()));
        }
        Self::with_image(machine)
    }

    #[track_caller]
    fn with_image(machine: Machine<H>) -> Self {
        machine.write_file("/etc/containers/policy.json", r#"{"default":[{"type":"insecureAcceptAnything"}]}"#);
        let archive = image::root_archive(&machine);
        let podman = Self { settings: machine.file("containers.conf"), machine };
        podman.command(&format!("import {} local/busybox", archive.display()));
        podman
    }

    /// Lets podman keep its events in a file, for `podman events`.
    ///
    /// # Panics
    /// If podman's configuration cannot be changed.
    pub fn keep_events(&self) {
        let text = fs::read_to_string(&self.settings).expect("read containers.conf");
        let text = text.replace("events_logger = \"none\"", "events_logger = \"file\"");
        fs::write(&self.settings, text).expect("write containers.conf");
    }

    /// Runs a podman command, which may fail.
    #[track_caller]
    pub fn try_command(&self, line: &str) -> Finished {
        self.start_command(line).finish()
    }

    /// Starts a podman command without waiting.
    #[track_caller]
    pub fn start_command(&self, line: &str) -> Running {
        self.start_command_with_env(&[], line)
    }

    /// Starts a podman command with additional environment variables, without waiting.
    #[track_caller]
    pub fn start_command_with_env(&self, environment: &[(&str, &str)], line: &str) -> Running {
        let options = self.global_options();
        let mut words = Vec::from_iter(options.split(' '));
        words.extend(line.split_whitespace());
        let mut all = vec![("CONTAINERS_CONF", self.settings.as_str()), ("PODMAN_IGNORE_CGROUPSV1_WARNING", "1")];
        all.extend(environment);
        self.machine.start_with_env(&all, "podman", &words)
    }

    /// Returns the definition of a shell function `podman`, which runs this podman.
    #[must_use]
    pub fn shell_function(&self) -> String {
        let variables = format!("CONTAINERS_CONF={} PODMAN_IGNORE_CGROUPSV1_WARNING=1", self.settings);
        format!(r#"podman() {{ env {variables} podman {} "$@"; }}"#, self.global_options())
    }

    fn global_options(&self) -> String {
        let (root, run, scratch) = (self.file("root"), self.file("run"), self.file("scratch"));
        format!("--root {root} --runroot {run} --tmpdir {scratch} --storage-driver vfs --runtime runc")
    }

    /// Runs a podman command, and returns its output.
    ///
    /// # Panics
    /// If the command fails.
    #[track_caller]
    pub fn command(&self, line: &str) -> String {
        self.try_command(line).expect_success()
    }

    /// Runs a container with these options, and returns its network namespace.
    ///
    /// # Panics
    /// If the container does not start.
    #[track_caller]
    pub fn run_container(&self, name: &str, options: &str) -> Sandbox {
        let group = self.control_group();
        self.command(&format!(
            "run --detach --cgroup-parent={group} --name {name} {options} local/busybox sleep 100000"
        ));
        self.container(name)
    }

    /// Returns the output of `podman inspect` for a container.
    ///
    /// # Panics
    /// If there is no such container.
    #[must_use]
    #[track_caller]
    pub fn inspect(&self, name: &str) -> Value {
        let text = self.command(&format!("inspect --type container {name}"));
        let all: Value = serde_json::from_str(&text).unwrap_or_else(|error| panic!("podman inspect: {error}: {text}"));
        all[0].clone()
    }

    /// Opens a running container's network namespace. The returned value keeps the namespace alive.
    ///
    /// # Panics
    /// If the container is not running.
    #[must_use]
    #[track_caller]
    pub fn container(&self, name: &str) -> Sandbox {
        let document = self.inspect(name);
        let path = document["NetworkSettings"]["SandboxKey"].as_str().unwrap_or_default();
        self.open_sandbox(name, path)
    }

    /// Stops and removes a container.
    ///
    /// # Panics
    /// If podman fails or prints an error.
    #[track_caller]
    pub fn remove_container(&self, name: &str) {
        let output = self.try_command(&format!("rm --force --time 0 {name}"));
        let _ = output.expect_success();
        // podman ignores errors of plugins, but prints them.
        assert!(!output.error_text().contains("rror"), "podman rm {name}: {}", output.error_text());
    }
}

/// Mounts cgroup v2, because podman 6 refuses cgroup v1.
pub(crate) fn mount_control_groups(host: &Host) {
    host.run("mount -t cgroup2 cgroup2 /sys/fs/cgroup");
}

/// Returns the part of podman's configuration that selects the CNI backend.
fn cni_settings(machine: &Machine, plugins: &Plugins) -> String {
    format!(
        "[network]\nnetwork_backend = \"cni\"\ncni_plugin_dirs = [\"{}\"]\nnetwork_config_dir = \"{}\"\n",
        plugins.directory(),
        machine.file("net.d"),
    )
}

/// Writes podman's configuration. `network` is the part about networks.
fn write_config<H: Deref<Target = Host>>(machine: &Machine<H>, network: &str) {
    // Set no PID limit, because some machines have the `pids` controller only in cgroup v1.
    let content = format!(
        "{network}[engine]\ncgroup_manager = \"cgroupfs\"\nevents_logger = \"none\"\n\
         [containers]\npids_limit = 0\ndefault_ulimits = [\"nofile=1024:4096\", \"nproc=1024:1024\"]\n",
    );
    fs::write(machine.path("containers.conf"), content).expect("write containers.conf");
}

impl Default for Podman {
    fn default() -> Self {
        Self::new()
    }
}

impl<H: Deref<Target = Host>> Deref for Podman<H> {
    type Target = Machine<H>;

    fn deref(&self) -> &Machine<H> {
        &self.machine
    }
}
