//! Reports on the chains of other programs that drop forwarded packets by default.

use ipnet::IpNet;
use model::{Family, KernelError};

use crate::firewall::host::HostFirewall;
use crate::foreign::chain_default::ChainDefault;
use crate::foreign::forward_accept::FORWARD;
use crate::foreign::iptables_inbound::{Forward, is_ufw_active};
use crate::foreign::other_tables::{ForwardChain, RULES_WITHOUT_INBOUND};
use crate::foreign::records::parse_comment;
use crate::iptables::programs::{Program, Variant, has_legacy_table};
use crate::iptables::tables::{FILTER, Iptables, find_programs};
use crate::wire::attributes::NFTA_DATA_VALUE;
use crate::wire::{Nft, may_accept_new, octets};

/// A chain that drops the packets of one family by default, and may get accept rules from cnm.
#[derive(Debug)]
pub struct DefaultDropChain {
    /// The chain and its table, e.g. `chain FORWARD of iptables`.
    pub name: String,
    /// The family of the packets.
    pub family: Family,
    /// Whether the chain is `FORWARD` of iptables, and ufw is active.
    pub has_ufw: bool,
    /// The subnets whose published ports cnm opens in this chain. Explicit rules can still block a packet.
    pub opened_subnets: Vec<IpNet>,
}

/// A chain that gets no accept rules from cnm, because its table is forbidden or looks like a kill switch.
#[derive(Debug)]
pub struct UntouchedChain {
    /// The family and name of the chain's table, e.g. `inet filter`.
    pub table: String,
    /// The name of the chain.
    pub chain: String,
    /// Whether the chain has no rule that could accept a new connection.
    pub refuses_all: bool,
}

impl HostFirewall {
    /// Lists the forward chains that drop by default, except firewalld's chains and each [`UntouchedChain`].
    pub fn default_drop_chains(&mut self) -> Result<Vec<DefaultDropChain>, KernelError> {
        let mut chains = self.nft()?.map_or(Ok(Vec::new()), list_in_nftables)?;
        for program @ Program { variant, family } in find_programs(self.nft()?, FILTER, Some(FORWARD))? {
            Iptables::new(program, self.nft()?).read(&[FILTER], |tables| {
                let forward = Forward::read(tables, family)?;
                if forward.default.refuses {
                    let command = if family.is_v6() { "ip6tables" } else { "iptables" };
                    let suffix = if variant == Variant::Legacy { "-legacy" } else { "" };
                    let name = format!("chain {FORWARD} of {command}{suffix}");
                    let has_ufw = is_ufw_active(tables, family)?;
                    let opened_subnets = forward.opened_subnets(tables)?;
                    chains.push(DefaultDropChain { name, family, has_ufw, opened_subnets });
                }
                Ok(())
            })?;
        }
        Ok(chains)
    }

    /// Finds another program's chain that drops a network's forwarded packets by default. Skips each
    /// [`UntouchedChain`], and tables that mention the interface or the subnet, since these have rules for the network.
    pub fn find_default_drop_chain(&mut self, device: &str, subnet: IpNet) -> Result<Option<String>, KernelError> {
        let in_nftables = self.nft()?.map_or(Ok(None), |nft| find_in_nftables(nft, device, subnet))?;
        if in_nftables.is_some() { Ok(in_nftables) } else { find_in_legacy(device, subnet) }
    }

    /// Returns the untouched chains that drop forwarded packets, and whose own rules name neither the interface nor the
    /// subnet.
    pub fn untouched_chains(&mut self, device: &str, subnet: IpNet) -> Result<Vec<UntouchedChain>, KernelError> {
        let Some(nft) = self.nft()? else { return Ok(Vec::new()) };
        let names = names_in_rules(device, subnet);
        let mut chains = Vec::new();
        for (chain, default) in default_drop_chains_for(nft, subnet)? {
            if chain.is_untouched(nft, Family::of(subnet.addr()))?
                && !nft.rules_contain(chain.table, Some(&chain.name), &names)?
            {
                let table = format!("{} {}", chain.table.family, chain.table.name);
                let may_accept = nft.list_rules(chain.table, Some(&chain.name), |rule| Some(may_accept_new(rule)))?;
                let refuses_all = may_accept.iter().take(default.start).all(|may_accept| !may_accept);
                chains.push(UntouchedChain { table, chain: chain.name, refuses_all });
            }
        }
        Ok(chains)
    }
}

