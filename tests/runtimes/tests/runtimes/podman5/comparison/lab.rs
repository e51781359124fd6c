//! A host with podman on a LAN, which runs the cases with one driver.

use cnm_runtime_tests::{LOOKUP_VOLUME, install_lookup_programs};
use cnm_tests::{Finished, Lan, Namespace, Running, eventually};
use serde_json::Value;

use super::observations::{Container, Observations};
use crate::podman5::engine::Engine;

/// The user that runs podman, and for a rootless user the port forwarder.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum User {
    Root,
    Rootless,
    /// With `rootless_port_forwarder = "pasta"`.
    RootlessWithPasta,
}

impl User {
    /// Returns the words by which the table of differences names this user.
    pub(super) const fn words(self) -> &'static [&'static str] {
        match self {
            Self::Root => &["root"],
            Self::Rootless => &["rootless"],
            Self::RootlessWithPasta => &["rootless", "pasta"],
        }
    }
}

pub(super) struct Lab {
    _servers: Vec<Running>,
    lan: Lan,
    engine: Engine,
    driver: String,
}

impl Lab {
    pub(super) fn new(driver: &str, user: User, cases: &[String]) -> Self {
        let engine = match user {
            User::Root => Engine::root(),
            User::Rootless | User::RootlessWithPasta => Engine::rootless(),
        };
        if user == User::RootlessWithPasta {
            let settings = "[network]\nrootless_port_forwarder = \"pasta\"\n";
            engine.write_file("/etc/containers/containers.conf.d/pasta.conf", settings);
        }

        install_lookup_programs(&engine);
        engine.write_file("/srv/build/Containerfile", CONTAINERFILE);

        let lan = Lan::new(&engine);
        lan.station.run("ip route add 10.7.0.0/16 via 10.1.2.10");
        engine.write_file("/etc/resolv.conf", "nameserver 10.1.2.1\nsearch home.example\n");
        if cases.iter().any(|case| case.contains("br-lan")) {
            engine.shell(MOVE_TO_BRIDGE);
        }

        let dhcp = ["--dhcp-range=10.1.2.100,10.1.2.199,1h", "--dhcp-leasefile=/run/dnsmasq.leases", "--no-ping"];
        let servers = vec![start_dnsmasq(&lan.router, 1, &dhcp), start_dnsmasq(&lan.station, 20, &[])];
        if user == User::Root && !driver.starts_with("cnm-") {
            engine.shell("/usr/lib/podman/netavark dhcp-proxy --activity-timeout 0 >/dev/null 2>&1 &");
            eventually("netavark's DHCP client listens", || {
                let output = engine.try_run("test -S /run/podman/nv-proxy.sock");
                if output.status.success() { Ok(()) } else { Err("no socket".to_owned()) }
            });
        }
        Self { _servers: servers, lan, engine, driver: driver.to_owned() }
    }

    /// Returns podman's major version.
    pub(super) fn version(&self) -> String {
        let version = self.engine.try_command("version --format {{.Client.Version}}").expect_success();
        version.split('.').next().expect("a number").to_owned()
    }

    /// Runs a case until a step fails, and observes its containers.
    pub(super) fn run(&self, number: usize, case: &str) -> Observations {
        // podman's macvlan does not announce a container that has the address of an earlier case's container.
        for machine in [&self.lan.router, &self.lan.station] {
            machine.run("ip neighbour flush all");
        }

        let mut observations = Observations::default();
        let mut steps = Vec::from_iter(case.split("; "));
        if !steps.iter().any(|step| step.starts_with("peer")) {
            steps.push("peer");
        }

        // The address of `web` before its last restart.
        let mut earlier = None;
        for step in steps {
            if ["restart", "stop", "network reload"].iter().any(|verb| step.starts_with(verb)) {
                earlier = self.containers().into_iter().find(|container| container.name == "web");
            }
            let output = self.run_step(number, step);
            observations.add_step(step, &output);
            if !output.status.success() {
                break;
            }
        }
        observations.add_containers(case, &self.engine, &self.lan, &self.containers(), earlier.as_ref());
        observations
    }

