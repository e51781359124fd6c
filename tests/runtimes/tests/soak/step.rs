//! The steps, and their text: `VERB HOST ARGUMENTS`. Actions that `&` joins run at the same time.

use std::fmt;
use std::net::Ipv4Addr;
use std::str::FromStr;
use std::time::Duration;

use crate::network::{NETWORKS, Network, ROUTER, ROUTER_PORTS, STATION};

/// The containers' names. podman would take a name like `c0` for the beginning of an id.
pub(crate) const NAMES: [&str; 8] = ["app0", "app1", "app2", "app3", "app4", "app5", "app6", "app7"];
pub(crate) const ALIASES: [&str; 2] = ["pool0", "pool1"];
/// The host ports at which containers publish their port 80, for TCP and UDP.
pub(crate) const HOST_PORTS: [u16; 3] = [8080, 8081, 8082];
/// The daemons that `slay` kills, with their units.
pub(crate) const DAEMONS: [(&str, &str); 3] =
    [("watcher", "cnm-repair"), ("agent", "overlay-agent"), ("resolver", "cnm-resolver-*")];

/// The name of a container or an alias.
pub(crate) type Name = &'static str;

#[derive(Debug, Clone)]
pub(crate) struct Step {
    text: String,
    pub(crate) actions: Vec<Action>,
}

#[derive(Debug, Clone)]
pub(crate) struct Action {
    /// The host's index. The text counts from 1.
    pub(crate) host: usize,
    pub(crate) operation: Operation,
}

#[derive(Debug, Clone)]
pub(crate) enum Operation {
    /// `create 1 br1`
    Create(Network),
    /// `remove 1 br1` also removes the network's containers.
    Remove(Network),
    /// `run 1 app0 br1,int pool0 8080 always`; without a port and a restart policy, it ends in `- no`.
    Run { name: Name, networks: Vec<Network>, alias: Name, port: Option<u16>, restarts: bool },
    /// `stop 1 app0`
    Change(Name, Change),
    /// `update 1 7001 station`: the router's port in `allowTo`, or `none`, and the machine in `allowFrom`.
    Update(Lists),
    /// `ufw 1 open`
    Ufw(Ufw),
    /// `flush 1` deletes all firewall rules.
    Flush,
    /// `unwatched 1` flushes while the watcher is stopped, and expects `cnm status` to fail.
    FlushUnwatched,
    /// `slay 1 agent` kills the daemon of this unit.
    Slay(&'static str),
    /// `cut 1` parts the hosts from each other.
    Cut,
    /// `heal 1`
    Heal,
    /// `jobs 1 br1` runs six short containers at once, which need the network in their first moment.
    Jobs(Network),
    /// `rush 1 cni1` connects twelve containers with cnitool at once, each of which must keep its address.
    Rush(Network),
    /// `prune 1 br1` prunes the network again and again, beside the step's other actions.
    Prune(Network),
    /// `reboot 1`
    Reboot,
    /// `crash 1 br1 700` cuts the power 700 ms after the start of `jobs`.
    Crash(Network, Duration),
    /// `upgrade 1` installs the binaries under test.
    Upgrade,
}

/// What happens to an existing container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Change {
    Start,
    Stop,
    Kill,
    /// Its process is killed without podman.
    Die,
    Restart,
    Rm,
    Reload,
    /// `connect 1 app0 br1 pool0`
    Connect(Network, Name),
    /// `disconnect 1 app0 br1`
    Disconnect(Network),
    /// `route 1 app0 br1 app1`: the container gets a route to the clients of the VPN container `app1`.
    Route(Network, Name),
}

/// The allow-lists of the network `list`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Lists {
    /// The router's port that containers may reach.
    pub(crate) port: Option<u16>,
    pub(crate) client: Ipv4Addr,
}

impl Lists {
    pub(crate) const INITIAL: Self = Self { port: Some(ROUTER_PORTS[0]), client: STATION };
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ufw {
    Off,
    /// ufw is active, and has a rule for the published ports.
    Open,
    /// ufw is active without that rule.
    Shut,
}

impl Step {
    /// Parses a line for each step. `#` begins a comment.
    pub(crate) fn parse_lines(text: &str) -> Result<Vec<Self>, String> {
        let lines = text.trim_start_matches('\u{feff}').lines().filter_map(|line| line.split('#').next());
        lines.filter(|line| !line.trim().is_empty()).map(str::parse).collect()
    }

