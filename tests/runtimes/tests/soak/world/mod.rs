//! Two hosts with systemd and podman in one LAN, which take the steps and answer the probes.

mod commands;
mod observer;
mod reports;
mod site;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, TcpListener, TcpStream};
use std::panic::resume_unwind;
use std::sync::Mutex;
use std::thread;

use cnm_runtime_tests::Systemd;
use cnm_tests::{DnsReply, FakeDnsServer, Host, Lan, Plugins, Sandbox};

pub(crate) use self::observer::Observer;
use self::site::{Process, Site};
use crate::model::Model;
use crate::network::{EXTERNAL_NAME, Network, ROUTER, ROUTER_PORTS};
use crate::server::serve_tcp;
use crate::step::{Action, Name, Operation, Step};

/// The switch's ports to the hosts. Two isolated ports reach all other ports, but not each other.
const SWITCH_PORTS: [&str; 2] = ["port4", "port5"];

pub(crate) struct World {
    /// The open TCP connections, by the keys of their probes.
    connections: Mutex<BTreeMap<String, TcpStream>>,
    /// What the runtimes have said about the running containers after the last step.
    processes: BTreeMap<Name, Process>,
    /// The last addresses that each container has had in each of its networks before the last step.
    earlier_addresses: BTreeMap<(Name, Network), Vec<IpAddr>>,
    sites: Vec<Site>,
    _dns_server: FakeDnsServer,
    switch: Sandbox,
    router: Sandbox,
    station: Sandbox,
    /// Has the namespaces of the LAN's machines.
    _lan_host: Host,
}

/// Calls `work` for all `items` at the same time, and returns the results in their order.
pub(crate) fn in_parallel<T: Send, R: Send>(
    items: impl IntoIterator<Item = T>,
    work: impl Fn(T) -> R + Sync,
) -> Vec<R> {
    thread::scope(|scope| {
        let threads = Vec::from_iter(items.into_iter().map(|item| scope.spawn(|| work(item))));
        threads.into_iter().map(|thread| thread.join().unwrap_or_else(|panic| resume_unwind(panic))).collect()
    })
}

impl World {
    /// Boots a cluster with the `old` binaries. The step `upgrade` installs the `new` ones.
    pub(crate) fn start(old: &Plugins, new: &Plugins) -> Self {
        let lan_host = Host::new();
        let lan = Lan::new(&lan_host);
        let hosts = [0, 1].map(|index| (index, Site::connect(&lan, index)));
        let Lan { switch, router, station, .. } = lan;

        let dns_server = router.start_dns_server_with(|name, is_ipv4| match name {
            EXTERNAL_NAME if is_ipv4 => DnsReply::Address(ROUTER),
            EXTERNAL_NAME => DnsReply::Empty,
            _ => DnsReply::NoName,
        });
        for port in ROUTER_PORTS {
            serve_tcp(router.enter(|| TcpListener::bind((ROUTER, port))).expect("a free port"), "router");
        }

        let sites = in_parallel(hosts, |(index, host)| Site::install(host, index, old, new));
        let printed = sites[0].run("cnm cluster init").expect("a cluster");
        sites[1].run(&printed.lines().last().expect("the line for other hosts").replace("<<< ", "")).expect("a member");
        Self {
            connections: Mutex::default(),
            processes: BTreeMap::new(),
            earlier_addresses: BTreeMap::new(),
            sites,
            _dns_server: dns_server,
            switch,
            router,
            station,
            _lan_host: lan_host,
        }
    }

    pub(crate) fn close_connections_except(&mut self, keys: &BTreeSet<&str>) {
        self.connections.get_mut().expect("no probe has panicked").retain(|key, _| keys.contains(key.as_str()));
    }

    /// Takes a step, which changes the model from `before` to `after`.
    ///
    /// # Errors
    /// If a command fails, or the runtimes have other containers than the model.
    pub(crate) fn take(&mut self, step: &Step, before: &Model, after: &Model) -> Result<(), String> {
        in_parallel(&step.actions, |action| self.run_action(action, before, after))
            .into_iter()
            .collect::<Result<(), _>>()?;
        for Action { host, operation } in &step.actions {
            match operation {
                Operation::Reboot => self.reboot(*host, Systemd::shut_down, before)?,
                Operation::Crash(..) => self.reboot(*host, Systemd::lose_power, before)?,
                _ => {}
            }
        }

        self.remember_addresses(after);
        let inspected = in_parallel(&self.sites, |site| site.inspect(after));
        self.processes = inspected.into_iter().collect::<Result<Vec<_>, _>>()?.into_iter().flatten().collect();
        Ok(())
    }

    fn remember_addresses(&mut self, after: &Model) {
        for (&name, process) in &self.processes {
            for (&network, addresses) in &process.addresses {
                self.earlier_addresses.insert((name, network), addresses.clone());
            }
        }
        let is_attached = |name, network| after.containers.get(name).is_some_and(|one| one.is_in(network));
        self.earlier_addresses.retain(|&(name, network), _| is_attached(name, network));
    }

    fn run_action(&self, action: &Action, before: &Model, after: &Model) -> Result<(), String> {
        if let Operation::Cut | Operation::Heal = action.operation {
            let value = if before.is_cut() { "off" } else { "on" };
            for port in SWITCH_PORTS {
                self.switch.run(&format!("bridge link set dev {port} isolated {value}"));
            }
            return Ok(());
        }
        self.sites[action.host].run(&commands::write_script(action, before, after, &self.processes)).map(drop)
    }

    fn reboot(&mut self, host: usize, power_off: site::PowerOff, before: &Model) -> Result<(), String> {
        let site = self.sites.remove(host).reboot(power_off);
        self.sites.insert(host, site);
        self.sites[host].start_services()?;
        // Like a runtime, disconnect the containers that have ended with the host.
        for container in before.running_on(host).filter(|container| container.is_of_cnitool()) {
            self.sites[host].run(&commands::call_cnitool("del", container))?;
        }
        Ok(())
    }

    /// Opens the containers' network namespaces for the probes.
    pub(crate) fn observe(&self) -> Observer<'_> {
        Observer::new(self)
    }
}
