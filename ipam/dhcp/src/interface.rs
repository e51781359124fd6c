//! Opens a DHCP client on a container's interface, and changes the interface's address and routes when the lease
//! changes.
//!
//! When a lease changes, `from` is the old binding, and `to` is the new one.

use std::fs::File;
use std::os::fd::AsRawFd;

use cni_protocol::{Code, Error};
use linux::{Linux, Sandbox};
use model::errno::{EADDRNOTAVAIL, EEXIST, ESRCH};
use model::{Address, Change, Family, Kernel, Link, LinkName, Mac, Netns, Route, SourceRule};
use system::log;

use crate::binding::Binding;
use crate::client::Client;
use crate::formats::SavedRoute;
use crate::lease::{FormerConfig, LinkIdentity};
use crate::message::Options;
use crate::routes::{TABLE_MAIN, Transition, belongs_to, is_same_route, is_subnet_route};

/// A container's interface, with the netlink sockets to change it.
pub(crate) struct Interface {
    linux: Linux,
    link: Link,
    mac: Mac,
}

impl Interface {
    /// Opens a container's interface.
    ///
    /// `known` is the result of [`Interface::identity`] if the interface was opened before. The interface is then found
    /// by its index, because it may have been renamed since. Without `known`, it is found by `ifname`.
    pub(crate) fn open(netns: &File, ifname: &str, known: Option<LinkIdentity>) -> Result<Self, Error> {
        let path = format!("/proc/thread-self/fd/{}", netns.as_raw_fd());
        let sandbox = Sandbox::open(&path).map_err(|error| Error::new(Code::InvalidNetns, error.to_string()))?;
        let mut linux = Linux::open(Some(sandbox))?;

        let name = known.map_or_else(|| LinkName::Name(ifname.to_owned()), |known| LinkName::Index(known.index));
        let link = linux.link(Netns::Sandbox, &name)?;
        let link = link.ok_or_else(|| {
            Error::internal(format!("there is no interface {ifname} in the container")).with_details(
                "dhcp needs the interface that a plugin such as macvlan creates; if the interface was deleted, \
                 restart the container",
            )
        })?;
        // KubeVirt renames the interface, and moves its MAC address to the virtual machine. The DHCP server knows the
        // client by that original MAC address, so keep using it if the interface was renamed.
        let mac = match known {
            Some(known) if link.name != ifname => known.mac,
            _ => link.mac.unwrap_or(Mac([0; 6])),
        };
        Ok(Self { linux, link, mac })
    }

    /// Returns the interface's index, and the MAC address by which the DHCP server knows it.
    pub(crate) const fn identity(&self) -> LinkIdentity {
        LinkIdentity { index: self.link.index, mac: self.mac }
    }

    pub(crate) fn bring_up(&mut self) -> Result<(), Error> {
        if self.link.up { Ok(()) } else { self.apply(Change::Up(self.name(), true), &[]) }
    }

