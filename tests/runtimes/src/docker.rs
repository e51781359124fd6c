//! Docker Engine with cnm's network driver.

use std::ops::Deref;

use cnm_tests::{Finished, Host, Sandbox, eventually};
use serde_json::Value;

use crate::{Machine, image};

/// Where Docker searches for network drivers.
const SOCKET: &str = "/run/docker/plugins/cnm-overlay.sock";
/// A link to `cnm` that is named like the driver.
const PROGRAM: &str = "/run/cnm-overlay";
/// The output of the driver, and of Docker.
const LOGS: [&str; 2] = ["/run/driver.log", "/run/docker.log"];

/// Docker on its own machine, with the image `busybox`. The machine has no systemd, so `systemd-socket-activate`
/// accepts the driver's connections and starts a process for each.
#[derive(Debug)]
pub struct Docker<H: Deref<Target = Host> = Box<Host>> {
    machine: Machine<H>,
}

impl<H: Deref<Target = Host>> Docker<H> {
    /// Starts the driver and Docker on a host whose root file system is
    /// [`Root::with_docker`](cnm_tests::Root::with_docker).
    ///
    /// # Panics
    /// If a program is missing or does not start.
    #[must_use]
    #[track_caller]
    pub fn start(host: H) -> Self {
        let machine = Machine::new(host, &["docker", "dockerd", "systemd-socket-activate"]);
        let docker = Self { machine };
        docker.boot();
        let archive = image::root_archive(&docker.machine);
        docker.command(&format!("import {} busybox", archive.display()));
        docker
    }

    /// Starts the driver and Docker again after [`Machine::lose_power`].
    ///
    /// # Panics
    /// If one of them does not start.
    #[track_caller]
    pub fn start_after_power_loss(&self) {
        self.shell("grep -o ' /run/docker/[^ ]*' /proc/mounts | xargs -r umount");
        self.shell("rm -rf /run/docker /run/docker.pid /run/containerd");
        self.boot();
    }

    #[track_caller]
    fn boot(&self) {
        self.run(&format!("ln -s {} {PROGRAM}", self.plugins().program("cnm").display()));
        self.run("mkdir -p /run/docker/plugins");
        self.start_driver();
        self.start_daemon("");
    }

    /// Starts listening on the driver's socket.
    ///
    /// # Panics
    /// If the listener does not start.
    #[track_caller]
    pub fn start_driver(&self) {
        let log = LOGS[0];
        // The background process ends with the PID namespace.
        self.shell(&format!(
            "rm -f {SOCKET}; systemd-socket-activate --listen {SOCKET} --accept --inetd {PROGRAM} >>{log} 2>&1 & echo $! >/run/driver.pid"
        ));
        eventually("the driver has a socket", || {
            let asked = self.try_shell(&format!("test -S {SOCKET}"));
            if asked.status.success() { Ok(()) } else { Err(self.logs()) }
        });
    }

    /// Stops listening on the driver's socket.
    ///
    /// # Panics
    /// If the listener is not running.
    #[track_caller]
    pub fn stop_driver(&self) {
        self.shell(&format!("kill $(cat /run/driver.pid); rm {SOCKET}"));
    }

    /// Lets the binary `cnm` at this path handle Docker's further calls.
    ///
    /// # Panics
    /// If the driver's binary cannot be replaced.
    #[track_caller]
    pub fn replace_driver(&self, cnm: &str) {
        self.shell(&format!("ln -sf {cnm} {PROGRAM}"));
    }

    /// Lets Docker's calls succeed without reaching the driver while `work` runs. This simulates a driver that is down
    /// for longer than the 15 seconds during which Docker retries each call.
    ///
    /// # Panics
    /// If the driver's binary cannot be replaced.
    #[track_caller]
    pub fn lose_calls(&self, work: impl FnOnce()) {
        let answer = r"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 2\r\n\r\n{}";
        self.write_file("/run/lose-calls", format!("#!/bin/sh\nprintf '{answer}'\ncat >/dev/null\n"));
        self.shell(&format!("chmod +x /run/lose-calls; mv {PROGRAM} {PROGRAM}.real; ln -s /run/lose-calls {PROGRAM}"));
        work();
        self.shell(&format!("mv {PROGRAM}.real {PROGRAM}"));
    }

