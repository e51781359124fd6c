//! The list of one container's services: what the container has asked for, and what the kernel has of it.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Instant;

use dns_tables::service_table::{SERVICES_PER_TRANSACTION, ServiceTargets, VirtualService};
use model::{Family, KernelError, Readiness, VIRTUAL_PREFIX, VirtualAddress, virtual_name};
use resolver_client::{Directory, MAX_SERVICES, SavedService, ServiceRole};

use super::kernel::{Applied, Changes, Expected, RoutedNetwork};
use crate::network::{NetworkIndex, most_ready};

/// An attachment of a container. The services of its network are saved in its file.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ServiceAttachment {
    pub(crate) tag: String,
    /// The name of the network's file.
    pub(crate) network: String,
}

/// The container's networks, in the order in which a query searches them. A network whose file cannot be read is left
/// out, so its services keep their rules.
type Networks<'a> = &'a [Rc<NetworkIndex>];

/// The service that a query asks for.
#[derive(Debug, Clone, Copy)]
pub(crate) struct WantedService<'a> {
    pub(crate) name: &'a str,
    /// The service's network, or for [`ServiceRole::AnyNetwork`] the first of the container's.
    pub(crate) network: &'a NetworkIndex,
    pub(crate) role: ServiceRole,
}

#[derive(Debug)]
pub(super) struct Service {
    name: String,
    attachment: Rc<ServiceAttachment>,
    role: ServiceRole,
    pub(super) asked_at: Instant,
    rules: Rules,
    /// Whether the last change of the service has failed. It then waits for [`Registry::retry`].
    pub(super) has_failed: bool,
}

/// What the kernel has of a service.
#[derive(Debug)]
enum Rules {
    /// Nothing yet, and the container has not got the address.
    New,
    /// Anything, as after a restart of the resolver.
    Unknown,
    Installed {
        targets: ServiceTargets,
        /// The address families in which the container has a route to the virtual address.
        families: BTreeSet<Family>,
    },
}

/// The services of one container.
#[derive(Debug, Default)]
pub(crate) struct Registry {
    attachments: Vec<Rc<ServiceAttachment>>,
    services: BTreeMap<VirtualAddress, Service>,
    /// Whether the attachments' files lack a change of `services`.
    pub(super) is_unsaved: bool,
    /// Whether the kernel may have rules of services that are not in the list.
    has_stale_rules: bool,
    /// The addresses whose routes must be deleted.
    unrouted: Vec<VirtualAddress>,
    /// Whether deleting those rules and routes has failed. It then waits for [`Registry::retry`].
    has_clean_up_failed: bool,
}

impl Registry {
    pub(super) fn is_empty(&self) -> bool {
        self.services.is_empty()
    }

    pub(super) fn attachments(&self) -> impl Iterator<Item = &ServiceAttachment> {
        self.attachments.iter().map(Rc::as_ref)
    }

    /// Reads the saved services of new attachments, and drops the services of the attachments that are gone. All rules
    /// then count as unknown.
    pub(super) fn set_attachments(&mut self, current: &[ServiceAttachment]) -> Result<(), KernelError> {
        let directory = Directory::unlocked();
        for attachment in current {
            if self.attachments().all(|known| known != attachment) {
                let saved = directory.read_services(&attachment.tag)?;
                self.attachments.push(Rc::new(attachment.clone()));
                for SavedService { name, address, role } in saved {
                    let attachment = Rc::clone(&self.attachments[self.attachments.len() - 1]);
                    self.services.insert(address, Service::new(name, attachment, role, Rules::Unknown));
                }
            }
        }
        if !self.is_empty() {
            self.has_stale_rules = true;
            for attachment in self.attachments().filter(|attachment| !current.contains(attachment)) {
                // DEL has deleted the file, but a query may have created it again since.
                directory.write_services(&attachment.tag, &[])?;
            }
        }

        self.attachments.retain(|attachment| current.contains(attachment));
        for (address, mut service) in take(&mut self.services) {
            if !current.contains(&service.attachment) {
                self.unrouted.push(address);
                if service.has_network() {
                    continue;
                }
                let Some(other) = self.attachments.first() else { continue };
                service.attachment = Rc::clone(other);
                self.is_unsaved = true;
            }
            self.services.insert(address, Service { rules: Rules::Unknown, ..service });
        }
        self.retry();
        Ok(())
    }

    /// Returns the role of the service `name` of `network`, if the container has it there for good.
    pub(crate) fn role_of(&self, network: &NetworkIndex, name: &str) -> Option<ServiceRole> {
        let services = self.services.values().filter(|service| service.name == name && service.is_in(network));
        services.filter(|service| service.has_network()).map(|service| service.role).max()
    }

