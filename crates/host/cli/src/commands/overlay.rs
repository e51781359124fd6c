//! `cnm overlay`: prints the hosts, containers and services of overlay networks, as this host knows them.

use agent_protocol::status::{Encryption, EndpointStatus, Host, Network, Status};
use agent_protocol::{OverlayDefinition, Vni};
use cni_protocol::Error;
use cni_runtime::runtime::Runtime;
use diagnosis::services::{Service, add_lost_replicas, set_hosts};
use model::Problem;
use networks::cluster::{agent, definitions};
use serde::Serialize;
use serde_json::json;

use crate::hosts::{agent_state, last_contact, round_trip};
use crate::ingress_ports::port_rows;
use crate::output::{Detail, Length, Output, Style, cell};
use crate::services;

/// An overlay network that has no container on this host. Its containers cannot be listed, because `overlay-agent`
/// learns only about the containers in the overlays that its own host uses.
#[derive(Serialize)]
struct RemoteOverlay {
    name: String,
    vni: Vni,
    subnets: Vec<String>,
    /// The hosts on which the overlay's bridge and VXLAN device exist.
    hosts: Vec<String>,
}

/// A service of an overlay.
#[derive(Serialize)]
struct OverlayService {
    network: String,
    #[serde(flatten)]
    service: Service,
}

/// Shows the hosts, overlays, containers, services, ingress ports and problems that `overlay-agent` on this host knows.
pub(crate) fn overlay(runtime: &Runtime, detail: Detail, style: Style) -> Result<Output, Error> {
    let (status, mut json) = agent::status_with_json()?;
    let remote_overlays = list_remote_overlays(runtime, &status);
    if !remote_overlays.is_empty() {
        json["otherNetworks"] = json!(remote_overlays);
    }
    let services = list_services(runtime, &status);
    if !services.is_empty() {
        json["services"] = json!(services);
    }
    Ok(Output::new(text(&status, &services, &remote_overlays, detail, style), json))
}

fn list_services(runtime: &Runtime, status: &Status) -> Vec<OverlayService> {
    let mut listed = Vec::new();
    for network in status.networks.iter().map(|network| &network.definition.name) {
        let mut services = services::read_or_warn(runtime, network);
        set_hosts(&mut services, network, status);
        add_lost_replicas(&mut services, network, status);
        listed.extend(services.into_iter().map(|service| OverlayService { network: network.clone(), service }));
    }
    listed
}

fn list_remote_overlays(runtime: &Runtime, status: &Status) -> Vec<RemoteOverlay> {
    let mut networks = Vec::new();
    for OverlayDefinition { name, vni, subnets, .. } in definitions::list_all(runtime) {
        if status.networks.iter().all(|local| local.definition.name != name) {
            let hosts = status.hosts.iter().filter(|host| !host.down && host.tunnel_addresses.contains_key(&vni));
            let hosts = hosts.map(|host| host.name.clone()).collect();
            let subnets = subnets.iter().map(ToString::to_string).collect();
            networks.push(RemoteOverlay { name, vni, subnets, hosts });
        }
    }
    networks
}

fn text(
    status: &Status,
    services: &[OverlayService],
    remote_overlays: &[RemoteOverlay],
    detail: Detail,
    style: Style,
) -> String {
    let hosts: Vec<_> = status.hosts.iter().map(host_row).collect();
    let mut text =
        style.table(["HOST", "ADDRESS", "AGENT", "LAST CONTACT", "ROUND TRIP", "ENCRYPTED", "VERSION", "KEY"], &hosts);
    if let Some(version) = &status.version {
        let key = status.key.as_deref().map(|key| format!(", key {}", cell(key))).unwrap_or_default();
        text += &format!("overlay-agent of this host: {}{key}\n", cell(version));
    }

    text += &format!("\n{}", endpoint_table(status, detail, style));
    if !services.is_empty() {
        let rows: Vec<_> = services.iter().map(service_row).collect();
        text += &format!("\n{}", style.table(["NETWORK", "SERVICE", "VIRTUAL ADDRESS", "READY", "REPLICAS"], &rows));
    }
    let ports = port_rows(status);
    if !ports.is_empty() {
        text += &format!("\n{}", style.table(["NETWORK", "PORT OF ALL HOSTS", "CONTAINERS"], &ports));
    }
    if !remote_overlays.is_empty() {
        let rows: Vec<_> = remote_overlays.iter().map(remote_overlay_row).collect();
        text += "\nThese overlays are not in use on this host; to see their containers, run `cnm overlay` on a host \
                 that uses them:\n";
        text += &style.table(["NETWORK", "SUBNETS", "USED ON"], &rows);
    }
    for problem in &status.problems {
        let Problem { msg, details, .. } = problem;
        text += &if problem.is_warning() { style.warning(msg, details) } else { style.problem(msg, details) };
    }
    text
}

fn service_row(OverlayService { network, service }: &OverlayService) -> [String; 5] {
    let mut replicas = Vec::from_iter(service.lost.iter().map(ToString::to_string));
    if !service.replicas.is_empty() {
        replicas.push(services::list_replicas(service, Length::Short));
    }

    [
        cell(network),
        cell(&service.name),
        itertools::join(&service.virtual_addresses, ", "),
        format!("{}/{}", service.count_ready(), service.count_known()),
        replicas.join(", "),
    ]
}