    /// Converts the interface into a DHCP client. This closes the netlink sockets, so a waiting client holds only one
    /// file descriptor. The client sends `options` in each message.
    pub(crate) fn into_client(mut self, options: &Options) -> Result<Client<'_>, Error> {
        // The DHCP transaction id needs four random bytes. Take them from `random_mac`, which serves only as a source
        // of randomness here.
        let [_, _, a, b, c, d] = self.linux.random_mac().0;
        let socket = self.linux.open_dhcp_socket(Netns::Sandbox, self.link.index)?;
        Ok(Client { socket, mac: self.mac, id: u32::from_be_bytes([a, b, c, d]), options, cancelled: None })
    }

    /// Saves the interface's routes before its DHCP lease changes, so that [`Interface::configure`] can adapt them to
    /// the new lease.
    ///
    /// `binding` is the old lease. If its address is not on the interface, the result's `routes` is `None`, and
    /// `configure` will leave the interface unchanged.
    pub(crate) fn snapshot(&mut self, binding: &Binding) -> Result<FormerConfig, Error> {
        let has_address = self.linux.addresses(Netns::Sandbox, self.link.index)?.contains(&binding.net());
        let routes = if has_address { Some(self.routes()?.into_iter().map(SavedRoute).collect()) } else { None };
        Ok(FormerConfig { binding: binding.clone(), routes })
    }

    /// Deletes the leased address in `binding` from the interface. Succeeds if the interface does not have that
    /// address.
    pub(crate) fn delete_address(&mut self, binding: &Binding) -> Result<(), Error> {
        self.apply(Change::DeleteAddress(self.name(), Address::with_dad(binding.net())), &[EADDRNOTAVAIL])
    }

    /// Replaces the interface's address and routes after its lease has changed. `priority` is the configured route
    /// metric. Safe to repeat after a failure.
    pub(crate) fn configure(&mut self, former: &FormerConfig, to: &Binding, priority: u32) -> Result<(), Error> {
        let FormerConfig { binding: from, routes: Some(routes) } = former else { return Ok(()) };
        if from.net() != to.net() {
            // Delete the old address first. A new address in the same subnet would otherwise become a secondary
            // address, which the kernel deletes together with the old, primary one.
            self.delete_address(from)?;
        }
        self.apply(Change::AddAddress(self.name(), Address::with_dad(to.net())), &[EEXIST])?;

        let routes = &Vec::from_iter(routes.iter().map(|SavedRoute(route)| route.clone()));
        let link = self.link.index;
        let mut other_defaults = self.linux.default_routes(Netns::Sandbox)?;
        other_defaults.retain(|other_default| other_default.family == Family::V4 && other_default.link != link);
        self.replace_routes(&Transition { from, to, routes, link, priority, other_defaults: &other_defaults })?;
        self.replace_source_rules(from, to)?;

        // Setting the MAC address, even to the same value, makes the kernel send a gratuitous ARP for the new IP
        // address. Ignore errors: ipvlan cannot set a MAC address.
        if let Some(mac) = self.link.mac {
            let _ = self.apply(Change::Mac(self.name(), mac), &[]);
        }
        Ok(())
    }

    /// Adds the routes that the interface needs with the new lease, and then deletes the outdated routes.
    fn replace_routes(&mut self, transition: &Transition<'_>) -> Result<(), Error> {
        let mut wanted = [transition.routes_of_lease(), transition.other_routes()].concat();
        // Add on-link routes first: the kernel accepts a gateway only if it is reachable.
        wanted.sort_by_key(|route| route.gateway.is_some());

        let existing = self.routes()?;
        let mut outcome = Ok(());
        for route in wanted.iter().filter(|route| !existing.iter().any(|other| is_same_route(route, other))) {
            match self.apply(Change::AddRoute(route.clone()), &[EEXIST]) {
                Ok(()) => {}
                Err(error) if belongs_to(route, transition.to) => outcome = Err(error),
                // This route is not from the DHCP lease, so only warn. Another plugin may have added the route, with a
                // gateway that is outside the new subnet.
                Err(error) => log::warn(format!(
                    "cannot restore a route after the lease of {} changed: {error}; if the container needs \
                     the route, add it with a gateway in the new subnet",
                    transition.from.address
                )),
            }
        }

        // Of the existing routes that are not in `wanted`, delete two kinds:
        // - `is_replaced`: a route that is left over from before the lease changed.
        // - `is_moved`: the route to the new subnet that the kernel has added to the main table along with the new
        //   address. It is unwanted if `wanted` has the subnet route in another table, for example because the plugin
        //   `sbr` had moved the old subnet route there.
        let has_subnet_route = wanted.iter().any(|route| is_subnet_route(route, transition.to));
        for route in existing.into_iter().filter(|route| !wanted.iter().any(|other| is_same_route(route, other))) {
            let is_moved =
                has_subnet_route && is_subnet_route(&route, transition.to) && route.table == Some(TABLE_MAIN);
            let is_replaced = transition.routes.iter().any(|old| is_same_route(old, &route));
            if is_moved || is_replaced {
                self.apply(Change::DeleteRoute(route), &[ESRCH])?;
            }
        }
        outcome
    }

    /// Replaces each policy routing rule `from OLD_ADDRESS lookup TABLE` with the same rule for the new address. The
    /// plugin `sbr` creates such rules.
    fn replace_source_rules(&mut self, from: &Binding, to: &Binding) -> Result<(), Error> {
        if from.address == to.address {
            return Ok(());
        }
        for rule in self.linux.source_rules()?.into_iter().filter(|rule| rule.source == from.address) {
            self.apply(Change::AddSourceRule(SourceRule { source: to.address.into(), ..rule }), &[EEXIST])?;
            self.apply(Change::DeleteSourceRule(rule), &[])?;
        }
        Ok(())
    }

    /// Returns the interface's IPv4 routes.
    fn routes(&mut self) -> Result<Vec<Route>, Error> {
        let mut routes = self.linux.routes(Netns::Sandbox, self.link.index)?;
        routes.retain(|route| route.dst.addr().is_ipv4());
        Ok(routes)
    }

    const fn name(&self) -> LinkName {
        LinkName::Index(self.link.index)
    }

    /// Applies one change in the sandbox. The errno values in `ignored` count as success.
    fn apply(&mut self, change: Change, ignored: &[i32]) -> Result<(), Error> {
        match self.linux.apply(Netns::Sandbox, &[change]).pop() {
            Some(Err(error)) if !ignored.contains(&error.errno) => Err(error.into()),
            _ => Ok(()),
        }
    }
}
