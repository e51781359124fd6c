//! An overlay and the routed pod network across two hosts: what packets cost against the wirings of flannel and
//! kindnet, and how soon a new container of the overlay reaches the other host.

use std::fmt::Write;
use std::net::{Ipv4Addr, SocketAddrV4, TcpListener, TcpStream};
use std::path::{self, PathBuf};
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use pod_routes::{Mode, Node, Nodes, Router, Settings};
use serde_json::{Value, json};

use crate::cases::Paths;
use crate::host::Host;
use crate::process::Invocation;
use crate::traffic::{self, Path, heading, row};

/// The name of this benchmark case in the report.
const CASE: &str = "packets between two hosts";
/// The containers whose first connection is measured.
const NEW_CONTAINERS: usize = 24;
/// The number of overlays on the hosts that have many.
const MANY_OVERLAYS: usize = 30;
/// The first container of the second host.
const SERVER: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(10, 94, 2, 2), 80);
/// A connection that takes this long has lost a packet: TCP and ARP retransmit after a second.
const STALL: Duration = Duration::from_millis(900);

/// Whether each pod has a host port. The measured connections never use it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum HostPort {
    None,
    Published,
}

/// Two hosts with `overlay-agent`, and a container on each.
struct Overlay {
    hosts: [Host; 2],
    agents: Vec<Child>,
    cnm: PathBuf,
    /// How long `cnm connect` took for the first container of the first host.
    first_connect: Duration,
}

/// Measures the overlay and the routed pod network, and returns the tables.
///
/// # Errors
/// If a set-up fails.
pub fn run(paths: &Paths) -> Result<String> {
    let Paths { ours, reference, .. } = paths;
    let (overlay, flannel) = (Overlay::start(ours, 1)?, wire_like_flannel(reference, HostPort::Published)?);
    let crowded = Overlay::start(ours, MANY_OVERLAYS)?;

    let mut table = heading(CASE);
    for filter in [0, 1] {
        for host in overlay.hosts.iter().chain(&flannel).chain(&crowded.hosts) {
            host.script(&format!("echo {filter} >/proc/sys/net/bridge/bridge-nf-call-iptables"), "")?;
        }
        let rates = traffic::measure(vec![path(&overlay.hosts)?, path(&flannel)?, path(&crowded.hosts)?])?;
        table += &row(&format!("against flannel's VXLAN, bridge-nf-call-iptables={filter}"), rates[0], rates[1]);
        table += &row(
            &format!("{MANY_OVERLAYS} overlays against one, bridge-nf-call-iptables={filter}"),
            rates[2],
            rates[0],
        );
    }
    drop(crowded);

    table += &compare_pods(paths, HostPort::None)?;
    table += &compare_pods(paths, HostPort::Published)?;

    let stalls = overlay.count_stalls()?;
    writeln!(table, "  first connections, right after `cnm connect`, that stall: {stalls} of {NEW_CONTAINERS}")?;
    writeln!(
        table,
        "  first `cnm connect` of a host, 2 s after `cnm create`: {} ms",
        overlay.first_connect.as_millis()
    )?;
    Ok(table)
}

/// Returns the rows that compare the routed pod network with flannel and kindnet.
fn compare_pods(paths: &Paths, port: HostPort) -> Result<String> {
    let tunnel = route_pods(&paths.ours, Mode::Vxlan, port)?;
    let flannel = wire_like_flannel(&paths.reference, port)?;
    let direct = route_pods(&paths.ours, Mode::Direct, port)?;
    let kindnet = wire_like_kindnet(&paths.reference, port)?;
    let rates = traffic::measure(vec![path(&tunnel)?, path(&flannel)?, path(&direct)?, path(&kindnet)?])?;

    let pods = match port {
        HostPort::None => "pods",
        HostPort::Published => "with a host port",
    };
    let mut rows = row(&format!("{pods}, VXLAN, against flannel's VXLAN"), rates[0], rates[1]);
    rows += &row(&format!("{pods}, direct routes, against kindnet without flowtable"), rates[2], rates[3]);
    Ok(rows)
}

fn connect_hosts(sandboxes: usize) -> Result<[Host; 2]> {
    let hosts = [Host::new(sandboxes)?, Host::new(sandboxes)?];
    hosts[0].connect(&hosts[1])?;
    Ok(hosts)
}

pub(super) fn path([first, second]: &[Host; 2]) -> Result<Path> {
    Ok(Path { client: first.netns(Some(0))?, server: second.netns(Some(0))?, address: SERVER, port: SERVER.port() })
}