fn list_in_nftables(nft: &mut Nft) -> Result<Vec<DefaultDropChain>, KernelError> {
    let mut chains = Vec::new();
    for chain in ForwardChain::list(nft)?.iter().filter(|chain| chain.takes_rules()) {
        for family in Family::BOTH.into_iter().filter(|family| chain.sees(*family)) {
            let (rules, default) = chain.read(nft, family)?;
            if default.refuses && !chain.is_untouched(nft, family)? {
                let by_subnet = rules[..default.start].chunk_by(|rule, next| rule.comment == next.comment);
                let opening = by_subnet.filter(|rules| rules.len() > RULES_WITHOUT_INBOUND);
                let accepts = opening.filter_map(|rules| parse_comment(&rules[0].comment));
                let opened_subnets = accepts.map(|accept| accept.subnet).collect();
                let name = format!("chain {} of {}", chain.name, chain.table);
                chains.push(DefaultDropChain { name, family, has_ufw: false, opened_subnets });
            }
        }
    }
    Ok(chains)
}

fn find_in_nftables(nft: &mut Nft, device: &str, subnet: IpNet) -> Result<Option<String>, KernelError> {
    let names = names_in_rules(device, subnet);
    for (chain, _) in default_drop_chains_for(nft, subnet)? {
        if !chain.is_untouched(nft, Family::of(subnet.addr()))? && !nft.contains(chain.table, &names)? {
            return Ok(Some(format!("chain {} of {}", chain.name, chain.table)));
        }
    }
    Ok(None)
}

/// Returns the chains that refuse the packets of a subnet unless a rule accepts them, each with its default.
fn default_drop_chains_for(nft: &mut Nft, subnet: IpNet) -> Result<Vec<(ForwardChain, ChainDefault)>, KernelError> {
    let mut chains = Vec::new();
    for chain in ForwardChain::list(nft)?.into_iter().filter(|chain| chain.sees(Family::of(subnet.addr()))) {
        let (_, default) = chain.read(nft, Family::of(subnet.addr()))?;
        if default.refuses {
            chains.push((chain, default));
        }
    }
    Ok(chains)
}

/// Returns the byte sequences that stand for an interface and a subnet in a netlink dump of rules and sets.
fn names_in_rules(device: &str, subnet: IpNet) -> Vec<Vec<u8>> {
    let network = octets(subnet.network());
    // If the prefix length is a multiple of 8, a rule contains only the bytes of the prefix.
    let prefix = &network[..usize::from(subnet.prefix_len()).div_ceil(8)];
    let value = |bytes: &[u8]| {
        let length = u16::try_from(bytes.len() + 4).unwrap_or_default();
        [&length.to_ne_bytes()[..], &NFTA_DATA_VALUE.to_ne_bytes(), bytes].concat()
    };
    vec![[device.as_bytes(), &[0]].concat(), value(prefix), value(&network)]
}

fn find_in_legacy(device: &str, subnet: IpNet) -> Result<Option<String>, KernelError> {
    let family = Family::of(subnet.addr());
    if !has_legacy_table(family, FILTER) {
        return Ok(None);
    }
    Iptables::new(Program { variant: Variant::Legacy, family }, None).read(&[FILTER], |tables| {
        let words = [format!(" {device} "), format!(" {} ", subnet.trunc())];
        let names = |text: String| words.iter().any(|word| text.contains(word));
        let is_known = !tables.all_rules(FILTER, &|rule| names(format!("{rule} ")))?.is_empty();
        let refuses = !is_known && Forward::read(tables, family)?.default.refuses;
        Ok(refuses.then(|| format!("chain {FORWARD} of the legacy iptables")))
    })
}
