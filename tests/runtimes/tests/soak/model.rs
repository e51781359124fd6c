//! What the steps have created, according to the manual. The model never reads anything from the hosts.

use std::collections::{BTreeMap, BTreeSet};

use crate::network::{Driver, LISTED, NETWORKS, Network};
use crate::step::{Action, Change, Lists, Name, Operation, Step, Ufw};

/// The most networks of one container.
const MAX_NETWORKS: usize = 3;

/// The number of a step. It tells an interface from an earlier one with the same name.
pub(crate) type Time = usize;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Model {
    pub(crate) hosts: [HostModel; 2],
    pub(crate) containers: BTreeMap<Name, Container>,
    /// Since when the hosts cannot reach each other.
    pub(crate) cut_since: Option<Time>,
    now: Time,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HostModel {
    pub(crate) networks: BTreeSet<Network>,
    pub(crate) lists: Lists,
    /// The rules of ufw that are in the kernel.
    pub(crate) ufw: Ufw,
    /// The rules that ufw loads at a boot.
    saved_ufw: Ufw,
    pub(crate) is_upgraded: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Container {
    pub(crate) name: Name,
    pub(crate) host: usize,
    pub(crate) attachments: BTreeMap<Network, Attachment>,
    pub(crate) port: Option<u16>,
    pub(crate) restarts: bool,
    pub(crate) is_running: bool,
    /// When its default gateway may last have changed.
    pub(crate) routed_since: Time,
    /// Whether it has started without container DNS, so that podman has given it the host's DNS server.
    pub(crate) has_hosts_server: bool,
    /// Whether a flush has deleted the rules of its foreign networks.
    pub(crate) has_lost_rules: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Attachment {
    pub(crate) alias: Name,
    pub(crate) since: Time,
    /// The VPN container to which the container has a route, with that container's `since`.
    pub(crate) vpn: Option<(Name, Time)>,
}

impl Container {
    pub(crate) fn networks(&self) -> impl Iterator<Item = Network> {
        self.attachments.keys().copied()
    }

    pub(crate) fn is_in(&self, network: Network) -> bool {
        self.attachments.contains_key(&network)
    }

    pub(crate) fn is_of_cnitool(&self) -> bool {
        self.networks().any(Network::is_of_cnitool)
    }

    fn start(&mut self, now: Time) {
        self.is_running = true;
        self.routed_since = now;
        self.has_hosts_server = !self.attachments.keys().any(|network| network.has_names());
        self.has_lost_rules = false;
        for attachment in self.attachments.values_mut() {
            *attachment = Attachment { alias: attachment.alias, since: now, vpn: None };
        }
    }

    /// podman's own driver creates its interfaces again. cnm's drivers keep theirs.
    fn reload(&mut self, now: Time) {
        self.has_lost_rules = false;
        for (_, attachment) in self.attachments.iter_mut().filter(|(network, _)| network.is_foreign()) {
            *attachment = Attachment { alias: attachment.alias, since: now, vpn: None };
            self.routed_since = now;
        }
    }
}

impl Model {
    pub(crate) fn new() -> Self {
        let host = HostModel {
            networks: NETWORKS.into_iter().filter(|network| network.is_permanent()).collect(),
            lists: Lists::INITIAL,
            ufw: Ufw::Off,
            saved_ufw: Ufw::Off,
            is_upgraded: false,
        };
        Self { hosts: [host.clone(), host], containers: BTreeMap::new(), cut_since: None, now: 0 }
    }

    pub(crate) const fn is_cut(&self) -> bool {
        self.cut_since.is_some()
    }

    pub(crate) fn running(&self) -> impl Iterator<Item = &Container> {
        self.containers.values().filter(|container| container.is_running)
    }

    pub(crate) fn running_on(&self, host: usize) -> impl Iterator<Item = &Container> {
        self.running().filter(move |container| container.host == host)
    }

    /// Whether the container depends on another program's firewall rules, which a flush or ufw has put out of force.
    pub(crate) fn is_unreliable(&self, container: &Container) -> bool {
        container.networks().any(Network::is_foreign)
            && (container.has_lost_rules || self.hosts[container.host].ufw != Ufw::Off)
    }

    /// Takes a step. Returns `false`, and changes nothing, if the step does not fit.
    pub(crate) fn apply(&mut self, step: &Step) -> bool {
        let mut next = Self { now: self.now + 1, ..self.clone() };
        // A flush may be the last of concurrent actions.
        let mut actions = Vec::from_iter(&step.actions);
        actions.sort_by_key(|action| matches!(action.operation, Operation::Flush));
        let fits = actions.into_iter().all(|action| next.apply_action(action).is_some());
        if fits {
            *self = next;
        }
        fits
    }

    fn apply_action(&mut self, Action { host: index, operation }: &Action) -> Option<()> {
        let now = self.now;
        let host = &mut self.hosts[*index];
        let containers = self.containers.values_mut().filter(|container| container.host == *index);
        match *operation {
            Operation::Create(network) => {
                require(host.networks.insert(network))?;
                if network == LISTED {
                    host.lists = Lists::INITIAL;
                }
            }
            Operation::Remove(network) => {
                require(!network.is_permanent() && host.networks.remove(&network))?;
                self.containers.retain(|_, container| container.host != *index || !container.is_in(network));
            }
            Operation::Run { name, ref networks, alias, port, restarts } => {
                let attachments =
                    networks.iter().map(|network| (*network, Attachment { alias, since: now, vpn: None }));
                self.run(Container {
                    name,
                    host: *index,
                    attachments: attachments.collect(),
                    port,
                    restarts,
                    is_running: true,
                    routed_since: now,
                    has_hosts_server: !networks.iter().any(|network| network.has_names()),
                    has_lost_rules: false,
                })?;
            }
            Operation::Change(name, change) => self.change(*index, name, change)?,
            Operation::Update(lists) => {
                require(host.networks.contains(&LISTED))?;
                host.lists = lists;
                for container in
                    containers.filter(|container| container.is_in(LISTED) && container.attachments.len() > 1)
                {
                    container.routed_since = now;
                }
            }
            Operation::Ufw(ufw) => {
                require(host.ufw != ufw)?;
                host.ufw = ufw;
                host.saved_ufw = ufw;
            }
            Operation::Flush | Operation::FlushUnwatched => {
                host.ufw = Ufw::Off;
                containers.for_each(|container| container.has_lost_rules = true);
            }
            Operation::Slay(_) => {}
            Operation::Cut => {
                require(!self.is_cut())?;
                self.cut_since = Some(now);
            }
            Operation::Heal => _ = self.cut_since.take()?,
            Operation::Jobs(network) => require(self.can_run_jobs(*index, network))?,
            Operation::Rush(network) => require(network.driver == Driver::Cnitool)?,
            Operation::Prune(network) => {
                require(host.is_upgraded && !network.is_foreign() && host.networks.contains(&network))?;
            }
            Operation::Reboot => self.reboot(*index),
            Operation::Crash(network, _) => {
                require(self.can_run_jobs(*index, network))?;
                self.reboot(*index);
            }
            Operation::Upgrade => {
                require(!host.is_upgraded)?;
                host.is_upgraded = true;
            }
        }
        Some(())
    }

    fn can_run_jobs(&self, host: usize, network: Network) -> bool {
        let leads_out = matches!(network.driver, Driver::Bridge | Driver::Overlay) && !network.is_internal;
        leads_out && network != LISTED && self.hosts[host].networks.contains(&network)
    }

    fn run(&mut self, container: Container) -> Option<()> {
        let first = container.networks().next()?;
        let host = &self.hosts[container.host];
        require(container.networks().all(|network| host.networks.contains(&network) && network.has_runtime_of(first)))?;
        require(!(container.restarts && container.is_of_cnitool()))?;
        let has_port = |other: &Container| other.host == container.host && other.port == container.port;
        require(container.port.is_none() || !self.containers.values().any(has_port))?;
        require(self.containers.insert(container.name, container).is_none())
    }

    fn change(&mut self, host: usize, name: Name, change: Change) -> Option<()> {
        let now = self.now;
        let mut container = self.containers.remove(name).filter(|container| container.host == host)?;
        require(!container.is_of_cnitool() || matches!(change, Change::Rm | Change::Route(..)))?;
        let needs_process =
            matches!(change, Change::Stop | Change::Kill | Change::Die | Change::Reload | Change::Route(..));
        require(container.is_running || !needs_process)?;

        match change {
            Change::Rm => return Some(()),
            Change::Start => {
                require(!container.is_running)?;
                container.start(now);
            }
            Change::Restart => container.start(now),
            Change::Die if container.restarts => container.start(now),
            Change::Stop | Change::Kill | Change::Die => container.is_running = false,
            Change::Reload => container.reload(now),
            Change::Connect(network, alias) => {
                require(self.hosts[host].networks.contains(&network) && !network.is_of_cnitool())?;
                require(!container.is_in(network) && container.attachments.len() < MAX_NETWORKS)?;
                container.attachments.insert(network, Attachment { alias, since: now, vpn: None });
                container.routed_since = now;
            }
            Change::Disconnect(network) => {
                require(container.attachments.len() > 1)?;
                container.attachments.remove(&network)?;
                container.routed_since = now;
            }
            Change::Route(network, vpn) => {
                // An allow-list may drop the source address of the VPN's clients.
                require(matches!(network.driver, Driver::Bridge | Driver::Cnitool) && network != LISTED)?;
                let vpn = self.running_on(host).find(|other| other.name == vpn)?;
                container.attachments.get_mut(&network)?.vpn = Some((vpn.name, vpn.attachments.get(&network)?.since));
                // A container has only one route to the VPN's clients.
                for (_, attachment) in container.attachments.iter_mut().filter(|(other, _)| **other != network) {
                    attachment.vpn = None;
                }
            }
        }
        self.containers.insert(name, container);
        Some(())
    }

    fn reboot(&mut self, host: usize) {
        self.hosts[host].ufw = self.hosts[host].saved_ufw;
        self.containers.retain(|_, container| container.host != host || !container.is_of_cnitool());
        for container in self.containers.values_mut().filter(|container| container.host == host) {
            container.start(self.now);
            container.is_running = container.restarts;
        }
    }
}

fn require(condition: bool) -> Option<()> {
    condition.then_some(())
}
