//! Checks who has accepted the probe. The kernel completes a handshake for any listening socket, even if its program
//! only passes connections on, only reserves the port, or is frozen.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use cni_protocol::Error;
use cni_runtime::runtime::is_rootless_podman;
use packet_trace::{Cause, CauseKind, Protocol, Report, Source, Step, StepKind};
use system::file::is_same_file;
use system::running::RunningProcess;

use crate::trace::inventory::{KnownContainer, State};
use crate::trace::prober::Prober;
use crate::trace::remedy::Correctable;

/// The programs that bind a published port only to reserve it. They leave its connections to the firewall's NAT.
const PORT_HOLDERS: [&str; 5] = ["conmon", "dockerd", "crio", "podman", "sleep"];
/// The programs that only pass connections on, to a destination that the trace does not know. The kernel cuts a
/// program's name to 15 characters, and pasta adds its CPU's features.
const RELAYS: [&str; 8] =
    ["rootlessport", "rootlesskit", "pasta", "passt", "slirp4netns", "gvproxy", "kubectl", "systemd-socket-"];
/// The programs that take over connections by a redirection in the firewall.
const TRANSPARENT_PROXIES: [&str; 6] = ["envoy", "linkerd2-proxy", "ztunnel", "squid", "redsocks", "tor"];

/// Corrects the report of a probe that has reached a socket, if that socket's program is no running server.
pub(super) fn examine_receiver(prober: &Prober<'_>, destination: SocketAddr, report: &mut Report) -> Result<(), Error> {
    let protocol = prober.options.to.protocol;
    // If `docker-proxy` gets an ICMP error for a UDP probe, the probe seems to have been refused at the proxy.
    let has_passed_firewalls = report.cause.as_ref().is_none_or(|cause| cause.kind == CauseKind::Server);
    let (Some(delivery), true) = (report.delivery.clone(), has_passed_firewalls && protocol != Protocol::Icmp) else {
        return Ok(());
    };
    let container = delivery.netns.as_ref().and_then(|netns| prober.inventory.in_netns(netns));
    let namespace = container.map(KnownContainer::open).transpose()?;
    let mut listeners = namespace.as_ref().unwrap_or(prober.host).listeners(protocol);
    listeners.retain(|listener| listener.accepts(delivery.destination));
    // The kernel prefers the socket with an exact address, and then the one of the packet's family.
    listeners.sort_by_key(|socket| {
        (socket.address.ip().is_unspecified(), socket.address.is_ipv6() != destination.is_ipv6())
    });
    let process = listeners.first().and_then(|listener| listener.find_process());
    let program = process.as_ref().and_then(|process| process.status("Name")).unwrap_or_default();

    // Inside a container, `docker-proxy` belongs to another Docker, whose addresses mean nothing on the host.
    if container.is_none()
        && program == "docker-proxy"
        && let Some(target) = process.as_ref().and_then(|proxy| parse_target(&proxy.arguments()))
    {
        return follow(prober, destination, target, report);
    }
    if report.cause.is_some() {
        return Ok(());
    }

    let publisher = if container.is_none() { prober.find_publisher(destination) } else { None };
    let is_redirected = delivery.destination != destination;
    let unknown = |text: String| Some(Cause::new(CauseKind::Unknown, text));
    report.cause = if publisher.is_some() && PORT_HOLDERS.contains(&program.as_str()) {
        Some(Cause::new(CauseKind::Server, format!("{program} holds the port on the host, but accepts no connection")))
    } else if program == "docker-proxy"
        || RELAYS.iter().any(|relay| program.starts_with(relay))
        || is_redirected && TRANSPARENT_PROXIES.contains(&program.as_str())
    {
        unknown(format!("the proxy {program} has accepted the connection, and cnm cannot follow it further"))
    } else if let (Some(KnownContainer { name, .. }), None) = (publisher, &process) {
        unknown(format!("a socket of the host has accepted the connection, which may be a proxy for {name}"))
    } else {
        process.and_then(|process| explain_frozen_server(prober, &process))
    };
    if is_rootless_podman() && !matches!(prober.source, Source::Container(..)) {
        report.blind.push("the real host and its port forwarder, which are outside rootless podman's namespace".into());
    }
    Ok(())
}

/// Returns the address to which `docker-proxy` forwards, from its arguments.
fn parse_target(arguments: &[String]) -> Option<SocketAddr> {
    let value = |option: &str| arguments.iter().skip_while(|word| *word != option).nth(1);
    Some(SocketAddr::new(value("-container-ip")?.parse::<IpAddr>().ok()?, value("-container-port")?.parse().ok()?))
}

/// Traces the connection that `docker-proxy` opens from the host to `target`, and appends it to the report.
fn follow(prober: &Prober<'_>, destination: SocketAddr, target: SocketAddr, report: &mut Report) -> Result<(), Error> {
    let server = prober.inventory.with_address(target.ip());
    let name = server.map_or_else(|| target.to_string(), |server| format!("{} ({target})", server.name));
    let mut second = prober.probe(&Source::Host(None), target)?;
    if second.delivery.as_ref().is_some_and(|delivery| delivery.netns.is_some()) {
        examine_receiver(prober, destination, &mut second)?;
    }

    let mut steps = std::mem::take(&mut report.steps);
    steps.push(Step::new(StepKind::Proxy, format!("published port: docker-proxy connects to {name}")));
    steps.append(&mut second.steps);
    second.blind.retain(|spot| !report.blind.contains(spot));
    let blind = [std::mem::take(&mut report.blind), second.blind].concat();
    *report = Report { steps, blind, is_reset: false, source: report.source, packet_sizes: None, ..second };
    Ok(())
}

/// Explains that the server's `process` cannot answer, because it is suspended or its container is paused.
fn explain_frozen_server(prober: &Prober<'_>, process: &RunningProcess) -> Option<Cause> {
    if process.status("State")?.starts_with('T') {
        let cause = Cause::new(CauseKind::Server, "the server's process is suspended by a signal");
        return Some(cause.with_advice(Correctable::Suspended(&process.id().to_string())));
    }
    // Several containers can share a network namespace, but each has its own mount namespace.
    let has_process = |pid: u32| is_same_file(&process.path("ns/mnt"), Path::new(&format!("/proc/{pid}/ns/mnt")));
    let mut paused = prober.inventory.containers.iter().filter(|container| container.state == State::Paused);
    let server = paused.find(|container| container.pid.is_some_and(has_process))?;
    Some(Cause::new(CauseKind::Server, format!("{} is paused", server.name)).with_advice(Correctable::Paused(server)))
}