impl Overlay {
    /// Starts hosts with that many overlays. The measured one is created last.
    fn start(directory: &path::Path, overlays: usize) -> Result<Self> {
        let (hosts, agent) = (connect_hosts(overlays.max(1 + NEW_CONTAINERS))?, directory.join("overlay-agent"));
        let key = hosts[0].script(&format!("{} --new-key", agent.display()), "")?.output;
        let mut overlay = Self { hosts, agents: Vec::new(), cnm: directory.join("cnm"), first_connect: Duration::ZERO };

        for (host, name) in overlay.hosts.iter().zip(["one", "two"]) {
            let config =
                format!("name = \"{name}\"\nseeds = [\"192.0.2.1\", \"192.0.2.2\"]\nkey = \"{}\"\n", key.trim());
            host.script("umask 077; cat >/run/agent.toml", &config)?;
            let arguments = vec!["--config".into(), "/run/agent.toml".into()];
            let agent = Invocation { program: agent.clone(), arguments, environment: Vec::new(), input: String::new() };
            let mut command = agent.command()?;
            overlay.agents.push(host.run(move || command.stderr(Stdio::null()).spawn())??);
        }

        // Like the network of a Kubernetes node, this network has no resolver.
        let cnm = overlay.cnm.display();
        for host in overlay.hosts.iter().rev() {
            host.script("sleep 2", "")?;
            for number in 1..overlays {
                host.script(
                    &format!("{cnm} create -d overlay --disable-dns --subnet 10.{number}.0.0/16 n{number}"),
                    "",
                )?;
            }
            for number in 1..overlays {
                host.script(&format!("{cnm} connect n{number} sandbox{number}"), "")?;
            }
            host.script(&format!("{cnm} create -d overlay --disable-dns --subnet 10.94.0.0/16 net; sleep 2"), "")?;
            let ports = json!({"portMappings": [{"hostPort": 8080, "containerPort": 80}]});
            overlay.first_connect = host.script(&format!("{cnm} connect net sandbox0 --cap '{ports}'"), "")?.elapsed;
        }
        overlay.hosts[0].script("sleep 1", "")?;
        Ok(overlay)
    }

    /// Connects new containers, and counts those whose first connection to the other host takes a second.
    fn count_stalls(&self) -> Result<usize> {
        let [first, second] = &self.hosts;
        let _listener = second.run_in_sandbox(0, || TcpListener::bind(SERVER))??;
        let mut stalls = 0;
        for sandbox in 1..=NEW_CONTAINERS {
            first.script(&format!("sleep 0.1; exec {} connect net sandbox{sandbox}", self.cnm.display()), "")?;
            let connect = || {
                let start = Instant::now();
                TcpStream::connect_timeout(&SERVER.into(), 5 * STALL).map(|_| start.elapsed())
            };
            stalls +=
                usize::from(first.run_in_sandbox(sandbox, connect)?.context("connect to the other host")? > STALL);
        }
        Ok(stalls)
    }
}

impl Drop for Overlay {
    fn drop(&mut self) {
        for agent in &mut self.agents {
            // Ignore errors: the agent may have exited already.
            let _ = agent.kill().and_then(|()| agent.wait());
        }
    }
}

/// Creates two hosts with the links, routes and rules that flannel creates: the reference plugins `bridge` and
/// `portmap`, a VXLAN device with a route to the other host's subnet, masquerading, and two accept rules.
pub(super) fn wire_like_flannel(reference: &path::Path, port: HostPort) -> Result<[Host; 2]> {
    let hosts = connect_hosts(1)?;
    for (host, (own, other)) in hosts.iter().zip([(1, 2), (2, 1)]) {
        attach(
            host,
            reference,
            own,
            port,
            json!({"type": "bridge", "isDefaultGateway": true, "hairpinMode": true, "mtu": 1450}),
        )?;

        let (all, subnet) = ("10.94.0.0/16", format!("10.94.{own}.0/24"));
        let script = format!(
            "ip link add vx address 02:00:00:00:00:0{own} mtu 1450 up type vxlan id 1 local 192.0.2.{own} dev eth0 dstport 8472 nolearning
             ip address add 10.94.{own}.0/32 dev vx
             ip neighbour add 10.94.{other}.0 lladdr 02:00:00:00:00:0{other} dev vx
             bridge fdb add 02:00:00:00:00:0{other} dev vx dst 192.0.2.{other} self
             ip route add 10.94.{other}.0/24 via 10.94.{other}.0 dev vx onlink
             iptables -N OVERLAY; iptables -A FORWARD -j OVERLAY
             for side in -s -d; do iptables -A OVERLAY $side {all} -j ACCEPT; done
             iptables -t nat -N OVERLAY; iptables -t nat -A POSTROUTING -j OVERLAY
             for match in '-m mark --mark 0x4000/0x4000' '-s {subnet} -d {all}' '-s {all} -d {subnet}' '! -s {all} -d {subnet}'; do
                 iptables -t nat -A OVERLAY $match -j RETURN
             done
             for match in '-s {all} ! -d 224.0.0.0/4' '! -s {all} -d {all}'; do
                 iptables -t nat -A OVERLAY $match -j MASQUERADE --random-fully
             done"
        );
        host.script(&script, "")?;
    }
    Ok(hosts)
}

