//! What packets cost with the fast path, against kindnet with its flowtable, flannel and the reference plugins.
//!
//! It runs in a virtual machine whose clocks count instructions.

use std::net::{Ipv4Addr, TcpListener, TcpStream, UdpSocket};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use fast_path::{FastPath, HostKind, State};
use pod_routes::Mode;

use super::two_hosts::{HostPort, path, route_pods, wire_like_flannel, wire_like_kindnet};
use super::{PATHS, Site};
use crate::cases::Paths;
use crate::host::Host;
use crate::network::{Chain, Implementation};
use crate::traffic::{count_instructions, exchange, heading, row};

/// What kindnet does by default: connections between any interfaces take a flowtable from their 21st packet on.
const KINDNET_FLOWTABLE: &str = r#"
    devices=$(ip -o link | awk -F '[:@ ]+' '$2 != "lo" { print $2 }' | paste -sd ,)
    nft -f - <<END
table inet kindnet {
    set links { type ifname; elements = { $devices }; }
    flowtable cache { hook ingress priority 5; devices = { $devices }; }
    chain forward {
        type filter hook forward priority -150;
        iifname != @links return
        oifname != @links return
        ct state established ct packets > 20 flow add @cache counter
    }
}
END"#;
/// The tracked connections of the busy node, and those among them that carry requests.
const CONNECTIONS: u16 = 50_000;
const ACTIVE_CONNECTIONS: usize = 200;
const BUSY_SECONDS: usize = 4;

/// Measures all set-ups, and returns the table.
///
/// # Errors
/// If a set-up fails, or the kernel has no flowtables.
pub fn run(paths: &Paths) -> Result<String> {
    let table = heading("fast path").replace("per CPU second ", "per instruction");
    Ok(table + &compare_pods(paths)? + &compare_ports(paths)? + &compare_busy_nodes(paths)?)
}

fn start(host: &Host, kind: HostKind) -> Result<FastPath> {
    let fast_path = host.run(move || FastPath::start(kind))??;
    host.script("sleep 3", "")?;
    let state = host.run(move || fast_path::examine(kind))??;
    ensure!(state == State::On, "the fast path is not on: {state:?}");
    Ok(fast_path)
}

fn start_on_nodes(nodes: &[Host]) -> Result<Vec<FastPath>> {
    nodes.iter().map(|node| start(node, HostKind::KubernetesNode)).collect()
}

fn compare_pods(Paths { ours, reference, .. }: &Paths) -> Result<String> {
    let direct = route_pods(ours, Mode::Direct, HostPort::None)?;
    let without = route_pods(ours, Mode::Direct, HostPort::None)?;
    let tunnel = route_pods(ours, Mode::Vxlan, HostPort::None)?;
    let kindnet = wire_like_kindnet(reference, HostPort::None)?;
    let flannel = wire_like_flannel(reference, HostPort::None)?;
    kindnet.iter().try_for_each(|node| node.script(KINDNET_FLOWTABLE, "").map(drop))?;
    let _fast_paths = (start_on_nodes(&direct)?, start_on_nodes(&tunnel)?);

    let all = [&direct, &without, &tunnel, &kindnet, &flannel];
    let rates = count_instructions(all.into_iter().map(path).collect::<Result<_>>()?)?;
    Ok(row("pods, direct routes, against kindnet", rates[0], rates[3])
        + &row("pods, direct routes, against cnm without the fast path", rates[0], rates[1])
        + &row("pods, VXLAN, against flannel's VXLAN", rates[2], rates[4]))
}

fn compare_ports(Paths { ours, reference, .. }: &Paths) -> Result<String> {
    let ours = Site::new(2)?.with_cnm(ours, Chain::Podman)?;
    let reference = Site::new(2)?.with_plugins(Implementation::Reference, reference, Chain::Podman)?;
    ours.host.script("mkdir -p /etc/cni; cat >/etc/cni/cnm-firewall.json", r#"{"fastPath": true}"#)?;
    let _fast_path = start(&ours.host, HostKind::Other)?;

    let mut rows = String::new();
    for (name, select_path) in &PATHS[1..] {
        let rates = count_instructions(vec![select_path(&ours)?, select_path(&reference)?])?;
        rows += &row(&format!("{name}, against the reference plugins"), rates[0], rates[1]);
    }
    Ok(rows)
}

/// Counts all instructions of the machine, including the daemon's and the kernel workers'.
fn compare_busy_nodes(paths: &Paths) -> Result<String> {
    let nodes = route_pods(&paths.ours, Mode::Direct, HostPort::None)?;
    nodes[0].script("nft add table ip kube-proxy; sysctl -qw net.netfilter.nf_conntrack_udp_timeout=900", "")?;
    nodes[0].run(|| {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
        (1..=CONNECTIONS).try_for_each(|port| socket.send_to(b"", ("127.0.0.2", port)).map(drop))
    })??;
    let server = path(&nodes)?.address;
    let listener = nodes[1].run_in_sandbox(0, move || TcpListener::bind(server))??;
    let mut connections = Vec::new();
    for _ in 0..ACTIVE_CONNECTIONS {
        connections.push((nodes[0].run_in_sandbox(0, move || TcpStream::connect(server))??, listener.accept()?.0));
    }

    let count_requests = || {
        let mut requests = 0.0;
        for second in 0..BUSY_SECONDS {
            let begin = Instant::now();
            nodes[0].script(
                &format!(
                    "nft 'add chain ip kube-proxy service-{second}; add rule ip kube-proxy service-{second} accept'"
                ),
                "",
            )?;
            while begin.elapsed() < Duration::from_secs(1) {
                connections.iter().try_for_each(exchange)?;
                requests += 1.0;
            }
        }
        anyhow::Ok(requests)
    };
    let without: f64 = count_requests()?;
    let _fast_paths = start_on_nodes(&nodes)?;
    let with = count_requests()?;

    Ok(format!("  {:<62} {:>9.2}\n", "a busy node, against itself without the fast path", with / without))
}
