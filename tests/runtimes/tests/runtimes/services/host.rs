//! A host with Docker or podman 5 that runs replicas of the service `api` in the network `shop`.

use std::fs;
use std::net::IpAddr;
use std::ops::Deref;

use cnm_runtime_tests::{Docker, Machine, Podman};
use cnm_tests::{Host, Sandbox, eventually};

/// A replica's process. It needs a second until it listens. It closes its port a second after the stop signal, and
/// then finishes its requests. Closing it at once would reset the connections in its queue, which no network prevents.
/// With the file `linger`, it ignores the signal.
const SERVE: &str = r#"
trap '' HUP
trap 'test -e /srv/linger || { sleep 1; kill $server; sleep 0.5; exit; }' TERM
sleep 1
httpd -f -p 80 -h /srv &
server=$!
while kill -0 $server; do wait; done
"#;
/// A replica's health check. It has no result while the file `hold` exists, and fails while the file `sick` exists.
const CHECK: &str = r"
while test -e /srv/hold; do sleep 0.1; done
test ! -e /srv/sick && wget -q -O /dev/null http://127.0.0.1/
";
/// The file with the names and the readiness of the containers in `shop`.
pub(crate) const DNS_FILE: &str = "/run/cnm-dns/networks/shop";
const WATCHER_LOG: &str = "/run/watcher.log";

pub(crate) enum Engine<'a> {
    Docker(Docker<&'a Host>),
    Podman(Podman<&'a Host>),
}

/// A host with its engine. Its daemons end with it.
pub(crate) struct ServiceHost<'a> {
    pub(crate) engine: Engine<'a>,
}

impl<'a> ServiceHost<'a> {
    pub(crate) fn with_docker(host: &'a Host) -> Self {
        Self { engine: Engine::Docker(Docker::start(host)) }
    }

    /// Prepares a podman that reports events.
    pub(crate) fn with_podman(host: &'a Host) -> Self {
        let podman = Podman::with_netavark(host);
        podman.keep_events();
        Self { engine: Engine::Podman(podman) }
    }

    /// Prepares a podman that reports no events, so that the watcher must poll.
    pub(crate) fn with_polled_podman(host: &'a Host) -> Self {
        Self { engine: Engine::Podman(Podman::with_netavark(host)) }
    }

    /// Starts `overlay-agent` and the watcher.
    pub(crate) fn start_daemons(&self) {
        let agent = self.plugins().program("overlay-agent");
        self.shell(&format!("{} --config /run/overlay-agent.toml >>/run/agent.log 2>&1 &", agent.display()));
        self.start_watcher();
    }

    pub(crate) fn start_watcher(&self) {
        let cnm = self.plugins().program("cnm");
        self.write_file(WATCHER_LOG, "");
        self.shell(&format!("{} repair --watch >>{WATCHER_LOG} 2>&1 & echo $! >/run/watcher.pid", cnm.display()));
        eventually("the watcher runs", || match self.watcher_log() {
            log if log.contains("is watching") => Ok(()),
            log => Err(log),
        });
    }

    pub(crate) fn kill_watcher(&self) {
        self.shell("pid=$(cat /run/watcher.pid); kill -KILL $pid; timeout 30 tail -s 0.1 --pid $pid -f /dev/null");
    }

    pub(crate) fn watcher_log(&self) -> String {
        self.read_file(WATCHER_LOG).unwrap_or_default()
    }

    /// Creates the overlay `shop`.
    #[track_caller]
    pub(crate) fn create_overlay(&self, options: &str) {
        let driver = match self.engine {
            Engine::Docker(_) => "-d cnm-overlay --ipam-driver cnm-overlay",
            Engine::Podman(_) => "-d overlay",
        };
        self.command(&format!("network create {driver} --subnet 10.94.0.0/16 {options} shop"));
    }

