//! One host: its installation, its boot, and what its runtimes say about their containers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;
use std::{env, fs};

use cnm_runtime_tests::{Machine, Systemd};
use cnm_tests::{Host, Lan, Plugins, Root, Sandbox, find_tool};
use serde_json::{Value, json};

use crate::model::{Container, Model};
use crate::network::{NETWORKS, Network, REFERENCE_PLUGINS, ROUTER, host_address};
use crate::step::{NAMES, Name};

/// This test program on the host, which is the containers' server.
pub(super) const SERVER_PROGRAM: &str = "/srv/soak";

/// Creates the image `empty`, whose containers mount the host's `/usr`, and prepares ufw and the services.
const SET_UP: &str = r"
chmod -R +x /srv /usr/local/bin/cnitool
sed -i s/cgroupfs/systemd/ /etc/containers/containers.conf
mkdir -p /tmp/image/etc
ln -s usr/bin usr/lib usr/lib64 /tmp/image
tar -C /tmp/image -c . | podman import --quiet - empty
sed -i 's/^LOGLEVEL=.*/LOGLEVEL=off/' /etc/ufw/ufw.conf
ufw allow 4789,4794/udp
";

/// Starts the units that a real host has enabled. The test's systemd boots only to `sysinit.target`.
const START_SERVICES: &str = r"
mount --make-rshared /
systemctl start ufw podman-restart $(ls /etc/systemd/system/multi-user.target.wants | grep -e ^cnm -e ^overlay)
";

/// Lists what cnm could leave on a host, one object in each line.
const LIST_STATE: &str = r"
ip -brief link | sed 's/[@ ].*//; s/^/link /'
ip route show table all | sed 's/^/route /'
{ ip rule; ip -6 rule; } | sed 's/^/rule /'
nft list tables
nft --stateless list ruleset 2>/dev/null | grep -E 'elements|CN[IM]-|cnm[ -]' || true
cat /proc/[0-9]*/comm 2>/dev/null | grep -E 'cnm|overlay|conmon|aardvark' | sed 's/^/process /'
find /etc/cni /opt/cni /var/lib/cni /var/lib/cnm /run/cni /run/cnm* /run/overlay* /run/netns ! -type d 2>/dev/null || true
systemctl --failed --no-legend
";

pub(super) type PowerOff = fn(Systemd) -> Machine;

pub(super) struct Site {
    pub(super) index: usize,
    pub(super) systemd: Systemd,
    /// The lines of [`LIST_STATE`] before cnm was installed.
    pub(super) initial_state: BTreeSet<String>,
}

/// A running container, as its runtime describes it.
pub(super) struct Process {
    pub(super) host: usize,
    pub(super) pid: i64,
    pub(super) addresses: BTreeMap<Network, Vec<IpAddr>>,
    /// The servers in its `resolv.conf`.
    pub(super) dns_servers: Vec<IpAddr>,
}

impl Site {
    /// Creates a host in the LAN.
    pub(super) fn connect(lan: &Lan, index: usize) -> Host {
        let host = Host::with_root(&Root::debian_13());
        lan.connect(&host, host_address(index).octets()[3]);
        host.run(&format!("ip route add default via {ROUTER}"));
        host
    }

    /// Boots the host, and installs the `old` binaries. The `new` ones wait in `/root/new`.
    pub(super) fn install(host: Host, index: usize, old: &Plugins, new: &Plugins) -> Self {
        old.copy_to(&host, "/root/old");
        new.copy_to(&host, "/root/new");
        let copy = |source: PathBuf, path: &str| host.write_file(path, fs::read(source).expect("read a program"));
        copy(env::current_exe().expect("the path of this program"), SERVER_PROGRAM);
        copy(find_tool("cnitool"), "/usr/local/bin/cnitool");
        // The CHECK of Debian 13's `portmap` always fails.
        for plugin in ["bridge", "host-local", "portmap", "firewall"] {
            copy(
                Root::debian_sid().directory().join("usr/lib/cni").join(plugin),
                &format!("{REFERENCE_PLUGINS}/{plugin}"),
            );
        }
        for (number, network) in NETWORKS.iter().enumerate().filter(|(_, network)| network.is_of_cnitool()) {
            host.write_file(&format!("/etc/cni/net.d/{}.conflist", network.name), write_conflist(network.name, number));
        }

        let systemd = Systemd::with_engines(host, &format!("h{}", index + 1));
        systemd.machine().write_file("/etc/resolv.conf", format!("nameserver {ROUTER}\n"));
        let mut site = Self { index, systemd, initial_state: BTreeSet::new() };
        site.run(SET_UP).expect("the set-up");
        site.initial_state = site.list_state().expect("the host's state");
        site.run("/root/old/cnm install").expect("the installation");
        site.start_services().expect("the services");
        site
    }