    /// Finds a service, and makes it the default for its name if that is wanted.
    pub(super) fn find(&mut self, wanted: WantedService<'_>) -> Option<(VirtualAddress, &mut Service)> {
        let is_meant = |service: &Service| match wanted.role {
            ServiceRole::AnyNetwork => !service.has_network(),
            ServiceRole::Named | ServiceRole::Default => service.has_network() && service.is_in(wanted.network),
        };
        let services = self.services.iter_mut().filter(|(_, service)| service.name == wanted.name && is_meant(service));
        let (address, service) = services.max_by_key(|(_, service)| service.role)?;
        if service.role < wanted.role {
            service.role = wanted.role;
            self.is_unsaved = true;
        }
        Some((*address, service))
    }

    /// Returns the name for a reverse lookup of a virtual address.
    pub(crate) fn name_of(&self, ip: IpAddr) -> Option<String> {
        let (_, service) = self.services.iter().find(|(address, _)| address.ip(Family::of(ip)) == ip)?;
        Some(if service.has_network() {
            format!("{VIRTUAL_PREFIX}{}", service.qualified_name())
        } else {
            virtual_name(&service.name)
        })
    }

    /// Chooses the address of a new service.
    pub(super) fn add(&mut self, networks: Networks<'_>, wanted: WantedService<'_>) -> Result<(), KernelError> {
        let WantedService { name, network, role } = wanted;
        let attachment = self.attachments.iter().find(|attachment| attachment.network == network.file_name).cloned();
        let Some(attachment) = attachment else {
            return Err(KernelError::other("add a virtual address", "the container is not in the network"));
        };
        if self.services.len() >= MAX_SERVICES {
            self.make_room(networks)?;
        }

        let mut address = VirtualAddress::of(&network.name, name);
        while self.services.contains_key(&address) || network.has_container_at(address.0.into()) {
            address = address.next();
        }
        self.services.insert(address, Service::new(name.to_owned(), attachment, role, Rules::New));
        self.is_unsaved = true;
        Ok(())
    }

    /// Drops one service without replicas: rather one that has never had any, and then the one that was not asked for
    /// for the longest time.
    fn make_room(&mut self, networks: Networks<'_>) -> Result<(), KernelError> {
        let is_unused = |service: &Service| {
            let has_no_replica = service.network(networks).is_some_and(|own| own.replicas(&service.name).is_empty());
            has_no_replica && !matches!(service.rules, Rules::New)
        };
        let unused = self.services.iter().filter(|(_, service)| is_unused(service));
        let Some((&address, _)) = unused.min_by_key(|(_, service)| (service.has_network(), service.asked_at)) else {
            let reason =
                format!("it has {MAX_SERVICES} virtual addresses with replicas already; restart the container");
            return Err(KernelError::other("add a virtual address", reason));
        };
        self.remove(address);
        Ok(())
    }

    fn remove(&mut self, address: VirtualAddress) {
        self.services.remove(&address);
        self.unrouted.push(address);
        self.has_stale_rules = true;
        self.is_unsaved = true;
    }

    /// Gives each service without a network the first of the `networks` in which it has a replica. The service then
    /// stays there, so that another network's `db` does not stand in for a `db` that is stopped.
    pub(super) fn choose_networks(&mut self, networks: Networks<'_>) {
        for (address, service) in self.services.iter_mut().filter(|(_, service)| !service.has_network()) {
            let first_with_replica = networks.iter().find_map(|network| {
                let name = network.service_names(&service.name).find(|name| !network.replicas(name).is_empty())?;
                Some((network, name.to_owned()))
            });
            let Some((network, name)) = first_with_replica else { continue };
            let attachment = self.attachments.iter().find(|attachment| attachment.network == network.file_name);
            let Some(attachment) = attachment else { continue };

            if !service.is_in(network) {
                service.attachment = Rc::clone(attachment);
                service.rules = Rules::Unknown;
                self.unrouted.push(*address);
            }
            service.name = name;
            service.role = ServiceRole::Default;
            self.is_unsaved = true;
        }
    }

    /// Makes the changes that have failed due again.
    pub(super) fn retry(&mut self) {
        self.has_clean_up_failed = false;
        self.services.values_mut().for_each(|service| service.has_failed = false);
    }

    /// Whether a change has failed since the last [`Self::retry`].
    pub(super) fn has_failed(&self) -> bool {
        self.has_clean_up_failed || self.services.values().any(|service| service.has_failed)
    }