    /// Runs a command of the engine, and returns its output without the line break.
    #[track_caller]
    pub(crate) fn command(&self, line: &str) -> String {
        match &self.engine {
            Engine::Docker(docker) => docker.command(line),
            Engine::Podman(podman) => podman.command(line).trim_end().to_owned(),
        }
    }

    #[track_caller]
    pub(crate) fn cnm(&self, line: &str) -> String {
        self.try_cnm(&[], line).expect_success()
    }

    /// Runs a container without a server and without a health check.
    #[track_caller]
    pub(crate) fn run_client(&self, name: &str) -> Sandbox {
        match &self.engine {
            Engine::Docker(docker) => docker.run_container(name, "--network shop"),
            Engine::Podman(podman) => podman.run_container(name, "--network shop"),
        }
    }

    /// Runs a replica, which responds to HTTP requests with its name.
    #[track_caller]
    pub(crate) fn run_replica(&self, name: &str, options: &str) {
        for (file, content) in [("serve", SERVE), ("check", CHECK), ("index.html", name)] {
            self.write_replica_file(name, file, content);
        }
        let image = match self.engine {
            Engine::Docker(_) => "busybox",
            Engine::Podman(_) => "local/busybox",
        };
        let container = format!("--name {name} --cgroup-parent={} -v {}:/srv", self.control_group(), self.file(name));
        let health = "--health-cmd sh</srv/check --health-interval 1s --health-retries 2 --health-timeout 5m";
        let network = "--network shop --network-alias api";
        self.command(&format!("run --detach {container} {health} {network} {options} {image} sh /srv/serve"));
    }

    /// Creates one of the files that control a replica: `hold`, `sick` or `linger`.
    pub(crate) fn set_flag(&self, replica: &str, flag: &str) {
        self.write_replica_file(replica, flag, "");
    }

    pub(crate) fn clear_flag(&self, replica: &str, flag: &str) {
        fs::remove_file(self.path(replica).join(flag)).expect("the flag is set");
    }

    fn write_replica_file(&self, replica: &str, file: &str, content: &str) {
        fs::create_dir_all(self.path(replica)).expect("create the replica's directory");
        fs::write(self.path(replica).join(file), content).expect("write a replica's file");
    }

    /// Waits until the engine reports this result of a replica's health check.
    #[track_caller]
    pub(crate) fn wait_for_health(&self, replica: &str, expected: &str) {
        eventually(&format!("{replica} is {expected}"), || {
            if let Engine::Podman(podman) = &self.engine {
                // The host has no systemd, whose timers run podman's checks. The command fails if the check does.
                let _ = podman.try_command(&format!("healthcheck run {replica}"));
            }
            let status = self.command(&format!("inspect --format {{{{.State.Health.Status}}}} {replica}"));
            if status == expected { Ok(()) } else { Err(status) }
        });
    }

    #[track_caller]
    pub(crate) fn address(&self, container: &str) -> IpAddr {
        let format = "{{.NetworkSettings.Networks.shop.IPAddress}}";
        self.command(&format!("inspect --format {format} {container}")).parse().expect("an address")
    }

    /// Starts the daemons and the engine after [`Machine::lose_power`].
    pub(super) fn boot(&self) {
        self.shell("for link in $(ip -brief link show type vxlan | cut -d ' ' -f 1); do ip link delete $link; done");
        self.start_daemons();
        match &self.engine {
            Engine::Docker(docker) => docker.start_after_power_loss(),
            Engine::Podman(_) => {
                // podman notices a reboot by this file. Its locks are in `/dev/shm`, which other tests share.
                fs::remove_file(self.path("scratch/alive")).expect("podman has run");
                self.shell("rm -r /run/runc; mount -t tmpfs tmpfs /dev/shm");
            }
        }
    }
}

impl<'a> Deref for ServiceHost<'a> {
    type Target = Machine<&'a Host>;

    fn deref(&self) -> &Self::Target {
        match &self.engine {
            Engine::Docker(docker) => docker,
            Engine::Podman(podman) => podman,
        }
    }
}
