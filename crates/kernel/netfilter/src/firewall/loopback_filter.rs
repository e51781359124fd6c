//! Checks and restores the rules that keep containers from the host's loopback addresses.
//!
//! `portmap` installs them with a port, and sets the bridge's `route_localnet`. That sysctl outlives the port, so the
//! host needs the rules even if no container's repair would restore them.

use model::KernelError;
use nf_tables::definition::INET;
use nf_tables::modules;

use crate::firewall::host::HostFirewall;
use crate::iptables::host_ports::chains::HOSTPORT_DNAT;
use crate::iptables::tables::{NAT, has_chain};
use crate::nftables::port_maps::{BASE, LOOPBACK_INPUT_CHAIN};
use crate::nftables::{RequiredObjects, layout, ruleset};

impl HostFirewall {
    /// Whether neither backend has the rules, and [`Self::restore_loopback_filter`] can install them.
    pub fn lacks_loopback_filter(&mut self) -> Result<bool, KernelError> {
        let Some(nft) = self.nft()? else { return Ok(false) };
        Ok(!modules::is_old_kernel()
            && nft.rules(INET, LOOPBACK_INPUT_CHAIN)?.is_empty()
            && !has_chain(Some(nft), NAT, HOSTPORT_DNAT)?)
    }

    /// Installs the rules with nftables.
    pub fn restore_loopback_filter(&mut self) -> Result<(), KernelError> {
        layout::require_known(self.required_nft()?)?;
        let required = RequiredObjects { lists_rules: true, ..RequiredObjects::of_bases(&[&BASE]) };
        ruleset::install(self.required_nft()?, &required).map(drop)
    }
}
