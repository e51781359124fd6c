//! What packets, ADD, DEL and `cnm connect` cost on a host with many networks, as with one for each Compose project.

use std::fmt::Write;
use std::path;
use std::time::Duration;

use anyhow::Result;
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use serde_json::json;

use crate::candidate::{Candidate, NumberedSandbox, Verb};
use crate::cases::Paths;
use crate::data_path::{PATHS, Site};
use crate::network::{Chain, Implementation, Network};
use crate::process::Outcome;
use crate::statistics::Sample;
use crate::traffic::{self, heading, row};

/// The name of this benchmark case in the report.
const CASE: &str = "many networks";
const SIZES: [usize; 3] = [1, 10, 100];
/// The number of networks among which `cnm connect` is measured.
const CREATED: usize = 40;
const ROUNDS: usize = 21;
/// The firewalls beside which cnm is compared with itself, each with the command that starts it.
const FIREWALLS: [(&str, &str); 2] = [
    ("iptables drops", "iptables -P FORWARD DROP"),
    (
        "nftables drops",
        r#"mkdir -p /etc/cni && echo '{"allowedTables": ["inet own"]}' >/etc/cni/cnm-firewall.json &&
           nft 'add table inet own; add chain inet own forward { type filter hook forward priority 0; policy drop; }'"#,
    ),
];

/// What connects the containers.
#[derive(Clone, Copy)]
enum Connector<'a> {
    Plugins(Implementation, &'a path::Path),
    /// The shell command of netavark.
    Netavark(&'a str),
}

impl Connector<'_> {
    /// Connects or disconnects a container. `previous` is the result of its ADD.
    fn call(self, site: &Site, verb: Verb, network: usize, number: usize, previous: Option<&str>) -> Result<Outcome> {
        let (implementation, path) = match self {
            Self::Netavark(command) => return site.call_netavark(command, verb, network, number),
            Self::Plugins(implementation, path) => (implementation, path.to_owned()),
        };
        let candidate =
            Candidate { implementation, path, network: Network { chain: Chain::Podman, ..Network::plain() } };
        let endpoint = NumberedSandbox { number, sandbox: site.host.sandboxes()[number].clone() };
        let mut operation = candidate.operation(verb, &endpoint, previous);
        for configuration in operation.steps.iter_mut().filter_map(|(_, configuration)| configuration.as_mut()) {
            configuration["name"] = json!(format!("net{network}"));
            if configuration["type"] == "bridge" {
                configuration["bridge"] = json!(format!("cni{network}"));
                configuration["ipam"]["ranges"] = json!([[{"subnet": format!("10.88.{network}.0/24")}]]);
            }
        }
        site.host.run(move || operation.run())?
    }

    /// Creates a host with two containers in each network, and one that is not connected.
    fn create_site(self, networks: usize, firewall: &str) -> Result<Site> {
        let site = Site::new(2 * networks + 1)?;
        site.host.script(firewall, "")?;
        for number in 0..2 * networks {
            self.call(&site, Verb::Add, number / 2, number, None)?;
        }
        Ok(site)
    }
}

/// Measures all set-ups, and returns the tables. `netavark` is a shell command.
///
/// # Errors
/// If a set-up fails.
pub fn run(paths: &Paths, netavark: &str) -> Result<String> {
    let Paths { ours: directory, reference, .. } = paths;
    let ours = Connector::Plugins(Implementation::Ours, directory);
    let connectors = [ours, Connector::Plugins(Implementation::Reference, reference), Connector::Netavark(netavark)];

    let single = ours.create_site(1, "")?;
    let mut packets = heading(CASE);
    let mut changes = format!("\n{CASE}: a further container, in ms with cnm, the reference plugins and netavark\n");
    for networks in SIZES {
        let sites = connectors.iter().map(|one| one.create_site(networks, "")).collect::<Result<Vec<_>>>()?;
        for (name, select_path) in &PATHS[1..] {
            let rates = traffic::measure(sites.iter().chain([&single]).map(select_path).collect::<Result<_>>()?)?;
            for (other, other_rates) in ["the reference plugins", "netavark", "one network"].iter().zip(&rates[1..]) {
                packets += &row(&format!("{networks}, {name}, against {other}"), rates[0], *other_rates);
            }
        }
        changes += &compare_changes(&connectors, &sites, networks)?;
    }

    for (name, firewall) in FIREWALLS {
        let sites = SIZES.iter().map(|size| ours.create_site(*size, firewall)).collect::<Result<Vec<_>>>()?;
        let rates = traffic::measure(sites.iter().map(Site::masqueraded).collect::<Result<_>>()?)?;
        for (networks, own_rates) in SIZES.iter().zip(&rates).skip(1) {
            packets += &row(&format!("{networks}, masquerading, {name}, against one network"), *own_rates, rates[0]);
        }
    }
    Ok(packets + &changes + &compare_created(directory)?)
}

