//! Adds cnm's bridges to the chains with which netavark isolates podman's own networks.
//!
//! netavark sends the packets from an isolated bridge to a chain that drops them for all other isolated bridges. cnm
//! sends the packets from its bridges to the same chain, so it need not know podman's networks. Connections in the
//! other direction are stopped by the gateway mode.

pub(crate) mod exemptions;
mod iptables;
mod nftables;

use model::{Family, KernelError, OwnerTag};

use crate::errors::Errors;
use crate::firewall::host::HostFirewall;
use crate::foreign::forward_accept::ISOLATION_CHAIN;
use crate::iptables::tables::{FILTER, has_chain};

/// The chain that drops the packets from `strict` networks to cnm's open bridges.
const OPEN_CHAIN: &str = "CNM-OPEN";

/// A value of podman's option `isolate`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Isolation {
    /// `false`: cut off only from `strict` networks.
    Open,
    /// `true`: cut off from all networks that are not open.
    Normal,
    /// `strict`: cut off from all networks.
    Strict,
}

/// A firewall driver of netavark that isolates networks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FirewallDriver {
    /// Uses `table inet netavark`.
    Nftables,
    /// Uses the table `filter`. netavark 2 lacks this driver.
    Iptables,
}

/// The bridge of one of cnm's networks.
#[derive(Debug, Clone)]
pub struct Bridge {
    /// The name of the network.
    pub network: String,
    /// The name of the link.
    pub name: String,
    /// The network's option `isolate`.
    pub isolation: Isolation,
    /// The address families of the network.
    pub families: Vec<Family>,
}

/// Returns the comment of a network's elements and rules.
fn comment_of(network: &str) -> String {
    format!("cnm {}", OwnerTag::shared(network))
}

/// Selects elements and rules by their comment.
type Selection<'a> = &'a dyn Fn(&str) -> bool;

impl HostFirewall {
    /// Returns the drivers whose isolation chains exist.
    pub fn find_netavark_drivers(&mut self) -> Result<Vec<FirewallDriver>, KernelError> {
        let mut drivers = Vec::new();
        if let Some(nft) = self.nft()?
            && nftables::has_isolation_chains(nft)?
        {
            drivers.push(FirewallDriver::Nftables);
        }
        if has_chain(self.nft()?, FILTER, iptables::TO_ISOLATED)? {
            drivers.push(FirewallDriver::Iptables);
        }
        Ok(drivers)
    }

    /// Whether [`Self::isolate`] would change nothing.
    pub fn is_isolated(&mut self, bridge: &Bridge, driver: FirewallDriver) -> Result<bool, KernelError> {
        match driver {
            FirewallDriver::Nftables => self.nft()?.map_or(Ok(true), |nft| nftables::is_intact(nft, bridge)),
            FirewallDriver::Iptables => iptables::is_intact(self.nft()?, bridge),
        }
    }

    /// Adds a bridge to a driver's isolation chains, and creates those that are missing. Does nothing if the host lacks
    /// the driver's firewall.
    pub fn isolate(&mut self, bridge: &Bridge, driver: FirewallDriver) -> Result<(), KernelError> {
        match driver {
            FirewallDriver::Nftables => self.nft()?.map_or(Ok(()), |nft| nftables::add(nft, bridge)),
            FirewallDriver::Iptables => iptables::add(self.nft()?, bridge),
        }
    }

    /// Removes a network's bridge from the isolation chains.
    pub(crate) fn remove_isolation(&mut self, network: &str) -> Result<(), KernelError> {
        let comment = comment_of(network);
        self.remove_isolation_if(&|other| other == comment)
    }

    /// Removes the selected bridges. With the last one, deletes cnm's chains, and netavark's if netavark has never used
    /// them.
    pub(crate) fn remove_isolation_if(&mut self, is_selected: Selection<'_>) -> Result<(), KernelError> {
        let mut errors = Errors::default();
        if let Some(nft) = self.nft()? {
            errors.add(nftables::remove(nft, is_selected));
        }
        errors.add(iptables::remove(self.nft()?, is_selected));
        if let Some(nft) = self.nft()? {
            errors.add(exemptions::remove(nft, is_selected));
        }
        errors.into_result()
    }
}