fn remote_overlay_row(network: &RemoteOverlay) -> [String; 3] {
    [cell(&network.name), cell(&network.subnets.join(", ")), cell(&network.hosts.join(", "))]
}

fn host_row(host: &Host) -> [String; 8] {
    let encrypted = host.encryption.map(|encryption| match encryption {
        Encryption::All => "yes",
        Encryption::Some => "some networks",
        Encryption::Nothing => "no",
    });
    [
        cell(&host.name),
        host.address.to_string(),
        agent_state(host).to_owned(),
        last_contact(host.silence_seconds),
        round_trip(host),
        encrypted.unwrap_or_default().to_owned(),
        host.version.as_deref().map(cell).unwrap_or_default(),
        host.key.as_deref().map(cell).unwrap_or_default(),
    ]
}

fn endpoint_table(status: &Status, detail: Detail, style: Style) -> String {
    let all = status.networks.iter().flat_map(|network| network.endpoints.iter().map(move |entry| (entry, network)));
    if detail == Detail::Verbose {
        let rows = Vec::from_iter(all.map(|(entry, network)| endpoint_row(entry, network)));
        return style.table(["NETWORK", "CONTAINER", "ADDRESSES", "MAC", "HOST"], &rows);
    }
    let rows = all.filter(|(entry, _)| !entry.endpoint.names.is_empty()).map(|(entry, network)| {
        let [network, container, addresses, _, host] = endpoint_row(entry, network);
        [network, container, addresses, host]
    });
    style.table(["NETWORK", "CONTAINER", "ADDRESSES", "HOST"], &Vec::from_iter(rows))
}

fn endpoint_row(entry: &EndpointStatus, network: &Network) -> [String; 5] {
    // An endpoint without names is not a container, but a host's gateway in the overlay.
    let container = if entry.endpoint.names.is_empty() { "(gateway)" } else { entry.endpoint.short_name() };
    let addresses = itertools::join(&entry.endpoint.addresses, ", ");
    [&network.definition.name, container, &addresses, &entry.mac, &entry.host].map(cell)
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[test]
    fn hosts_containers_and_problems_are_shown() {
        let endpoint = |host: &str, address: &str, names: &[&str]| json!({"host": host, "mac": "02:42:0a:5e:07:03", "addresses": [address], "names": names});
        let id = "0123456789abcdef";
        let status = json!({
            "hosts": [
                {"name": "two", "address": "192.0.2.8:4794", "alive": true, "silenceSeconds": 0.13, "roundTripSeconds": 0.0021, "encryption": "all", "tunnelAddresses": {}},
                {"name": "three", "address": "192.0.2.9:4794", "alive": false, "silenceSeconds": 4.0, "roundTripSeconds": null, "version": "0.2.0"},
                {"name": "four", "address": "192.0.2.10:4794", "alive": false, "down": true, "silenceSeconds": 18000.0, "roundTripSeconds": null},
            ],
            "networks": [{"name": "web", "vni": 94, "port": 4789, "mtu": 1450, "subnets": ["10.94.0.0/16"], "endpoints": [
                endpoint("one", "10.94.7.1", &[]),
                endpoint("one", "10.94.7.3", &[id]),
                endpoint("two", "10.94.8.3", &[id, "shop\u{1b}"]),
                {"host": "two", "mac": "02:42:0a:5e:08:04", "addresses": ["10.94.8.4"], "names": [id, "web"],
                 "ports": [{"protocol": 6, "port": 8080, "target": "10.94.8.4:80"}], "drained": true, "health": "unhealthy"},
            ]}],
            "sentBytes": 0,
            "receivedBytes": 0,
            "refusedDatagrams": {},
            "problems": [{"vni": null, "host": null, "msg": "three uses another key", "details": "write the same key"}],
        });
        let expected = "\
HOST    ADDRESS           AGENT     LAST CONTACT   ROUND TRIP   ENCRYPTED   VERSION   KEY
two     192.0.2.8:4794    running   0.1 s ago      2.1 ms       yes         -         -
three   192.0.2.9:4794    silent    4.0 s ago      -            -           0.2.0     -
four    192.0.2.10:4794   down      5 h ago        -            -           -         -

NETWORK   CONTAINER      ADDRESSES   MAC                 HOST
web       (gateway)      10.94.7.1   02:42:0a:5e:07:03   one
web       0123456789ab   10.94.7.3   02:42:0a:5e:07:03   one
web       shop\\u{1b}     10.94.8.3   02:42:0a:5e:07:03   two
web       web            10.94.8.4   02:42:0a:5e:08:04   two

NETWORK   PORT OF ALL HOSTS   CONTAINERS
web       8080/tcp            web (two, unhealthy)

problem: three uses another key
  write the same key
";
        let status = Status::deserialize(status).unwrap();
        assert_eq!(text(&status, &[], &[], Detail::Verbose, Style::PLAIN), expected);

        let brief = text(&status, &[], &[], Detail::Brief, Style::PLAIN);
        assert!(brief.contains("web       web            10.94.8.4   two\n") && !brief.contains("gateway"), "{brief}");
    }
}