fn median(times: Vec<Duration>) -> f64 {
    Sample::sequential(times).percentile(50)
}

fn compare_changes(connectors: &[Connector<'_>; 3], sites: &[Site], networks: usize) -> Result<String> {
    let mut adds: [Vec<Duration>; 3] = Default::default();
    let mut dels = adds.clone();
    for _ in 0..ROUNDS {
        for (index, (connector, site)) in connectors.iter().zip(sites).enumerate() {
            let added = connector.call(site, Verb::Add, networks / 2, 2 * networks, None)?;
            let deleted = connector.call(site, Verb::Del, networks / 2, 2 * networks, Some(&added.output))?;
            adds[index].push(added.elapsed);
            dels[index].push(deleted.elapsed);
        }
    }
    Ok(format!("  {networks:>3} networks: ADD {:>6.1?}, DEL {:>6.1?}\n", adds.map(median), dels.map(median)))
}

/// Returns the CPU time of all finished child processes.
fn time_of_children() -> Result<Duration> {
    let usage = getrusage(UsageWho::RUSAGE_CHILDREN)?;
    Ok(Duration::from_micros((usage.user_time() + usage.system_time()).num_microseconds().try_into()?))
}

/// Compares one dual-stack network of `cnm network create` with many.
fn compare_created(directory: &path::Path) -> Result<String> {
    let cnm = |site: &Site, line: &str| site.host.script(&format!("exec {}/cnm {line}", directory.display()), "");
    let sizes = [1, CREATED, CREATED];
    let mut sites = Vec::new();
    for (networks, has_internal) in sizes.into_iter().zip([false, false, true]) {
        let site = Site::new(2 * networks + 1)?;
        for network in 0..networks {
            // The traffic uses a network with an odd number.
            let is_internal = has_internal && network % 2 == 0;
            let (option, port) = if is_internal { ("--internal", "") } else { ("", "-p 80") };
            cnm(&site, &format!("create --ipv6 --subnet 10.88.{network}.0/24 {option} n{network}"))?;
            cnm(&site, &format!("connect n{network} sandbox{} {port}", 2 * network))?;
            cnm(&site, &format!("connect n{network} sandbox{}", 2 * network + 1))?;
        }
        sites.push(site);
    }

    let rates = traffic::measure(sites.iter().map(Site::masqueraded).collect::<Result<_>>()?)?;
    let mut table = heading(&format!("{CREATED} networks of cnm create"));
    table += &row("masquerading, against one network", rates[1], rates[0]);
    table += &row("the same, if half of the networks are internal", rates[2], rates[0]);
    for options in ["", " -p 8080:80"] {
        let mut times: [Vec<Duration>; 2] = Default::default();
        for index in (0..2).cycle().take(4 * ROUNDS) {
            let sandbox = 2 * sizes[index];
            let before = time_of_children()?;
            cnm(&sites[index], &format!("connect n0 sandbox{sandbox}{options}"))?;
            times[index].push(time_of_children()? - before);
            cnm(&sites[index], &format!("disconnect n0 sandbox{sandbox}"))?;
        }
        let [one, many] = times.map(median);
        writeln!(table, "  CPU time of cnm connect{options}: {many:.1} ms, {:.2} of one network's", many / one)?;
    }

    // The resolver ends with the last container.
    for (site, networks) in sites.iter().zip(sizes) {
        cnm(site, &format!("rm --force $(seq -f n%g 0 {})", networks - 1))?;
    }
    Ok(table)
}
