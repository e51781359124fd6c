//! Lists other programs' firewall chains that drop forwarded packets by default.
//!
//! Such a chain blocks containers and their published ports unless an earlier rule accepts their packets. The list says
//! for which subnets cnm has added accept rules to each chain, and which permission it lacks for the others.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use model::{Family, KernelError};
use nf_tables::wire::Nft;

use crate::firewall::host::HostFirewall;
use crate::foreign::forward_accept::{FORWARD, ForwardAccept, UFW6_CHAIN};
use crate::foreign::iptables_inbound::{ForwardManager, IptablesForward};
use crate::foreign::marker_chains::{existing_accepts, parse_comment, with_settings};
use crate::foreign::other_tables::{ForwardChain, RULES_WITHOUT_INBOUND};
use crate::foreign::refusal::{Refusal, RefusalKind};
use crate::foreign::settings::permission::{Applier, Permission, to_remedy};
use crate::foreign::settings::{FirewallSettings, table_name};
use crate::iptables::nf_tables_variant::nft_table;
use crate::iptables::programs::{Program, Variant};
use crate::iptables::tables::{FILTER, has_chain, read_variants};

/// Another program's forward chain whose policy or catch-all rule drops packets.
#[derive(Debug)]
pub struct DefaultDropChain {
    /// The chain and its table, e.g. `chain FORWARD of iptables`.
    pub name: String,
    /// The address family whose packets the chain drops.
    pub family: Family,
    /// Whether the chain is `FORWARD` of iptables, and ufw is active.
    pub has_ufw: bool,
    /// The container subnets whose published ports cnm has opened in this chain, by adding accept rules. An earlier
    /// rule in the chain, such as the ban of a client's address, can still drop a packet.
    pub opened_subnets: Vec<IpNet>,
    /// What keeps cnm from opening the chain, if the host's settings have not decided it. ufw has its own commands.
    pub undecided: Option<Permission>,
    /// The variant of iptables. `None` for a chain of nftables.
    variant: Option<Variant>,
}

impl DefaultDropChain {
    /// Whether cnm has opened the chain for the published ports of the container with this address.
    #[must_use]
    pub fn is_opened_for(&self, address: IpAddr) -> bool {
        self.opened_subnets.iter().any(|subnet| subnet.contains(&address))
    }
}

type ReadSettings<'a> = &'a dyn Fn() -> Result<FirewallSettings, KernelError>;

impl HostFirewall {
    /// Lists the forward chains whose policy or catch-all rule drops packets. Omits firewalld's chains, and the
    /// nftables tables in the setting `forbiddenTables`.
    pub fn default_drop_chains(&mut self) -> Result<Vec<DefaultDropChain>, KernelError> {
        self.list_default_drop_chains(&FirewallSettings::read)
    }

    /// Returns the remedy that grants `permission`, together with the undecided permissions that it implies.
    pub fn advise_granting(&mut self, permission: &Permission, applier: Applier) -> Result<String, KernelError> {
        let undecided = self.default_drop_chains()?.into_iter().filter_map(|chain| chain.undecided);
        let (granted, others): (BTreeSet<_>, BTreeSet<_>) =
            undecided.chain([permission.clone()]).partition(|other| permission.implies(other));
        to_remedy(&Vec::from_iter(granted), !others.is_empty(), applier)
    }

    /// Does the work of [`Self::default_drop_chains`]. The settings are read only if a chain drops by default.
    pub(crate) fn list_default_drop_chains(
        &mut self,
        read_settings: ReadSettings<'_>,
    ) -> Result<Vec<DefaultDropChain>, KernelError> {
        let mut chains = self.nft()?.map_or(Ok(Vec::new()), |nft| list_in_nftables(nft, read_settings))?;
        chains.extend(read_variants(self.nft()?, FILTER, Some(FORWARD), |Program { variant, family }, tables| {
            let forward = IptablesForward::read(tables, family)?;
            if !forward.default.refuses {
                return Ok(Vec::new());
            }

            let manager = ForwardManager::read(tables, family)?;
            // An invalid file decides nothing that a command could change, and is reported elsewhere.
            let is_undecided = manager == ForwardManager::Administrator
                && read_settings().is_ok_and(|settings| {
                    let is_forbidden = settings.allows_rules_in(&table_name(nft_table(family, FILTER))) == Some(false);
                    settings.accepts_published.is_none() && !is_forbidden
                });
            let command = if family.is_v6() { "ip6tables" } else { "iptables" };
            let suffix = if variant == Variant::Legacy { "-legacy" } else { "" };
            Ok(vec![DefaultDropChain {
                name: format!("chain {FORWARD} of {command}{suffix}"),
                family,
                has_ufw: manager == ForwardManager::Ufw,
                opened_subnets: forward.opened_subnets(tables)?,
                undecided: is_undecided.then_some(Permission::PublishedPorts),
                variant: Some(variant),
            }])
        })?);
        Ok(chains)
    }

