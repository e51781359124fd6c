//! The machines of the random test, with their daemons and containers, and the switch between them.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::Deref;

use cnm_tests::connectivity::NamedServer;
use cnm_tests::{Host, Running, Sandbox, eventually};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use crate::control_plane::members::Member;

/// The port on which containers answer each other, and the one that they publish.
pub(super) const PORT: u16 = 80;
/// The ingress ports, which every host publishes.
pub(super) const INGRESS_PORTS: [u16; 2] = [8080, 8081];
const CONFIGURATION: &str = "/etc/overlay-agent.toml";

/// A network that can be created with either of two sets of flags.
pub(super) struct Network {
    pub(super) name: &'static str,
    pub(super) flags: [&'static str; 2],
    /// A string that is in the network's file only with the second set of flags.
    mark: &'static str,
}

/// The test's networks. The first has `ingress`, and the last is internal.
pub(super) const NETWORKS: [Network; 3] = [
    Network {
        name: "red",
        flags: [
            "--subnet 10.91.0.0/16 -o ingress -o egressRate=0",
            "--subnet 10.91.0.0/16 -o ingress -o egressRate=7G",
        ],
        mark: "7000000000",
    },
    Network { name: "blue", flags: ["--subnet 10.92.0.0/16 --ipv6", "--subnet 10.192.0.0/16 --ipv6"], mark: "10.192." },
    Network {
        name: "green",
        flags: ["--subnet 10.93.0.0/16 --internal", "--subnet 10.193.0.0/16 --internal"],
        mark: "10.193.",
    },
];

pub(super) struct World {
    pub(super) machines: Vec<Machine>,
    /// The containers that were stopped or lost, the latest last.
    pub(super) removed: Vec<Endpoints>,
    /// How many containers were started.
    pub(super) started: usize,
    /// The switch, which is also the router and the client of published ports.
    pub(super) lan: Host,
}

pub(super) struct Machine {
    pub(super) name: String,
    number: u8,
    /// The last byte of the machine's address.
    pub(super) last: u8,
    pub(super) has_moved: bool,
    /// Whether the machine has ever left the cluster, or was removed from it.
    pub(super) was_outside: bool,
    /// Whether the machine has left the cluster while a fault could keep the other hosts from noticing.
    pub(super) has_left_during_fault: bool,
    /// The running system. `None` while the machine is switched off.
    pub(super) system: Option<System>,
    /// An archive of the machine's files while it is switched off.
    disk: Vec<u8>,
}

/// A machine that runs.
pub(super) struct System {
    pub(super) containers: Vec<Container>,
    pub(super) watcher: Option<Running>,
    /// Commands that end by themselves.
    pub(super) jobs: Vec<Running>,
    pub(super) is_frozen: bool,
    pub(super) member: Member,
}

pub(super) struct Container {
    pub(super) endpoints: Endpoints,
    /// Must be declared before `sandbox`, so that the server ends before its namespace.
    _server: NamedServer,
    pub(super) sandbox: Sandbox,
}

/// How others reach a container.
#[derive(Debug, Clone)]
pub(super) struct Endpoints {
    pub(super) name: String,
    /// The container's addresses by network name. The IPv4 address is first.
    pub(super) addresses: BTreeMap<&'static str, Vec<IpAddr>>,
    pub(super) ingress_port: Option<u16>,
    /// Whether the user has chosen the container's address.
    pub(super) is_requested: bool,
}

impl World {
    /// Creates a cluster without networks.
    pub(super) fn new(count: usize) -> Self {
        let lan = Host::new();
        lan.ip_batch(&["link add lan address 02:00:00:00:00:fe up type bridge", "address add 192.0.2.254/24 dev lan"]);
        lan.run("sysctl -qew net.bridge.bridge-nf-call-iptables=0");
        lan.run("nft add table bridge lan ; add set bridge lan cut { type ifname . ifname ; }");
        lan.run("nft add chain bridge lan forward { type filter hook forward priority 0 ; }");
        lan.run("nft add rule bridge lan forward iifname . oifname @cut drop");

        let machine = |number| {
            let name = format!("h{number}");
            let mut machine = Machine {
                name,
                number,
                last: number,
                has_moved: false,
                was_outside: false,
                has_left_during_fault: false,
                system: None,
                disk: Vec::new(),
            };
            machine.switch_on(&lan);
            machine
        };
        let mut world =
            Self { machines: (1..).take(count).map(machine).collect(), removed: Vec::new(), started: 0, lan };
        world.systems().next().expect("a machine").1.cnm("cluster init");
        world.restart_daemons();
        world.join_all();
        world
    }