    pub(crate) fn print_lines(steps: &[Self]) -> String {
        steps.iter().map(|step| format!("{step}\n")).collect()
    }
}

impl FromStr for Step {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parse = |action: &str| parse_action(action).ok_or_else(|| format!("`{}` is not a step", action.trim()));
        Ok(Self { text: text.trim().to_owned(), actions: text.split('&').map(parse).collect::<Result<_, _>>()? })
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.text)
    }
}

fn parse_action(text: &str) -> Option<Action> {
    let words = Vec::from_iter(text.split_whitespace());
    let [verb, host, arguments @ ..] = &words[..] else { return None };
    let operation = match (*verb, arguments) {
        ("create", [network]) => Operation::Create(parse_network(network)?),
        ("remove", [network]) => Operation::Remove(parse_network(network)?),
        ("run", [name, networks, alias, port, policy @ ("always" | "no")]) => Operation::Run {
            name: find(&NAMES, name)?,
            networks: networks.split(',').map(parse_network).collect::<Option<_>>()?,
            alias: find(&ALIASES, alias)?,
            port: if *port == "-" { None } else { Some(parse_port(&HOST_PORTS, port)?) },
            restarts: *policy == "always",
        },
        ("update", [port, client @ ("router" | "station")]) => Operation::Update(Lists {
            port: if *port == "none" { None } else { Some(parse_port(&ROUTER_PORTS, port)?) },
            client: if *client == "router" { ROUTER } else { STATION },
        }),
        ("ufw", ["off"]) => Operation::Ufw(Ufw::Off),
        ("ufw", ["open"]) => Operation::Ufw(Ufw::Open),
        ("ufw", ["shut"]) => Operation::Ufw(Ufw::Shut),
        ("flush", []) => Operation::Flush,
        ("unwatched", []) => Operation::FlushUnwatched,
        ("slay", [daemon]) => Operation::Slay(DAEMONS.iter().find(|(name, _)| name == daemon)?.1),
        ("cut", []) => Operation::Cut,
        ("heal", []) => Operation::Heal,
        ("jobs", [network]) => Operation::Jobs(parse_network(network)?),
        ("rush", [network]) => Operation::Rush(parse_network(network)?),
        ("prune", [network]) => Operation::Prune(parse_network(network)?),
        ("reboot", []) => Operation::Reboot,
        ("crash", [network, delay]) => {
            Operation::Crash(parse_network(network)?, Duration::from_millis(delay.parse().ok()?))
        }
        ("upgrade", []) => Operation::Upgrade,
        (_, [name, arguments @ ..]) => Operation::Change(find(&NAMES, name)?, parse_change(verb, arguments)?),
        _ => return None,
    };
    Some(Action { host: ["1", "2"].iter().position(|number| number == host)?, operation })
}

fn parse_change(verb: &str, arguments: &[&str]) -> Option<Change> {
    Some(match (verb, arguments) {
        ("start", []) => Change::Start,
        ("stop", []) => Change::Stop,
        ("kill", []) => Change::Kill,
        ("die", []) => Change::Die,
        ("restart", []) => Change::Restart,
        ("rm", []) => Change::Rm,
        ("reload", []) => Change::Reload,
        ("connect", [network, alias]) => Change::Connect(parse_network(network)?, find(&ALIASES, alias)?),
        ("disconnect", [network]) => Change::Disconnect(parse_network(network)?),
        ("route", [network, vpn]) => Change::Route(parse_network(network)?, find(&NAMES, vpn)?),
        _ => return None,
    })
}

fn parse_network(word: &str) -> Option<Network> {
    NETWORKS.into_iter().find(|network| network.name == word)
}

fn parse_port(ports: &[u16], word: &str) -> Option<u16> {
    word.parse().ok().filter(|port| ports.contains(port))
}

fn find(names: &[Name], word: &str) -> Option<Name> {
    names.iter().copied().find(|name| *name == word)
}
