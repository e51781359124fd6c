//! Lists other programs' firewall chains that drop forwarded packets by default.
//!
//! Such a chain blocks published ports unless an earlier rule accepts their connections. `cnm status` and `cnm upgrade`
//! show the list, with the subnets for which cnm has added accept rules to each chain.

use ipnet::IpNet;
use model::{Family, KernelError};
use nf_tables::wire::Nft;

use crate::firewall::host::HostFirewall;
use crate::foreign::forward_accept::{FORWARD, UFW_CHAIN, UFW6_CHAIN};
use crate::foreign::iptables_inbound::{IptablesForward, is_ufw_active};
use crate::foreign::marker_chains::parse_comment;
use crate::foreign::other_tables::{ForwardChain, RULES_WITHOUT_INBOUND};
use crate::foreign::refusal::RefusalKind;
use crate::iptables::programs::{Program, Variant};
use crate::iptables::tables::{FILTER, Iptables, find_iptables_variants, has_chain};

/// Another program's forward chain whose policy or catch-all rule drops packets. cnm may add accept rules to it.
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
    /// The variant of iptables. `None` for a chain of nftables.
    variant: Option<Variant>,
}

impl HostFirewall {
    /// Lists the forward chains whose policy or catch-all rule drops packets.
    ///
    /// Omits firewalld's chains. Also omits the nftables tables that cnm never changes: VPN kill switches, and the
    /// tables in the setting `forbiddenTables`.
    pub fn default_drop_chains(&mut self) -> Result<Vec<DefaultDropChain>, KernelError> {
        let mut chains = self.nft()?.map_or(Ok(Vec::new()), list_in_nftables)?;
        for program @ Program { variant, family } in find_iptables_variants(self.nft()?, FILTER, Some(FORWARD))? {
            Iptables::new(program, self.nft()?).read(&[FILTER], |tables| {
                let forward = IptablesForward::read(tables, family)?;
                if forward.default.refuses {
                    let command = if family.is_v6() { "ip6tables" } else { "iptables" };
                    let suffix = if variant == Variant::Legacy { "-legacy" } else { "" };
                    let name = format!("chain {FORWARD} of {command}{suffix}");
                    let has_ufw = is_ufw_active(tables, family)?;
                    let opened_subnets = forward.opened_subnets(tables)?;
                    chains.push(DefaultDropChain { name, family, has_ufw, opened_subnets, variant: Some(variant) });
                }
                Ok(())
            })?;
        }
        Ok(chains)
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

    /// Whether ufw is active.
    pub fn has_ufw(&mut self) -> Result<bool, KernelError> {
        Ok(has_chain(self.nft()?, FILTER, UFW_CHAIN)? || self.has_ufw_for_ipv6()?)
    }

    /// Whether ufw has a chain for the forwarded packets of IPv6. It has none if ufw or the kernel lacks IPv6.
    pub fn has_ufw_for_ipv6(&mut self) -> Result<bool, KernelError> {
        has_chain(self.nft()?, FILTER, UFW6_CHAIN)
    }
}

fn list_in_nftables(nft: &mut Nft) -> Result<Vec<DefaultDropChain>, KernelError> {
    let mut chains = Vec::new();
    for chain in ForwardChain::list(nft)?.iter().filter(|chain| chain.can_hold_native_rules()) {
        for family in Family::BOTH.into_iter().filter(|family| chain.handles_family(*family)) {
            let (rules, default) = chain.read(nft, family)?;
            if default.refuses && !chain.is_table_excluded(nft, family)? {
                // Find the subnets with open published ports by counting cnm's accept rules. Every subnet has two
                // rules, for outgoing packets and their responses. A subnet with open ports has a third rule.
                //
                // A subnet's rules are adjacent and have the same comment, which names the subnet. cnm inserts them
                // before the chain's final rules, which begin at the index `default.start`.
                let by_subnet = rules[..default.start].chunk_by(|rule, next| rule.comment == next.comment);
                let with_open_ports = by_subnet.filter(|rules| rules.len() > RULES_WITHOUT_INBOUND);
                let accepts = with_open_ports.filter_map(|rules| parse_comment(&rules[0].comment));
                let opened_subnets = accepts.map(|accept| accept.subnet).collect();
                let name = format!("chain {} of {}", chain.name, chain.table);
                chains.push(DefaultDropChain { name, family, has_ufw: false, opened_subnets, variant: None });
            }
        }
    }
    Ok(chains)
}
