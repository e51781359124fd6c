//! The services whose virtual addresses one container has asked for.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::rc::{Rc, Weak};
use std::time::{Duration, Instant};

use model::{Family, KernelError, Readiness, VirtualAddress};
use netfilter::Conntrack;
use netfilter::service_table::{ServiceTargets, VirtualService};
use resolver_client::{Directory, MAX_SERVICES, SavedService};
use system::log;
use system::message::short_list;
use tokio::net::UdpSocket;

use super::kernel::{ContainerKernel, in_container};
use crate::network::{NetworkIndex, most_ready};
use crate::networks::Networks;

/// How long a container gets no further service after the kernel has refused one. A refused transaction blocks the
/// resolver for milliseconds, which a container must not be able to repeat at will.
const FAILURE_PAUSE: Duration = Duration::from_millis(500);
const MAX_LISTED_NAMES: usize = 4;

/// An attachment of a container. The services of its network are saved in its file.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ServiceAttachment {
    pub(crate) tag: String,
    /// The name of the network's file.
    pub(crate) network: String,
}

#[derive(Debug)]
struct Service {
    address: VirtualAddress,
    /// `None` if the kernel's rules are unknown, as after a restart of the resolver.
    installed: Option<Installed>,
}

#[derive(Debug)]
struct Installed {
    targets: ServiceTargets,
    /// The address families in which the container has a route to the virtual address.
    families: BTreeSet<Family>,
}

/// The services of one attachment, by name.
type ServicesByName = BTreeMap<String, Service>;

/// The virtual addresses of one container.
#[derive(Debug)]
pub(crate) struct SandboxServices {
    networks: Rc<Networks>,
    /// One of the resolver's sockets in the container, through which it enters the network namespace.
    socket: RefCell<Weak<UdpSocket>>,
    attachments: RefCell<BTreeMap<ServiceAttachment, ServicesByName>>,
    /// Whether conntrack may have entries that lead to a replica which gets no new connections.
    has_stale_flows: Cell<bool>,
    /// The last failure and its time. A failure is logged only once.
    failure: RefCell<Option<(String, Instant)>>,
}

impl SandboxServices {
    pub(crate) fn new(networks: &Rc<Networks>) -> Rc<Self> {
        Rc::new(Self {
            networks: Rc::clone(networks),
            socket: RefCell::default(),
            attachments: RefCell::default(),
            has_stale_flows: Cell::new(false),
            failure: RefCell::default(),
        })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.attachments.borrow().values().all(BTreeMap::is_empty)
    }

    /// Returns the endpoint hashes of the container's attachments to `network`.
    pub(crate) fn endpoints_in(&self, network: &NetworkIndex) -> Vec<String> {
        let attachments = self.attachments.borrow();
        let in_network = attachments.keys().filter(|attachment| attachment.network == network.file_name);
        in_network.filter_map(|attachment| Some(attachment.tag.split_once('-')?.1.to_owned())).collect()
    }

    pub(super) fn network_names(&self) -> Vec<String> {
        self.attachments.borrow().keys().map(|attachment| attachment.network.clone()).collect()
    }

    /// Reads the saved services of new attachments, and deletes the services of the attachments that are gone. The next
    /// [`Self::update_rules`] writes all remaining rules again.
    pub(crate) fn set_attachments(
        &self,
        current: &[ServiceAttachment],
        socket: Weak<UdpSocket>,
    ) -> Result<(), KernelError> {
        self.socket.replace(socket);
        let had_services = !self.is_empty();
        let directory = Directory::unlocked();
        let mut attachments = self.attachments.borrow_mut();
        for (attachment, services) in attachments.iter() {
            // DEL has deleted the file, but a query may have created it again since.
            if !current.contains(attachment) && !services.is_empty() {
                directory.write_services(&attachment.tag, &[])?;
            }
        }
        attachments.retain(|attachment, _| current.contains(attachment));
        for attachment in current {
            if !attachments.contains_key(attachment) {
                let saved = directory.read_services(&attachment.tag)?.into_iter();
                let services = saved.map(|saved| (saved.name, Service { address: saved.address, installed: None }));
                attachments.insert(attachment.clone(), services.collect());
            }
        }

        let mut kept = BTreeSet::new();
        for service in attachments.values_mut().flat_map(BTreeMap::values_mut) {
            service.installed = None;
            kept.insert(service.address);
        }
        if had_services || !kept.is_empty() { self.open_kernel()?.table.retain(&kept) } else { Ok(()) }
    }

    /// Whether the container has the virtual address of the service `name`.
    pub(crate) fn has(&self, network: &NetworkIndex, name: &str) -> bool {
        let attachments = self.attachments.borrow();
        attachments
            .iter()
            .any(|(attachment, services)| attachment.network == network.file_name && services.contains_key(name))
    }

