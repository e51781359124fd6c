//! The firewall in memory. It stores intents as the real backends do: by endpoint, by network or by container.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use ipnet::IpNet;
use model::{
    AttachmentId, Backend, Family, Firewall, Forwarding, ForwardingBackend, Intent, KernelError, KernelNames, LockMode,
    Mac, OwnerTag, PluginRules, Publication,
};

use crate::published_ports::PublishedPorts;

/// The firewall of a [`FakeKernel`](crate::FakeKernel)'s host.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FakeFirewall {
    /// nftables elements of one endpoint, by its tag.
    owned: BTreeMap<String, Vec<Intent>>,
    /// nftables elements that the endpoints of a network share, by its name. They masquerade whole subnets.
    shared: BTreeMap<String, Vec<Intent>>,
    /// Masqueraded addresses of iptables chains, by network and container. The name of a chain does not depend on the
    /// interface.
    chains: BTreeMap<(String, String), BTreeSet<IpNet>>,
    /// Published ports of both backends.
    ports: PublishedPorts,
    /// Backends that this host does not have.
    missing: Vec<Backend>,
    /// The host lock, if the caller holds it.
    pub(crate) lock: Option<LockMode>,
}

/// How an intent is stored.
enum Storage<'a> {
    /// Stored once for the whole network, as the contained intent.
    Network(Intent),
    /// Stored for the endpoint, by its tag.
    Endpoint,
    /// Stored as an address of the container's iptables chain.
    Container(IpNet),
    /// Stored in the list of published ports.
    Ports(&'a Publication),
    /// Not stored, because the intent needs no rule.
    Nothing,
}

fn storage_of(intent: &Intent) -> Storage<'_> {
    match intent {
        Intent::Masquerade { address, backend: Backend::Iptables, .. } => Storage::Container(*address),
        Intent::Masquerade { device, address, outbound, backend: Backend::Nftables } => {
            Storage::Network(Intent::Masquerade {
                device: device.clone(),
                address: address.trunc(),
                outbound: *outbound,
                backend: Backend::Nftables,
            })
        }
        Intent::Restrict(restriction) if restriction.shared => Storage::Network(intent.clone()),
        Intent::SpoofCheck { .. } | Intent::Restrict(_) => Storage::Endpoint,
        Intent::Publish(publication) => Storage::Ports(publication),
        Intent::Isolate { internal: false, isolated: false, .. }
        | Intent::DropRouterAdvertisements
        | Intent::DropRouterAdvertisementsToHost => Storage::Nothing,
        Intent::Inbound { device, address, mode, trusted } => Storage::Network(Intent::Inbound {
            device: device.clone(),
            address: address.trunc(),
            mode: *mode,
            trusted: trusted.clone(),
        }),
        Intent::Isolate { .. }
        | Intent::SeparateOverlays { .. }
        | Intent::Ingress { .. }
        | Intent::Vxlan { .. }
        | Intent::AcceptRouted(_) => Storage::Network(intent.clone()),
        Intent::Forward(forwarding) => match (forwarding.shared, forwarding.forwarding_backend) {
            (true, ForwardingBackend::Auto | ForwardingBackend::Nftables) => {
                let addresses = forwarding.addresses.iter().map(IpNet::trunc).collect();
                Storage::Network(Intent::Forward(Forwarding { addresses, ..forwarding.clone() }))
            }
            (false, _) | (true, ForwardingBackend::Iptables | ForwardingBackend::Firewalld) => Storage::Endpoint,
        },
    }
}

/// Returns the plugin that installs an intent.
const fn plugin_of(intent: &Intent) -> PluginRules {
    match intent {
        Intent::Forward(_) | Intent::Restrict(_) => PluginRules::Firewall,
        Intent::Publish(_) => PluginRules::Portmap,
        _ => PluginRules::Driver,
    }
}

/// Describes an intent, for snapshots and errors.
fn describe(intent: &Intent, mac_text: impl Fn(Mac) -> String) -> String {
    match intent {
        Intent::Masquerade { device, address, outbound, backend } => {
            let by = outbound.map_or_else(String::new, |outbound| format!(" by {outbound}"));
            format!("masquerade {address} behind {device}{by} ({backend:?})")
        }
        Intent::SpoofCheck { port, mac } => format!("source check of {port} for {}", mac_text(*mac)),
        Intent::Isolate { device, internal, isolated } => {
            format!("isolation of {device} (internal {internal}, isolated {isolated})")
        }
        Intent::SeparateOverlays { device } => format!("separation of {device} from other overlays"),
        Intent::Inbound { device, address, mode, trusted } => {
            let from = if trusted.is_empty() { String::new() } else { format!(", trusted {}", trusted.join(" ")) };
            format!("inbound to {address} of {device}: {mode:?}{from}")
        }
        Intent::Restrict(restriction) => format!("allow-lists of {}", restriction.device),
        Intent::AcceptRouted(subnet) => format!("accept {subnet}"),
        Intent::Ingress { device, family } => format!("ingress addresses of {device}, {family:?}"),
        Intent::DropRouterAdvertisementsToHost => "router advertisements to the host dropped".to_owned(),
        Intent::DropRouterAdvertisements => "router advertisements dropped".to_owned(),
        Intent::Vxlan { port, vni, from } => format!("VXLAN {vni} on port {port} from {from:?}"),
        Intent::Forward(Forwarding { addresses, device, ingress, forwarding_backend, .. }) => {
            let addresses: Vec<String> = addresses.iter().map(ToString::to_string).collect();
            let device = device.as_deref().unwrap_or("no device");
            format!(
                "forward {} of {device}, ingress {} ({forwarding_backend:?})",
                addresses.join(" "),
                ingress.as_str()
            )
        }
        Intent::Publish(publication) => {
            let ports: Vec<String> = publication.ports.iter().map(ToString::to_string).collect();
            format!("publication of {} to {}", ports.join(", "), publication.target)
        }
    }
}

