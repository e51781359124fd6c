//! Turns an action into the script that an administrator would run.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use serde_json::json;

use super::site::{Process, SERVER_PROGRAM};
use crate::model::{Container, Model};
use crate::network::{
    DUAL_STACK, Driver, EXTERNAL_NAME, INTERNAL_LISTED, LISTED, Network, REFERENCE_PLUGINS, ROUTER, ROUTER_PORTS,
    STATION,
};
use crate::probe::PUBLISHED_PORT;
use crate::server;
use crate::step::{Action, Change, Lists, NAMES, Name, Operation, Ufw};

const IMAGE: &str = "--pull never --volume /usr:/usr:ro --volume /srv:/srv:ro empty";
const FLUSH: &str = "nft flush ruleset";

/// Returns the address of a VPN container's client. The container has it on its `lo`.
pub(super) fn vpn_client_address(vpn: Name) -> Ipv4Addr {
    let number = NAMES.iter().position(|name| *name == vpn).expect("a container's name");
    Ipv4Addr::new(172, 30, number as u8, 2)
}

/// Returns the script for an action. `before` and `processes` describe the hosts before its step.
pub(super) fn write_script(
    action: &Action,
    before: &Model,
    after: &Model,
    processes: &BTreeMap<Name, Process>,
) -> String {
    let host = action.host;
    match action.operation {
        Operation::Create(network) => format!("podman network create {} {}", list_options(network, host), network.name),
        Operation::Remove(network) => format!("podman network rm --force {}", network.name),
        Operation::Run { name, .. } => run_container(&after.containers[name]),
        Operation::Change(name, change) => change_container(&before.containers[name], change, processes),
        Operation::Update(lists) => format!("cnm network update {} {}", LISTED.name, format_lists(lists)),
        Operation::Ufw(Ufw::Off) => "ufw disable".into(),
        Operation::Ufw(ufw) => {
            // After a flush, ufw takes itself for active, and fails to change its missing chains.
            let reset = if before.hosts[host].ufw == Ufw::Off { "ufw disable;" } else { "" };
            let verb = if ufw == Ufw::Open { "allow" } else { "delete allow" };
            format!("{reset} ufw route {verb} to any port {PUBLISHED_PORT}; ufw --force enable")
        }
        Operation::Flush => FLUSH.into(),
        Operation::FlushUnwatched => {
            let has_rules = |network: Network| matches!(network.driver, Driver::Bridge | Driver::Overlay);
            let is_harmed = before.running_on(host).flat_map(Container::networks).any(has_rules);
            let check =
                if is_harmed { "if cnm status; then echo 'status misses the flush'; exit 1; fi" } else { "true" };
            format!("systemctl stop cnm-repair; {FLUSH}; {check}; systemctl start cnm-repair")
        }
        // The daemon may not run, or a concurrent action may end it.
        Operation::Slay(unit) => format!(
            "for pid in $(systemctl show --value --property MainPID '{unit}'); do test $pid = 0 || kill -9 $pid || true; done"
        ),
        Operation::Jobs(network) => run_jobs(network),
        Operation::Rush(network) => rush_containers(network),
        // The hosts that keep the release are the oracle, which the release's `cnm prune` could damage.
        Operation::Prune(Network { name, .. }) => {
            format!("cmp -s /root/old/cnm /root/new/cnm || for i in $(seq 30); do cnm prune {name} || exit 1; done")
        }
        Operation::Crash(network, delay) => {
            format!("{} >/dev/null 2>&1 & sleep {}", run_jobs(network), delay.as_secs_f32())
        }
        Operation::Upgrade => "/root/new/cnm install".into(),
        Operation::Reboot | Operation::Cut | Operation::Heal => String::new(),
    }
}

fn list_options(network: Network, host: usize) -> String {
    let mut options = match network.driver {
        Driver::Overlay => "-d overlay".to_owned(),
        Driver::Macvlan => {
            format!(
                "-d cnm-macvlan -o parent=eth0 --subnet 10.1.2.0/24 --gateway {ROUTER} --ip-range 10.1.2.{}/27",
                128 + 32 * host
            )
        }
        Driver::Podman => "-d bridge -o isolate=true".to_owned(),
        _ => "-d cnm-bridge".to_owned(),
    };
    if network.is_internal {
        options += " --internal";
    }
    match network {
        DUAL_STACK => format!("{options} --ipv6 -o isolate=strict"),
        LISTED => format!("{options} {}", format_lists(Lists::INITIAL)),
        INTERNAL_LISTED => format!("{options} -o allowFrom={STATION}"),
        _ => options,
    }
}

fn format_lists(Lists { port, client }: Lists) -> String {
    let destination = port.map_or("none".to_owned(), |port| format!("{ROUTER}:{port}"));
    format!("-o allowTo={destination} -o allowFrom={client}")
}