    /// Returns the name for a reverse lookup of one of the container's virtual addresses.
    pub(crate) fn name_of(&self, ip: IpAddr) -> Option<String> {
        self.attachments.borrow().iter().find_map(|(attachment, services)| {
            let (name, _) = services.iter().find(|(_, service)| service.address.ip(Family::of(ip)) == ip)?;
            Some(format!("vip.{name}.{}", attachment.network.to_ascii_lowercase()))
        })
    }

    /// Returns the virtual addresses of the service `name`, after making them work in the container. `None` if that
    /// fails; the log says why.
    pub(crate) fn resolve(&self, network: &NetworkIndex, name: &str) -> Option<Vec<IpAddr>> {
        self.try_resolve(network, name).inspect_err(|error| self.note_failure(error)).ok().flatten()
    }

    fn try_resolve(&self, network: &NetworkIndex, name: &str) -> Result<Option<Vec<IpAddr>>, KernelError> {
        let is_new = !self.has(network, name);
        if is_new && (self.has_just_failed() || !self.add(network, name)?) {
            return Ok(None);
        }

        let mut attachments = self.attachments.borrow_mut();
        let is_owner = |(attachment, services): &(&ServiceAttachment, &mut ServicesByName)| {
            attachment.network == network.file_name && services.contains_key(name)
        };
        let Some((attachment, services)) = attachments.iter_mut().find(is_owner) else { return Ok(None) };
        let Some(service) = services.get_mut(name) else { return Ok(None) };
        if service.installed.is_none()
            && !self.has_just_failed()
            && let Err(error) =
                self.open_kernel().and_then(|mut kernel| install(&mut kernel, network, vec![(name, service)]))
        {
            if is_new {
                services.remove(name);
                save(attachment, services)?;
                drop(attachments);
                // The rules may exist although the routes were refused.
                self.open_kernel()?.table.retain(&self.addresses())?;
            }
            return Err(error);
        }
        Ok(service.usable_addresses())
    }

    /// Chooses and saves the address of a new service. Returns `false` if the container is not in `network`.
    fn add(&self, network: &NetworkIndex, name: &str) -> Result<bool, KernelError> {
        let used = self.addresses();
        if used.len() >= MAX_SERVICES {
            let reason = format!("it has asked for {MAX_SERVICES} virtual addresses already; restart the container");
            return Err(KernelError::other("add a virtual address", reason));
        }
        let mut address = VirtualAddress::of(&network.name, name);
        while used.contains(&address) || network.has_container_at(address.0.into()) {
            address = address.next();
        }

        let mut attachments = self.attachments.borrow_mut();
        let found = attachments.iter_mut().find(|(attachment, _)| attachment.network == network.file_name);
        let Some((attachment, services)) = found else { return Ok(false) };
        services.insert(name.to_owned(), Service { address, installed: None });
        // Save before the kernel is changed, so that a killed resolver leaves no rule that the next one does not know.
        save(attachment, services).inspect_err(|_| drop(services.remove(name)))?;
        Ok(true)
    }

    fn addresses(&self) -> BTreeSet<VirtualAddress> {
        self.attachments.borrow().values().flat_map(BTreeMap::values).map(|service| service.address).collect()
    }

    /// Rewrites the rules of the services whose replicas have changed. If any have, returns the sockets that it has
    /// used. Closing them waits until an RCU grace period has passed since the change.
    pub(crate) fn update_rules(&self) -> Option<ContainerKernel> {
        let mut kernel = None;
        let mut outcome = Ok(());
        for (attachment, services) in self.attachments.borrow_mut().iter_mut() {
            // While a network's file cannot be read, its services keep their rules.
            let Ok(Some(network)) = self.networks.get(&attachment.network) else { continue };
            let mut changed = Vec::new();
            for (name, service) in services {
                let old = service.installed.as_ref().map(|installed| &installed.targets);
                let new = targets(&network, name);
                if old == Some(&new) {
                    continue;
                }
                // A scan of conntrack takes milliseconds, and a replica that is only added leaves no stale flow.
                if old.is_none_or(|old| !old.replicas.is_subset(&new.replicas)) {
                    self.has_stale_flows.set(true);
                }
                changed.push((name.as_str(), service));
            }
            if !changed.is_empty() {
                let installed = match kernel.get_or_insert_with(|| self.open_kernel()) {
                    Ok(kernel) => install(kernel, &network, changed),
                    Err(error) => Err(error.clone()),
                };
                outcome = outcome.and(installed);
            }
        }
        outcome.unwrap_or_else(|error| self.note_failure(&error));
        kernel?.ok()
    }