    /// Starts Docker, and waits until it answers.
    ///
    /// # Panics
    /// If Docker does not answer.
    #[track_caller]
    pub fn start_daemon(&self, options: &str) {
        let directories = "--exec-root=/run/docker --data-root=/run/docker-data --storage-driver=vfs";
        self.shell(&format!("dockerd {directories} {options} >>{} 2>&1 &", LOGS[1]));
        eventually("Docker answers", || {
            let asked = self.try_command("info");
            if asked.status.success() { Ok(()) } else { Err(self.logs()) }
        });
    }

    /// Sends a signal to Docker, and waits until it has ended.
    ///
    /// # Panics
    /// If Docker is not running.
    #[track_caller]
    pub fn stop_daemon(&self, signal: &str) {
        let pid = self.shell("cat /run/docker.pid");
        self.shell(&format!("kill -{signal} {pid}"));
        eventually("Docker ends", || {
            let asked = self.try_shell(&format!("test -e /proc/{}/exe", pid.trim()));
            if asked.status.success() { Err(self.logs()) } else { Ok(()) }
        });
        self.shell("rm -f /run/docker.pid");
    }

    /// Returns the output of the driver and of Docker.
    #[must_use]
    pub fn logs(&self) -> String {
        LOGS.map(|log| self.machine.read_file(log).unwrap_or_default()).concat()
    }

    /// Runs a docker command, which may fail. The line is split at white space.
    #[track_caller]
    pub fn try_command(&self, line: &str) -> Finished {
        self.machine.run_with_env(&[], "docker", &line.split_whitespace().collect::<Vec<_>>())
    }

    /// Runs a docker command, and returns its output without the line break.
    ///
    /// # Panics
    /// If the command fails.
    #[track_caller]
    pub fn command(&self, line: &str) -> String {
        let finished = self.try_command(line);
        assert!(finished.status.success(), "docker {line}: {}\n{}", finished.error_text(), self.logs());
        finished.text().trim_end().to_owned()
    }

    /// Runs a container with these options, and returns its network namespace.
    ///
    /// # Panics
    /// If the container does not start.
    #[track_caller]
    pub fn run_container(&self, name: &str, options: &str) -> Sandbox {
        let group = self.machine.control_group();
        self.command(&format!("run --detach --cgroup-parent={group} --name {name} {options} busybox sleep 100000"));
        self.container(name)
    }

    /// Opens a running container's network namespace. The returned value keeps the namespace alive.
    ///
    /// # Panics
    /// If the container is not running.
    #[must_use]
    #[track_caller]
    pub fn container(&self, name: &str) -> Sandbox {
        let pid = self.command(&format!("inspect --format {{{{.State.Pid}}}} {name}"));
        self.machine.sandbox_of_process(name, pid.parse().expect("a process id"))
    }

    /// Returns a container's endpoint in a network, as `docker inspect` shows it.
    ///
    /// # Panics
    /// If there is no such container.
    #[must_use]
    #[track_caller]
    pub fn endpoint(&self, container: &str, network: &str) -> Value {
        let text = self.command(&format!("inspect {container}"));
        let all: Value = serde_json::from_str(&text).unwrap_or_else(|error| panic!("docker inspect: {error}: {text}"));
        all[0]["NetworkSettings"]["Networks"][network].clone()
    }

    /// Runs `cnm`, and returns its output.
    ///
    /// # Panics
    /// If the command fails.
    #[track_caller]
    pub fn cnm(&self, line: &str) -> String {
        self.machine.try_cnm(&[], line).expect_success()
    }
}

impl<H: Deref<Target = Host>> Deref for Docker<H> {
    type Target = Machine<H>;

    fn deref(&self) -> &Machine<H> {
        &self.machine
    }
}