    pub(super) const fn needs_clean_up(&self) -> bool {
        !self.has_clean_up_failed && (self.has_stale_rules || !self.unrouted.is_empty())
    }

    /// Whether a virtual address that the container may use leads to other replicas than it should.
    pub(super) fn has_wrong_rules(&self, networks: Networks<'_>) -> bool {
        self.outdated(networks).any(|(_, service, _)| !matches!(service.rules, Rules::New))
    }

    /// Whether the kernel must change.
    pub(super) fn has_changes(&self, networks: Networks<'_>) -> bool {
        self.needs_clean_up() || self.outdated(networks).next().is_some()
    }

    /// Returns the services whose rules must be written, each with its network.
    fn outdated<'a>(
        &'a self,
        networks: Networks<'a>,
    ) -> impl Iterator<Item = (VirtualAddress, &'a Service, &'a NetworkIndex)> {
        self.services.iter().filter(|(_, service)| !service.has_failed).filter_map(|(address, service)| {
            let network = service.network(networks)?;
            (service.installed() != Some(&targets(network, &service.name))).then_some((*address, service, network))
        })
    }

    /// Returns the next changes, which are few enough for one transaction. Services that are in use come first.
    pub(super) fn plan(&mut self, networks: Networks<'_>) -> Changes {
        self.has_clean_up_failed = false;
        let mut changes = Changes { unrouted: take(&mut self.unrouted), ..Changes::default() };
        if take(&mut self.has_stale_rules) {
            changes.kept = Some(self.services.keys().copied().collect());
        }

        let mut outdated = Vec::from_iter(self.outdated(networks));
        outdated.sort_by_key(|(_, service, _)| matches!(service.rules, Rules::New));
        let mut routed_networks = BTreeMap::new();
        for (address, service, network) in outdated.into_iter().take(SERVICES_PER_TRANSACTION) {
            let targets = targets(network, &service.name);
            let may_have_lost_replica = match &service.rules {
                Rules::New => false,
                Rules::Unknown => true,
                Rules::Installed { targets: old, .. } => !old.replicas.is_subset(&targets.replicas),
            };
            if may_have_lost_replica {
                changes.reduced.push(address);
            }
            if service.installed().is_none() {
                let routed = routed_networks.entry(&network.file_name).or_insert_with(|| routed_network(network));
                changes.routed.push((address, routed.clone()));
            }
            changes.services.push(service.describe(address, targets));
        }
        changes
    }

    /// Saves the services. Call this before the kernel is changed, so that a killed resolver leaves no rule that the
    /// next one does not know.
    pub(super) fn save(&mut self) -> Result<(), KernelError> {
        if !self.is_unsaved {
            return Ok(());
        }
        for attachment in &self.attachments {
            let services = self.services.iter().filter(|(_, service)| service.attachment == *attachment);
            let saved = services.map(|(address, service)| SavedService {
                name: service.name.clone(),
                address: *address,
                role: service.role,
            });
            Directory::unlocked().write_services(&attachment.tag, &Vec::from_iter(saved))?;
        }
        self.is_unsaved = false;
        Ok(())
    }

    /// Notes what the kernel has after the `changes`. Returns the first failure of a route.
    pub(super) fn record(&mut self, changes: Changes, mut applied: Applied) -> Result<(), KernelError> {
        let mut outcome = Ok(());
        for VirtualService { address, targets: written, .. } in changes.services {
            // The service has been dropped, or has moved to another network, since the changes were planned.
            if self.unrouted.contains(&address) {
                continue;
            }
            let Some(service) = self.services.get_mut(&address) else { continue };
            match (applied.families.remove(&address), &mut service.rules) {
                (Some(Ok(families)), rules) => *rules = Rules::Installed { targets: written, families },
                (None, Rules::Installed { targets, .. }) => *targets = written,
                // A repair has begun since the changes were planned.
                (None, Rules::New | Rules::Unknown) => {}
                (Some(Err(error)), _) => {
                    self.give_up(address);
                    outcome = outcome.and(Err(error));
                }
            }
        }
        outcome
    }

    /// Notes that the `changes` have failed, entirely or in part.
    pub(super) fn record_failure(&mut self, changes: Changes) {
        self.has_clean_up_failed = changes.kept.is_some() || !changes.unrouted.is_empty();
        self.has_stale_rules |= changes.kept.is_some();
        self.unrouted.extend(changes.unrouted);
        changes.services.iter().for_each(|service| self.give_up(service.address));
    }

    fn give_up(&mut self, address: VirtualAddress) {
        match self.services.get_mut(&address) {
            Some(Service { rules: Rules::New, .. }) => self.remove(address),
            Some(service) => service.has_failed = true,
            None => {}
        }
    }

    /// Drops the services whose address the container has not got yet.
    pub(super) fn remove_new(&mut self) {
        let new = self.services.iter().filter(|(_, service)| matches!(service.rules, Rules::New));
        Vec::from_iter(new.map(|(address, _)| *address)).into_iter().for_each(|address| self.remove(address));
    }

    /// Returns the services whose rules are known.
    pub(super) fn installed(&self) -> Vec<VirtualService> {
        let describe = |(address, service): (&VirtualAddress, &Service)| {
            Some(service.describe(*address, service.installed()?.clone()))
        };
        self.services.iter().filter_map(describe).collect()
    }

    /// Returns what the kernel must have. Fails if the rules of a service could not be written.
    pub(super) fn expected(&self, networks: Networks<'_>) -> Result<Expected, String> {
        if let Some(service) = self.services.values().find(|service| service.installed().is_none()) {
            return Err(format!("a rule or route for the virtual address of {} is missing", service.name));
        }
        let mut expected = Expected { services: self.installed(), routed: Vec::new() };
        for network in networks {
            let services = self.services.iter().filter(|(_, service)| service.is_in(network));
            let addresses = Vec::from_iter(services.map(|(address, _)| *address));
            if !addresses.is_empty() {
                expected.routed.push((routed_network(network), addresses));
            }
        }
        Ok(expected)
    }
}