    /// Returns the machines that run.
    pub(super) fn systems(&self) -> impl Iterator<Item = (&Machine, &System)> {
        self.machines.iter().filter_map(|machine| Some((machine, machine.system.as_ref()?)))
    }

    pub(super) fn containers(&self) -> impl Iterator<Item = &Container> {
        self.systems().flat_map(|(_, system)| &system.containers)
    }

    /// Does what systemd does: starts the daemons that have ended.
    pub(super) fn restart_daemons(&mut self) {
        self.machines.iter_mut().flat_map(|machine| &mut machine.system).for_each(System::restart_daemons);
    }

    /// Follows the advice of `cnm status` on the machines that were removed from the cluster.
    pub(super) fn join_removed(&self) {
        let is_removed = |system: &System| system.cnm_json("overlay")["removed"] == true;
        let Some((_, sponsor)) = self.systems().find(|(_, system)| !is_removed(system)) else { return };
        for (_, system) in self.systems().filter(|(_, system)| is_removed(system)) {
            system.attempt(&format!("cluster join {}", sponsor.cnm("cluster token")));
        }
    }

    /// Lets the machines that are no members join, if a member can print the token.
    pub(super) fn join_all(&mut self) {
        let sponsor = self.systems().find(|(_, system)| system.is_member() && !system.is_frozen);
        let Some(token) = sponsor.map(|(_, system)| system.cnm("cluster token")) else { return };
        for system in self.machines.iter_mut().flat_map(|machine| &mut machine.system) {
            if !system.is_member() {
                system.cnm(&format!("cluster join {token}"));
                system.restart_daemons();
            }
        }
    }
}

impl Machine {
    pub(super) fn address(&self) -> IpAddr {
        [192, 0, 2, self.last].into()
    }

    /// Starts the machine with its files, unless it runs.
    pub(super) fn switch_on(&mut self, lan: &Host) {
        if self.system.is_some() {
            return;
        }
        let member = Member::new(self.number);
        // Makes /run/netns a mount point now. If `cnm` did it later, earlier sandboxes could not be deleted.
        member.run("ip netns add first");
        member.run("ip netns delete first");
        if !self.disk.is_empty() {
            member.write_file("/run/disk.tar", &self.disk);
            member.run("tar -C / -xf /run/disk.tar");
        }
        let (name, number, namespace) = (&self.name, self.number, member.net_path());
        lan.run(&format!(
            "ip link add {name} master lan up type veth peer name eth0 address 02:00:00:00:00:0{number} netns {namespace}"
        ));
        member.run("ip link set eth0 up");
        self.system =
            Some(System { containers: Vec::new(), watcher: None, jobs: Vec::new(), is_frozen: false, member });
        self.set_address(lan);
    }

    /// Cuts the power. Returns the containers that the machine had.
    pub(super) fn switch_off(&mut self, lan: &Host) -> Vec<Endpoints> {
        let Some(mut system) = self.system.take() else { return Vec::new() };
        lan.run(&format!("ip link delete {}", self.name));
        system.kill_all();
        self.disk =
            system.try_run("tar -C / --ignore-failed-read -c etc/cni etc/overlay-agent.toml var/lib/cni").stdout;
        system.containers.drain(..).map(|container| container.endpoints).collect()
    }

    /// Gives the running machine the address of [`Machine::address`].
    pub(super) fn set_address(&self, lan: &Host) {
        let Some(system) = &self.system else { return };
        system.run("ip -4 address flush dev eth0");
        system.run(&format!("ip address add {}/24 dev eth0", self.address()));
        system.run("ip route add default via 192.0.2.254");
        lan.run("ip neighbour flush dev lan");
    }
}

impl System {
    pub(super) fn is_member(&self) -> bool {
        self.read_file(CONFIGURATION).is_some()
    }

    /// Returns the index of the flags with which this host has created a network, or `None` if it lacks the network.
    pub(super) fn way_of(&self, network: &Network) -> Option<usize> {
        let file = self.read_file(&format!("/etc/cni/net.d/zz-{}.conflist", network.name))?;
        Some(file.contains(network.mark).into())
    }

    /// Runs `cnm`, which may fail during a fault. Returns its output.
    pub(super) fn attempt(&self, line: &str) -> Option<String> {
        let finished = self.try_cnm(line);
        eprintln!("    cnm {line}: {} {}", finished.status, finished.error_text().trim());
        finished.status.success().then(|| finished.text())
    }