impl FakeFirewall {
    /// Makes a backend unavailable.
    pub(crate) fn remove_backend(&mut self, backend: Backend) {
        self.missing.push(backend);
    }

    /// Whether there are no rules.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.owned.is_empty() && self.shared.is_empty() && self.chains.is_empty() && self.ports.is_empty()
    }

    /// Deletes all rules, like `nft flush ruleset`.
    pub fn flush(&mut self) {
        let Self { missing, lock, .. } = std::mem::take(self);
        *self = Self { missing, lock, ..Self::default() };
    }

    /// Deletes the rules of one intent, as an administrator could with `nft`. Returns whether there were any.
    pub fn tamper(&mut self, attachment: &AttachmentId, intent: &Intent) -> bool {
        let before = self.clone();
        match storage_of(intent) {
            Storage::Network(shared) => delete_intents(&mut self.shared, &attachment.network, |other| *other == shared),
            Storage::Endpoint => {
                delete_intents(&mut self.owned, &attachment.tag().to_string(), |other| other == intent)
            }
            Storage::Container(address) => self.delete_addresses(attachment, |other| *other != address),
            Storage::Ports(publication) => self.ports.delete(attachment, publication),
            Storage::Nothing => {}
        }
        *self != before
    }

    fn delete_addresses(&mut self, attachment: &AttachmentId, keep: impl Fn(&IpNet) -> bool) {
        if let Some(addresses) = self.chains.get_mut(&chain_key(attachment)) {
            addresses.retain(keep);
        }
        self.chains.retain(|_, addresses| !addresses.is_empty());
    }

    fn has(&self, attachment: &AttachmentId, intent: &Intent) -> bool {
        match storage_of(intent) {
            Storage::Network(shared) => self.shared.get(&attachment.network).is_some_and(|all| all.contains(&shared)),
            Storage::Endpoint => self.owned.get(&attachment.tag().to_string()).is_some_and(|all| all.contains(intent)),
            Storage::Container(address) => {
                self.chains.get(&chain_key(attachment)).is_some_and(|all| all.contains(&address))
            }
            Storage::Ports(publication) => self.ports.has(attachment, publication),
            Storage::Nothing => true,
        }
    }

    /// Returns one line for each intent, for a snapshot.
    pub(crate) fn lines(&self, mac_text: impl Fn(Mac) -> String) -> impl Iterator<Item = String> {
        let mac_text = Rc::new(mac_text);
        let owned = self.owned.iter().flat_map(move |(tag, intents)| {
            let mac_text = Rc::clone(&mac_text);
            intents.iter().map(move |intent| format!("firewall {tag} {}", describe(intent, &*mac_text)))
        });
        let shared = self.shared.iter().flat_map(|(network, intents)| {
            intents
                .iter()
                .map(move |intent| format!("firewall of {network} {}", describe(intent, |mac| mac.to_string())))
        });
        let chains = self.chains.iter().flat_map(|((network, container), addresses)| {
            addresses.iter().map(move |address| format!("firewall iptables {network} {container} masquerade {address}"))
        });
        owned.chain(shared).chain(chains).chain(self.ports.lines())
    }
}

fn delete_intents(from: &mut BTreeMap<String, Vec<Intent>>, key: &str, to_remove: impl Fn(&Intent) -> bool) {
    if let Some(intents) = from.get_mut(key) {
        intents.retain(|intent| !to_remove(intent));
    }
    from.retain(|_, intents| !intents.is_empty());
}

fn add_once(all: &mut Vec<Intent>, intent: &Intent) {
    if !all.contains(intent) {
        all.push(intent.clone());
    }
}

/// Returns the key of a container's iptables chain.
fn chain_key(attachment: &AttachmentId) -> (String, String) {
    (attachment.network.clone(), attachment.container.clone())
}

impl Firewall for FakeFirewall {
    fn preferred(&mut self) -> Backend {
        if self.missing.contains(&Backend::Nftables) { Backend::Iptables } else { Backend::Nftables }
    }

    fn usable(&mut self, backend: Backend) -> Result<(), KernelError> {
        if self.missing.contains(&backend) {
            return Err(KernelError::new(format!("use {backend:?}"), crate::EOPNOTSUPP, "this host does not have it"));
        }
        Ok(())
    }