fn run_container(container: &Container) -> String {
    let name = container.name;
    let variable = format!("{}={name}", server::NAME_VARIABLE);
    let server = format!("{SERVER_PROGRAM} {}", server::ARGUMENTS);
    if container.is_of_cnitool() {
        let unit = format!("--unit {name} --service-type exec --property NetworkNamespacePath=/run/netns/{name}");
        let connect = call_cnitool("add", container);
        return format!(
            "ip netns add {name}; ip -n {name} link set lo up; {connect}; systemd-run {unit} -E {variable} {server}"
        );
    }

    let mut options = format!("--restart {}", if container.restarts { "always" } else { "no" });
    for (network, attachment) in &container.attachments {
        options += &format!(" --network {}:alias={}", network.name, attachment.alias);
    }
    if let Some(port) = container.port {
        options += &format!(" -p {port}:{PUBLISHED_PORT} -p {port}:{PUBLISHED_PORT}/udp");
    }
    format!("podman run -d --name {name} -e {variable} {options} {IMAGE} sh -c 'trap exit TERM; {server} & wait'")
}

/// Returns the script that calls `cnitool add` or `cnitool del` for each of a container's networks.
pub(super) fn call_cnitool(verb: &str, container: &Container) -> String {
    let mapping = |port, protocol| json!({"hostPort": port, "containerPort": PUBLISHED_PORT, "protocol": protocol});
    let mappings = Vec::from_iter(container.port.iter().flat_map(|port| [mapping(port, "tcp"), mapping(port, "udp")]));
    let capabilities = json!({"portMappings": mappings});
    let call = |Network { name, driver, .. }| {
        let directory = if driver == Driver::Reference { REFERENCE_PLUGINS } else { "/opt/cni/bin" };
        let variables = format!("CNI_PATH={directory} CNI_IFNAME={name} CAP_ARGS='{capabilities}'");
        format!("{variables} cnitool {verb} {name} /run/netns/{}", container.name)
    };
    Vec::from_iter(container.networks().map(call)).join("; ")
}

pub(super) fn change_container(container: &Container, change: Change, processes: &BTreeMap<Name, Process>) -> String {
    let name = container.name;
    match change {
        // While the interface exists, the reference plugin `bridge` fails to delete the rules that a flush has deleted.
        Change::Rm
            if container.has_lost_rules && container.networks().any(|network| network.driver == Driver::Reference) =>
        {
            format!("systemctl stop {name}; ip netns delete {name}; {}", call_cnitool("del", container))
        }
        Change::Rm if container.is_of_cnitool() => {
            format!("systemctl stop {name}; {}; ip netns delete {name}", call_cnitool("del", container))
        }
        Change::Rm => format!("podman rm --force {name}"),
        Change::Start => format!("podman start {name}"),
        Change::Stop => format!("podman stop {name}"),
        Change::Kill => format!("podman kill {name}; podman wait {name}"),
        Change::Restart => format!("podman restart {name}"),
        Change::Reload => format!("podman network reload {name}"),
        Change::Die if container.restarts => {
            let pid = processes[name].pid;
            let has_new_process = format!("podman inspect -f '{{{{.State.Pid}}}}' {name} | grep -vx -e 0 -e {pid}");
            format!("kill -9 {pid}; for i in $(seq 100); do sleep 0.2; ! {has_new_process} || exit 0; done; exit 1")
        }
        Change::Die => format!("kill -9 {}; podman wait {name}", processes[name].pid),
        Change::Connect(network, alias) => format!("podman network connect --alias {alias} {} {name}", network.name),
        Change::Disconnect(network) => format!("podman network disconnect {} {name}", network.name),
        Change::Route(network, vpn) => {
            let client = vpn_client_address(vpn);
            let gateway = processes[vpn].addresses[&network][0];
            let [ip_in_vpn, ip_in_container] =
                [vpn, name].map(|name| format!("nsenter --net -t {} ip", processes[name].pid));
            format!(
                "{ip_in_vpn} address replace {client} dev lo; {ip_in_container} route replace 172.30.0.0/16 via {gateway}"
            )
        }
    }
}

fn run_jobs(network: Network) -> String {
    let connect = format!("bash -c ': </dev/tcp/{EXTERNAL_NAME}/{}'", ROUTER_PORTS[0]);
    format!("seq 6 | xargs -P 6 -I % podman run --rm --network {} {IMAGE} {connect}", network.name)
}

/// Returns a script that fails unless each of twelve new containers has an address that is reserved for it.
fn rush_containers(Network { name, .. }: Network) -> String {
    let for_each = |script: &str| format!("seq 12 | xargs -P 12 -I % sh -ec '{script}'");
    let cnitool = |verb| format!("CNI_PATH=/opt/cni/bin cnitool {verb} {name} /run/netns/rush%");
    let address = r"$(ip -n rush% -4 -brief address show eth0 | grep -o 10[.][0-9.]*)";
    [
        for_each(&format!("ip netns add rush%; {}", cnitool("add"))),
        for_each(&format!("test -f /var/lib/cni/networks/{name}/{address}")),
        for_each(&format!("{}; ip netns delete rush%", cnitool("del"))),
    ]
    .join(" && ")
}