impl Service {
    fn new(name: String, attachment: Rc<ServiceAttachment>, role: ServiceRole, rules: Rules) -> Self {
        Self { name, attachment, role, asked_at: Instant::now(), rules, has_failed: false }
    }

    fn has_network(&self) -> bool {
        self.role != ServiceRole::AnyNetwork
    }

    fn is_in(&self, network: &NetworkIndex) -> bool {
        self.attachment.network == network.file_name
    }

    pub(super) fn network<'a>(&self, networks: Networks<'a>) -> Option<&'a NetworkIndex> {
        networks.iter().map(Rc::as_ref).find(|network| self.is_in(network))
    }

    const fn installed(&self) -> Option<&ServiceTargets> {
        if let Rules::Installed { targets, .. } = &self.rules { Some(targets) } else { None }
    }

    fn describe(&self, address: VirtualAddress, targets: ServiceTargets) -> VirtualService {
        VirtualService { name: virtual_name(&self.qualified_name()), address, targets }
    }

    /// Returns `NAME.NETWORK`.
    fn qualified_name(&self) -> String {
        format!("{}.{}", self.name, self.attachment.network.to_ascii_lowercase())
    }

    /// Whether the rules still refuse all connections, although the service's `network` has a replica.
    pub(super) fn lacks_first_replica(&self, network: &NetworkIndex) -> bool {
        self.installed().is_some_and(|targets| targets.replicas.is_empty()) && !network.replicas(&self.name).is_empty()
    }

    /// Returns the forms of the virtual address that reach a replica. Without replicas, returns all forms that the
    /// container can use, because a client may keep them until there are replicas.
    pub(super) fn usable_addresses(&self, address: VirtualAddress) -> Option<Vec<IpAddr>> {
        let Rules::Installed { targets, families } = &self.rules else { return None };
        let has_replica = |family: &&Family| {
            targets.replicas.is_empty() || targets.replicas.iter().any(|replica| Family::of(*replica) == **family)
        };
        Some(families.iter().filter(has_replica).map(|family| address.ip(*family)).collect())
    }
}

fn routed_network(network: &NetworkIndex) -> RoutedNetwork {
    RoutedNetwork { name: network.name.clone(), local_addresses: network.local_addresses().collect() }
}

/// Returns where the virtual address of the service `name` must lead.
fn targets(network: &NetworkIndex, name: &str) -> ServiceTargets {
    let all = network.replicas(name);
    let count = |family| all.iter().filter(|address| Family::of(address.ip) == family).count();
    let is_leaving = all.iter().any(|address| matches!(address.readiness, Readiness::Drained | Readiness::Stopping));
    ServiceTargets {
        replicas: most_ready(all).iter().map(|address| address.ip).collect(),
        // A second try helps only if another replica can take it. The successor of a replica that is on its way out may
        // not be known on this host yet.
        retries: is_leaving || Family::BOTH.into_iter().any(|family| count(family) > 1),
    }
}