    /// Returns the remedy that lists a refusal's table in `allowedTables`, if cnm would then accept the packets from
    /// `source`.
    pub fn advise_allowing_table(&mut self, refusal: &Refusal, source: IpAddr) -> Result<Option<String>, KernelError> {
        let Some(table) = refusal.find_unlisted_table()? else { return Ok(None) };
        let accepts = existing_accepts(self.required_nft()?)?;
        let Some(accept) = accepts.iter().find(|accept| accept.subnet.contains(&source)) else { return Ok(None) };
        let applier = if accept.is_for_routed_pods() { Applier::Pod } else { Applier::Repair };
        self.advise_granting(&Permission::Table(table), applier).map(Some)
    }

    /// Returns the subnets whose ports stay closed because their network or the host has `acceptPublishedPorts: false`.
    pub fn subnets_kept_closed(&mut self) -> Result<Vec<IpNet>, KernelError> {
        let accepts = self.accepts_with_settings()?.into_iter();
        Ok(accepts.filter(|accept| accept.accepts_published == Some(false)).map(|accept| accept.subnet).collect())
    }

    /// Returns all accept rules that the host's containers need, each with its value of `acceptPublishedPorts`.
    pub(crate) fn accepts_with_settings(&mut self) -> Result<Vec<ForwardAccept>, KernelError> {
        let Some(nft) = self.nft()? else { return Ok(Vec::new()) };
        let accepts = existing_accepts(nft)?;
        // Ask for one subnet at a time, so that the requests of a large host fit into the socket's buffer.
        let mut complete = Vec::new();
        for accept in &accepts {
            complete.extend(with_settings(nft, std::slice::from_ref(accept))?);
        }
        Ok(complete)
    }

    /// Classifies the loss of a forwarded packet for which the trace shows no rule, as in the legacy iptables.
    pub fn classify_untraced_refusal(&mut self, family: Family) -> Result<RefusalKind, KernelError> {
        let is_legacy = |chain: &DefaultDropChain| chain.family == family && chain.variant == Some(Variant::Legacy);
        Ok(if self.default_drop_chains()?.iter().any(is_legacy) { RefusalKind::Default } else { RefusalKind::Explicit })
    }

    /// Whether `FORWARD` of either variant of iptables drops packets by default.
    pub fn has_iptables_default_drop(&mut self, family: Family) -> Result<bool, KernelError> {
        Ok(self.default_drop_chains()?.iter().any(|chain| chain.family == family && chain.variant.is_some()))
    }

    /// Whether ufw has a chain for the forwarded packets of IPv6. It has none if ufw or the kernel lacks IPv6.
    pub fn has_ufw_for_ipv6(&mut self) -> Result<bool, KernelError> {
        has_chain(self.nft()?, FILTER, UFW6_CHAIN)
    }
}

fn list_in_nftables(nft: &mut Nft, read_settings: ReadSettings<'_>) -> Result<Vec<DefaultDropChain>, KernelError> {
    let mut chains = Vec::new();
    for chain in ForwardChain::list(nft)? {
        for family in Family::BOTH.into_iter().filter(|family| chain.handles_family(*family)) {
            let (rules, default) = chain.read(nft, family)?;
            if !default.refuses {
                continue;
            }
            let table = table_name(chain.table);
            let undecided = match read_settings()?.allows_rules_in(&table) {
                Some(false) => continue,
                Some(true) => None,
                None => Some(Permission::Table(table)),
            };

            // Find the subnets with open published ports by counting cnm's accept rules. Every subnet has two rules,
            // for outgoing packets and their responses. A subnet with open ports has a third rule.
            //
            // A subnet's rules are adjacent and have the same comment, which names the subnet. cnm inserts them before
            // the chain's final rules, which begin at the index `default.start`.
            let by_subnet = rules[..default.start].chunk_by(|rule, next| rule.comment == next.comment);
            let with_open_ports = by_subnet.filter(|rules| rules.len() > RULES_WITHOUT_INBOUND);
            let accepts = with_open_ports.filter_map(|rules| parse_comment(&rules[0].comment));
            let opened_subnets = accepts.map(|accept| accept.subnet).collect();
            let name = format!("chain {} of {}", chain.name, chain.table);
            chains.push(DefaultDropChain { name, family, has_ufw: false, opened_subnets, undecided, variant: None });
        }
    }
    Ok(chains)
}