/// Connects the first sandbox of host `number` with a plugin from the directory `plugins`.
fn attach(host: &Host, plugins: &path::Path, number: u8, port: HostPort, mut conf: Value) -> Result<()> {
    let add = |mut conf: Value| {
        (conf["cniVersion"], conf["name"]) = ("1.0.0".into(), "net".into());
        let variables = "CNI_COMMAND=ADD CNI_CONTAINERID=c CNI_NETNS=/run/netns/sandbox0 CNI_IFNAME=eth0";
        let plugin = conf["type"].as_str().unwrap_or_default();
        host.script(&format!("{variables} CNI_PATH={0} {0}/{plugin}", plugins.display()), &conf.to_string())
    };
    let routes = Vec::from_iter((conf["type"] == "ptp").then(|| json!({"dst": "0.0.0.0/0"})));
    conf["ipam"] = json!({"type": "host-local", "subnet": format!("10.94.{number}.0/24"), "routes": routes});
    let result: Value = serde_json::from_str(&add(conf)?.output)?;
    ensure!(result["ips"][0]["address"] == format!("10.94.{number}.2/24"), "another address: {result}");
    if port == HostPort::None {
        return Ok(());
    }
    let ports = json!({"portMappings": [{"hostPort": 8080, "containerPort": 80, "protocol": "tcp"}]});
    add(json!({"type": "portmap", "runtimeConfig": ports, "prevResult": result})).map(drop)
}

/// Creates two nodes with cnm's routed pod network.
pub(super) fn route_pods(plugins: &path::Path, mode: Mode, port: HostPort) -> Result<[Host; 2]> {
    let (hosts, mut nodes) = (connect_hosts(1)?, Nodes::new());
    for number in [1, 2] {
        let (addresses, pod_cidrs) = (vec![[192, 0, 2, number].into()], vec![format!("10.94.{number}.0/24").parse()?]);
        nodes.insert(number.to_string(), Node { addresses, pod_cidrs, ..Node::default() });
    }
    // Synchronize the first node again after the second node has advertised itself.
    for number in [1, 2, 1] {
        let (settings, known) = (Settings { node: number.to_string(), mode, ..Settings::default() }, nodes.clone());
        let advertisement = hosts[number - 1].run(move || {
            let mut router = Router::new(settings, known)?;
            router.synchronize()?;
            anyhow::Ok(router.wiring().map(|wiring| wiring.advertisement.clone()))
        })??;
        nodes.entry(number.to_string()).or_default().advertisement = advertisement;
    }
    for (host, number) in hosts.iter().zip(1..) {
        attach(host, plugins, number, port, json!({"type": "ptp", "mtu": 1450}))?;
    }
    Ok(hosts)
}

/// Creates two hosts with what kindnet creates: the reference plugins `ptp` and `portmap`, a direct route, and
/// masquerading.
pub(super) fn wire_like_kindnet(reference: &path::Path, port: HostPort) -> Result<[Host; 2]> {
    let hosts = connect_hosts(1)?;
    for (host, (own, other)) in hosts.iter().zip([(1, 2), (2, 1)]) {
        attach(host, reference, own, port, json!({"type": "ptp", "mtu": 1500}))?;
        let script = format!(
            "ip route add 10.94.{other}.0/24 via 192.0.2.{other}
             iptables -t nat -N PODS; iptables -t nat -A POSTROUTING -m addrtype ! --dst-type LOCAL -j PODS
             iptables -t nat -A PODS -d 10.94.0.0/16 -j RETURN; iptables -t nat -A PODS -j MASQUERADE"
        );
        host.script(&script, "")?;
    }
    Ok(hosts)
}