    /// Starts a container without a network.
    pub(super) fn create_container(&self, name: &str) -> Container {
        let sandbox = self.sandbox(name);
        let endpoints =
            Endpoints { name: name.to_owned(), addresses: BTreeMap::new(), ingress_port: None, is_requested: false };
        Container { endpoints, _server: NamedServer::start(&sandbox, PORT, name), sandbox }
    }

    /// Tries to connect a container. Returns whether it has worked.
    pub(super) fn attach(&self, to: &mut Endpoints, network: &'static str, port: Option<u16>, flags: &str) -> bool {
        let mapping = |protocol| json!({"hostPort": port, "containerPort": PORT, "protocol": protocol});
        let ports = port.map(|_| format!("--cap {}", json!({"portMappings": [mapping("tcp"), mapping("udp")]})));
        let (name, ports) = (&to.name, ports.unwrap_or_default());
        let line = format!("--json connect {network} {name} -i {network}0 --alias all-{network} {flags} {ports}");
        let Some(result) = self.attempt(&line) else { return false };

        let result: Value = serde_json::from_str(&result).expect("JSON");
        let address = |ip: &Value| ip["address"].as_str()?.split('/').next()?.parse().ok();
        let mut addresses: Vec<IpAddr> = result["ips"].as_array().into_iter().flatten().filter_map(address).collect();
        addresses.sort();
        to.addresses.insert(network, addresses);
        to.is_requested |= flags.contains("--ip");
        to.ingress_port = to.ingress_port.or(port);
        true
    }

    /// Stops the selected containers, and returns them.
    pub(super) fn stop(&mut self, is_selected: impl Fn(&Endpoints) -> bool) -> Vec<Endpoints> {
        let selected: Vec<Container> = self.containers.extract_if(.., |one| is_selected(&one.endpoints)).collect();
        let stop = |container: Container| {
            for network in container.endpoints.addresses.keys() {
                let line = format!("disconnect {network} {}", container.endpoints.name);
                // A runtime repeats a DEL that fails because a frozen process holds a lock.
                if self.is_frozen && self.attempt(&line).is_some() {
                    continue;
                }
                self.thaw();
                self.cnm(&line);
            }
            self.destroy(container)
        };
        selected.into_iter().map(stop).collect()
    }

    /// Deletes the sandbox of a container without DEL.
    pub(super) fn destroy(&self, Container { endpoints, _server: server, sandbox }: Container) -> Endpoints {
        drop(server);
        // Do not use `Host::delete`, which waits until the netns id is free: with the watcher running, the kernel soon
        // reuses the id.
        sandbox.delete();
        endpoints
    }

    /// Waits until the kernel has deleted the veths of destroyed containers.
    pub(super) fn wait_for_deleted_veths(&self) {
        let expected = 1 + self.containers.iter().map(|one| one.endpoints.addresses.len()).sum::<usize>();
        eventually("only eth0 and the veths of running containers exist", || {
            let veths = self.run("ip -brief link show type veth");
            if veths.lines().count() == expected { Ok(()) } else { Err(veths) }
        });
    }

    /// Resumes the frozen daemons.
    pub(super) fn thaw(&mut self) {
        self.agent().into_iter().chain(&self.watcher).for_each(|daemon| daemon.signal(Signal::SIGCONT));
        self.is_frozen = false;
    }

    fn restart_daemons(&mut self) {
        let cnm = self.plugins().program("cnm").display().to_string();
        if !self.watcher.as_ref().is_some_and(Running::is_running) {
            self.watcher = Some(self.start("sh", &["-c", &format!("exec {cnm} repair --watch 2>>/run/watcher.log")]));
        }
        if self.agent().is_none() && self.is_member() {
            self.member.start_agent();
            let script =
                format!("for _ in $(seq 60); do {cnm} repair --ingress && break; sleep 2; done >/dev/null 2>&1");
            self.jobs.push(self.member.start("sh", &["-c", &script]));
        }
    }

    fn kill_all(&mut self) {
        self.watcher.iter().chain(&self.jobs).for_each(|process| process.signal(Signal::SIGKILL));
        eventually("all processes have ended", || {
            self.kill_processes("");
            Some(()).filter(|()| self.processes().is_empty()).ok_or_else(|| format!("{:?}", self.processes()))
        });
    }
}

impl Deref for System {
    type Target = Member;

    fn deref(&self) -> &Member {
        &self.member
    }
}

impl Drop for System {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for command in ["status", "overlay"] {
                eprintln!("cnm {command}\n{}", self.try_cnm(command).text());
            }
            eprintln!("{}", self.try_run("tail -n 40 /run/agent.log /run/watcher.log").text());
        }
        self.kill_all();
    }
}