    fn can_forward(&mut self, backend: ForwardingBackend) -> Result<(), KernelError> {
        match (backend, self.preferred()) {
            (ForwardingBackend::Nftables, _) => self.usable(Backend::Nftables),
            (ForwardingBackend::Iptables, _) => self.usable(Backend::Iptables),
            (ForwardingBackend::Auto, preferred) => self.usable(preferred),
            (ForwardingBackend::Firewalld, _) => Err(KernelError::other(
                "use firewalld",
                "it is not running; start it (systemctl start firewalld), or choose another backend",
            )),
        }
    }

    /// Installs the nftables elements first, because they are one transaction.
    fn install(&mut self, attachment: &AttachmentId, intents: &[Intent]) -> Result<(), KernelError> {
        if self.lock.is_none() {
            return Err(KernelError::other("install firewall elements", "the caller does not hold the host lock"));
        }
        for by_iptables in [false, true] {
            for intent in intents {
                match storage_of(intent) {
                    Storage::Container(address) if by_iptables => {
                        self.usable(Backend::Iptables)?;
                        self.chains.entry(chain_key(attachment)).or_default().insert(address);
                    }
                    Storage::Network(shared) if !by_iptables => {
                        self.usable(Backend::Nftables)?;
                        let all = self.shared.entry(attachment.network.clone()).or_default();
                        // A new list of VXLAN senders replaces the old one.
                        all.retain(|one| !matches!((one, &shared), (Intent::Vxlan { .. }, Intent::Vxlan { .. })));
                        add_once(all, &shared);
                    }
                    Storage::Endpoint if !by_iptables => {
                        self.usable(Backend::Nftables)?;
                        add_once(self.owned.entry(attachment.tag().to_string()).or_default(), intent);
                    }
                    Storage::Ports(publication) if by_iptables == (publication.backend == Backend::Iptables) => {
                        self.usable(publication.backend)?;
                        self.ports.publish(attachment, publication)?;
                    }
                    Storage::Container(_)
                    | Storage::Network(_)
                    | Storage::Endpoint
                    | Storage::Ports(_)
                    | Storage::Nothing => {}
                }
            }
        }
        Ok(())
    }

    fn compare(&mut self, attachment: &AttachmentId, intents: &[Intent]) -> Result<Vec<String>, KernelError> {
        let missing = intents.iter().filter(|intent| !self.has(attachment, intent));
        Ok(missing.map(|intent| format!("{} is missing", describe(intent, |mac| mac.to_string()))).collect())
    }

    fn remove(
        &mut self,
        plugin: PluginRules,
        attachment: &AttachmentId,
        known: Option<&[Intent]>,
    ) -> Result<(), KernelError> {
        // Like the real backends, this deletes only those rules of a driver that the caller knows.
        let is_known =
            |intent: &Intent| plugin != PluginRules::Driver || known.is_none_or(|known| known.contains(intent));
        delete_intents(&mut self.owned, &attachment.tag().to_string(), |one| plugin_of(one) == plugin && is_known(one));
        match plugin {
            PluginRules::Driver => {
                // Delete the iptables addresses whatever the configured backend is: it may have changed since ADD.
                let addresses = known.unwrap_or_default().iter().filter_map(Intent::masqueraded);
                let addresses: Vec<IpNet> = addresses.map(|(address, _)| address).collect();
                for family in Family::BOTH {
                    let of_family = |address: &&IpNet| Family::of(address.addr()) == family;
                    let known: Vec<&IpNet> = addresses.iter().filter(of_family).collect();
                    // If the caller knows no address, the whole chain of the container is deleted.
                    self.delete_addresses(attachment, |one| {
                        !of_family(&one) || (!known.is_empty() && !known.contains(&one))
                    });
                }
            }
            PluginRules::Portmap => self.ports.delete_all(attachment),
            PluginRules::Firewall => {}
        }
        Ok(())
    }

    fn remove_shared(&mut self, network: &str) -> Result<(), KernelError> {
        if self.lock != Some(LockMode::Exclusive) {
            return Err(KernelError::other(
                format!("remove the shared firewall rules of {network}"),
                "the caller does not hold the host lock exclusively",
            ));
        }
        self.shared.remove(network);
        Ok(())
    }

    fn remove_invalid(
        &mut self,
        plugin: PluginRules,
        network: &str,
        valid: &[AttachmentId],
    ) -> Result<(), KernelError> {
        let tags: Vec<OwnerTag> = valid.iter().map(AttachmentId::tag).collect();
        let is_valid = |tag: &str| {
            OwnerTag::read(tag).is_none_or(|tag| tag.network != OwnerTag::network_hash(network) || tags.contains(&tag))
        };
        for (tag, intents) in &mut self.owned {
            intents.retain(|intent| plugin_of(intent) != plugin || is_valid(tag));
        }
        self.owned.retain(|_, intents| !intents.is_empty());
        match plugin {
            PluginRules::Driver => self.chains.retain(|(of, container), _| {
                of != network || valid.iter().any(|attachment| attachment.container == *container)
            }),
            PluginRules::Portmap => self.ports.remove_invalid(network, valid),
            PluginRules::Firewall => {}
        }
        Ok(())
    }
}
