//! Chains of other programs that drop the packets of a network without accept rules.

use ipnet::IpNet;
use model::{Family, KernelError};

use crate::firewall::host::HostFirewall;
use crate::forward_accept::FORWARD;
use crate::iptables::programs::{Program, Variant, has_legacy_table};
use crate::iptables::tables::Iptables;
use crate::nftables::other_tables::ForwardChain;
use crate::wire::{Nft, octets};

/// The table of iptables.
const FILTER: &str = "filter";

impl HostFirewall {
    /// Finds a chain of another program that drops forwarded packets, in a table that never names the interface or the
    /// subnet. If it does, the administrator has written rules for the network.
    ///
    /// # Errors
    /// When the rules cannot be read.
    pub fn find_refusing_chain(&mut self, device: &str, subnet: IpNet) -> Result<Option<String>, KernelError> {
        let in_nftables = self.nft()?.map_or(Ok(None), |nft| find_in_nftables(nft, device, subnet))?;
        if in_nftables.is_some() { Ok(in_nftables) } else { find_in_legacy(device, subnet) }
    }
}

fn find_in_nftables(nft: &mut Nft, device: &str, subnet: IpNet) -> Result<Option<String>, KernelError> {
    let names = names_in_rules(device, subnet);
    let chains = ForwardChain::list(nft)?.into_iter().filter(|chain| chain.sees(Family::of(subnet.addr())));
    for ForwardChain { table, name, drops } in chains {
        let drops = drops || nft.rules(table, &name)?.last().is_some_and(|rule| rule.refuses_all);
        if drops && !nft.contains(table, &names)? {
            return Ok(Some(format!("chain {name} of {table}")));
        }
    }
    Ok(None)
}

/// An interface and a subnet as the kernel lists them in rules and sets.
fn names_in_rules(device: &str, subnet: IpNet) -> Vec<Vec<u8>> {
    let network = octets(subnet.network());
    // Rules compare only the bytes of the prefix, if it ends with a byte.
    let prefix = &network[..usize::from(subnet.prefix_len()).div_ceil(8)];
    let value = |bytes: &[u8]| {
        let length = u16::try_from(bytes.len() + 4).unwrap_or_default();
        [&length.to_ne_bytes()[..], &1u16.to_ne_bytes(), bytes].concat()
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
        let refuses = !is_known && tables.refuses_all(FILTER, FORWARD)?;
        Ok(refuses.then(|| format!("chain {FORWARD} of the legacy iptables")))
    })
}