    /// Removes all pods, containers and networks.
    pub(super) fn remove_all(&self) -> Result<(), String> {
        for line in ["pod rm --all --force --time 0", "rm --all --force --time 0", "network prune --force"] {
            let output = self.engine.try_command(line);
            if !output.status.success() {
                return Err(output.error_text());
            }
        }
        Ok(())
    }

    fn run_step(&self, number: usize, step: &str) -> Finished {
        let (verb, flags) = step.split_once(' ').unwrap_or((step, ""));
        let cgroup = self.engine.control_group_option();
        let line = match verb {
            "build" => format!("build {cgroup} {LOOKUP_VOLUME} {BUILD_OPTIONS} {flags} /srv/build"),
            "pod" => format!("{step} {cgroup} --share net --infra-image local/busybox --infra-command /bin/pause"),
            "host" => return self.engine.try_shell(flags),
            "masquerade" => {
                let peer = self.containers().pop().expect("the container peer");
                return peer.sandbox.try_run(MASQUERADE);
            }
            "create" => format!("network create -d DRIVER {flags} NET"),
            "run" | "peer" => {
                let name = if verb == "run" { "web" } else { "peer" };
                let network =
                    if flags.contains("--network ") || flags.contains("--pod") { "" } else { "--network NET" };
                format!(
                    "run --detach {cgroup} {LOOKUP_VOLUME} --name {name} {network} {flags} local/busybox sleep 1000"
                )
            }
            _ => step.to_owned(),
        };
        let line = line.replace("NET", &format!("net{number}")).replace("OTHER", &format!("other{number}"));
        self.engine.try_command(&line.replace("DRIVER", &self.driver))
    }

    /// Returns the running containers.
    fn containers(&self) -> Vec<Container> {
        // The command fails if a container is missing, but still prints the other one.
        let text = self.engine.try_command("inspect --type container web peer").text();
        let mut documents: Vec<Value> = serde_json::from_str(&text).expect("a list of containers");
        documents.retain(|document| document["State"]["Running"] == true);
        documents.into_iter().map(|document| Container::open(&self.engine, document)).collect()
    }
}

const BUILD_OPTIONS: &str = "--pull=never --no-cache --ulimit nofile=1024:1024 --ulimit nproc=1024:1024";

/// A build whose steps resolve names with both C libraries.
const CONTAINERFILE: &str = "FROM localhost/local/busybox
RUN /lookup/glibc outside.example peer nobody
RUN /lookup/musl outside.example peer nobody
";

const MASQUERADE: &str =
    "nft add table ip vpn ; add chain ip vpn out { type nat hook postrouting priority 100 ; masquerade ; }";

/// Makes `eth0` a port of the bridge `br-lan`, which gets the host's IPv4 address.
const MOVE_TO_BRIDGE: &str = "ip link add br-lan up type bridge; ip addr flush eth0; ip link set eth0 master br-lan
ip addr add 10.1.2.10/24 dev br-lan; ip route add default via 10.1.2.1";

/// Starts a DNS server on the machine 10.1.2.`last`. Its responses end in `last`, and so show which server was asked.
fn start_dnsmasq(machine: &Namespace, last: u8, more_arguments: &[&str]) -> Running {
    let records = format!("--host-record=outside.example,printer.home.example,scanner.lan.example,192.0.2.{last}");
    let mut arguments = vec!["--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--user=root"];
    arguments.extend(["--log-facility=/dev/null", "--local=/#/", &records]);
    let server = machine.start("dnsmasq", &[&arguments, more_arguments].concat());
    eventually("dnsmasq responds", || machine.resolve([10, 1, 2, last].into(), "outside.example"));
    server
}