    /// Moves UDP clients and unanswered connection attempts away from the replicas that get no new connections. Returns
    /// whether that was necessary.
    pub(super) fn delete_stale_flows(&self) -> bool {
        let Some(socket) = self.socket.borrow().upgrade() else { return false };
        if !self.has_stale_flows.take() {
            return false;
        }

        let attachments = self.attachments.borrow();
        let mut replicas = BTreeMap::new();
        for service in attachments.values().flat_map(BTreeMap::values) {
            if let Some(installed) = &service.installed {
                replicas.extend(Family::BOTH.map(|family| (service.address.ip(family), &installed.targets.replicas)));
            }
        }
        let deleted =
            in_container(&socket, Conntrack::open).and_then(|mut conntrack| conntrack.delete_misdirected(&replicas));
        if let Err(error) = deleted {
            self.has_stale_flows.set(error.is_temporary());
            self.note_failure(&error);
        }
        true
    }

    /// Fails if a rule or route of a service is missing.
    pub(crate) fn check(&self) -> Result<(), String> {
        if self.is_empty() {
            return Ok(());
        }
        self.update_rules();
        let mut kernel = self.open_kernel().map_err(|error| error.to_string())?;
        let attachments = self.attachments.borrow();
        let mut written = Vec::new();
        for (attachment, services) in attachments.iter() {
            let network = self.networks.get(&attachment.network).map_err(|error| error.to_string())?;
            for (name, Service { address, installed }) in services {
                written.extend(installed.as_ref().map(|to| describe(&attachment.network, name, *address, &to.targets)));
                if let Some(network) = &network
                    && (installed.is_none()
                        || !kernel.has_routes(network, *address).map_err(|error| error.to_string())?)
                {
                    return Err(format!("a rule or route for the virtual address of {name} is missing"));
                }
            }
        }
        if kernel.table.is_intact(&written).map_err(|error| error.to_string())? {
            return Ok(());
        }
        let names = short_list(attachments.values().flat_map(BTreeMap::keys), MAX_LISTED_NAMES);
        Err(format!("a rule for the virtual address of {names} is missing or changed"))
    }

    fn open_kernel(&self) -> Result<ContainerKernel, KernelError> {
        let socket = self.socket.borrow().upgrade();
        ContainerKernel::open(&socket.ok_or_else(|| KernelError::other("enter the container", "it has no DNS socket"))?)
    }

    fn has_just_failed(&self) -> bool {
        self.failure.borrow().as_ref().is_some_and(|(_, time)| time.elapsed() < FAILURE_PAUSE)
    }

    fn note_failure(&self, error: &KernelError) {
        let message = error.to_string();
        if self.failure.replace(Some((message.clone(), Instant::now()))).is_none_or(|(last, _)| last != message) {
            log::warn(format!("a virtual address does not work in a container: {message}"));
        }
    }
}

/// Writes the rules and routes of services, which are given with their names.
fn install(
    kernel: &mut ContainerKernel,
    network: &NetworkIndex,
    services: Vec<(&str, &mut Service)>,
) -> Result<(), KernelError> {
    let all_targets = Vec::from_iter(services.iter().map(|(name, _)| targets(network, name)));
    let pairs = services.iter().zip(&all_targets);
    let described = pairs.map(|((name, service), to)| describe(&network.file_name, name, service.address, to));
    kernel.table.set(&Vec::from_iter(described))?;

    for ((_, service), targets) in services.into_iter().zip(all_targets) {
        let families = match service.installed.take() {
            Some(installed) => installed.families,
            None => kernel.add_routes(network, service.address)?,
        };
        service.installed = Some(Installed { targets, families });
    }
    Ok(())
}

impl Service {
    /// Returns the forms of the virtual address that reach a replica. Without replicas, returns all forms that the
    /// container can use, because a client may keep them until the replicas are back.
    fn usable_addresses(&self) -> Option<Vec<IpAddr>> {
        let Installed { targets, families } = self.installed.as_ref()?;
        let has_replica = |family: &&Family| {
            targets.replicas.is_empty() || targets.replicas.iter().any(|replica| Family::of(*replica) == **family)
        };
        Some(families.iter().filter(has_replica).map(|family| self.address.ip(*family)).collect())
    }
}

fn describe<'a>(network: &str, name: &str, address: VirtualAddress, targets: &'a ServiceTargets) -> VirtualService<'a> {
    VirtualService { name: format!("vip.{name}.{}", network.to_ascii_lowercase()), address, targets }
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

fn save(attachment: &ServiceAttachment, services: &ServicesByName) -> Result<(), KernelError> {
    let saved = services.iter().map(|(name, service)| SavedService { name: name.clone(), address: service.address });
    Directory::unlocked().write_services(&attachment.tag, &Vec::from_iter(saved))
}