    pub(super) fn reboot(self, power_off: PowerOff) -> Self {
        let site = Self { systemd: self.systemd.reboot(power_off), ..self };
        site.systemd.run(&format!("hostname h{}", site.index + 1));
        site
    }

    pub(super) fn start_services(&self) -> Result<(), String> {
        self.run(START_SERVICES).map(drop)
    }

    /// Runs a script, and returns its output.
    pub(super) fn run(&self, script: &str) -> Result<String, String> {
        let finished = self.systemd.try_shell(script);
        if finished.status.success() {
            return Ok(finished.text());
        }
        Err(format!("on host {}: {}\n{}{}", self.index + 1, script.trim(), finished.text(), finished.error_text()))
    }

    pub(super) fn list_state(&self) -> Result<BTreeSet<String>, String> {
        Ok(self.run(LIST_STATE)?.lines().map(|line| Vec::from_iter(line.split_whitespace()).join(" ")).collect())
    }

    pub(super) fn open_sandbox(&self, name: &str, pid: i64) -> Sandbox {
        self.systemd.sandbox_of_process(name, pid)
    }

    /// Returns the running containers. Fails if they or their networks differ from the model.
    pub(super) fn inspect(&self, model: &Model) -> Result<BTreeMap<Name, Process>, String> {
        let mut processes = self.inspect_podman(model)?;
        for container in model.running_on(self.index).filter(|container| container.is_of_cnitool()) {
            processes.insert(container.name, self.inspect_unit(container)?);
        }

        let seen =
            Vec::from_iter(processes.iter().map(|(name, one)| (*name, Vec::from_iter(one.addresses.keys().copied()))));
        let expected =
            Vec::from_iter(model.running_on(self.index).map(|one| (one.name, Vec::from_iter(one.networks()))));
        if seen != expected {
            return Err(format!("host {} runs {seen:?}, not {expected:?}", self.index + 1));
        }
        Ok(processes)
    }

    fn inspect_podman(&self, model: &Model) -> Result<BTreeMap<Name, Process>, String> {
        let names =
            model.containers.values().filter(|container| container.host == self.index && !container.is_of_cnitool());
        let names = Vec::from_iter(names.map(|container| container.name)).join(" ");
        if names.is_empty() {
            return Ok(BTreeMap::new());
        }
        let inspections: Vec<Value> =
            serde_json::from_str(&self.run(&format!("podman container inspect {names}"))?).expect("podman prints JSON");

        let mut processes = BTreeMap::new();
        for inspection in inspections.iter().filter(|inspection| inspection["State"]["Running"] == true) {
            let mut addresses = BTreeMap::<_, Vec<_>>::new();
            for network in NETWORKS {
                let settings = &inspection["NetworkSettings"]["Networks"][network.name];
                for address in
                    ["IPAddress", "GlobalIPv6Address"].iter().filter_map(|key| settings[key].as_str()?.parse().ok())
                {
                    addresses.entry(network).or_default().push(address);
                }
            }
            let path = inspection["ResolvConfPath"].as_str().expect("a resolv.conf");
            let resolv_conf = self.systemd.machine().read_file(path).unwrap_or_default();
            let dns_servers =
                resolv_conf.lines().filter_map(|line| line.strip_prefix("nameserver ")?.parse().ok()).collect();

            let name = NAMES.into_iter().find(|name| inspection["Name"] == *name).expect("a name of the model");
            let pid = inspection["State"]["Pid"].as_i64().expect("a process id");
            processes.insert(name, Process { host: self.index, pid, addresses, dns_servers });
        }
        Ok(processes)
    }

    /// Describes a container of cnitool. Its interfaces have the names of their networks.
    fn inspect_unit(&self, container: &Container) -> Result<Process, String> {
        let pid = self.run(&format!("systemctl show --value --property MainPID {}", container.name))?;
        let pid = pid.trim().parse().expect("a process id");
        let sandbox = self.open_sandbox(container.name, pid);
        let list_addresses =
            |network: Network| sandbox.addresses(network.name).iter().map(|one| one.address.addr()).collect();
        let addresses = container.networks().map(|network| (network, list_addresses(network))).collect();
        Ok(Process { host: self.index, pid, addresses, dns_servers: Vec::new() })
    }
}

/// Returns a network for cnitool. With a gateway in the route, cnm's plugins keep its metric, like the reference.
fn write_conflist(name: &str, number: usize) -> String {
    let routes = json!([{"dst": "0.0.0.0/0", "gw": format!("10.7.{number}.1")}]);
    let ipam = json!({"type": "host-local", "subnet": format!("10.7.{number}.0/24"), "routes": routes});
    let bridge =
        json!({"type": "bridge", "bridge": format!("br-{name}"), "isGateway": true, "ipMasq": true, "ipam": ipam});
    let portmap = json!({"type": "portmap", "capabilities": {"portMappings": true}});
    json!({"cniVersion": "1.0.0", "name": name, "plugins": [bridge, portmap, {"type": "firewall"}]}).to_string()
}
