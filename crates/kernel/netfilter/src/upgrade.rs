//! Stops an upgrade that would cut running containers off.
//!
//! 0.9.0 adds accept rules to every chain that drops by default. The first repair after the upgrade deletes the rules
//! for which the host's settings give no [`Permission`].
//!
//! The packages cannot run the new binaries before they unpack them, so `packaging/check-upgrade` repeats this check.

use cni_protocol::Error;
use ipnet::IpNet;
use model::{KernelError, ingress_addresses};

use crate::firewall::host::HostFirewall;
use crate::foreign::default_drop::DefaultDropChain;
use crate::foreign::forward_accept::{ForwardAccept, InboundConnections};
use crate::foreign::marker_chains::parse_comment;
use crate::foreign::other_tables::ForwardChain;
use crate::foreign::settings::permission::{Decision, Permission, command_to_decide};
use crate::foreign::settings::{FirewallSettings, table_name};

impl HostFirewall {
    /// Fails if containers depend on accept rules that the `settings` neither allow nor forbid. The error has a command
    /// for either decision.
    pub fn check_accept_rules_are_decided(&mut self, settings: &FirewallSettings) -> Result<(), Error> {
        let mut names = Vec::new();
        let mut permissions = Vec::new();
        for chain in self.list_default_drop_chains(&|| Ok(settings.clone()))? {
            let is_needed = match &chain.undecided {
                None => continue,
                Some(Permission::Table(table)) => self.has_accept_rules_in(table)?,
                Some(Permission::PublishedPorts) => self.has_undecided_ports(&chain)?,
            };
            if is_needed && !names.contains(&chain.name) {
                names.push(chain.name);
                permissions.extend(chain.undecided);
            }
        }
        if names.is_empty() {
            return Ok(());
        }

        let msg = format!(
            "running containers depend on cnm's accept rules in {}, but this version adds such rules only if the \
             host's settings allow them; nothing was changed",
            names.join(" and ")
        );
        Err(Error::config(msg).with_details(format!(
            "run one of these commands, and repeat the upgrade\n  \
             to keep the rules: {}\n  \
             to delete them, so that only your own rules admit containers and their clients: {}",
            command_to_decide(&permissions, Decision::Grant)?,
            command_to_decide(&permissions, Decision::Deny)?
        )))
    }

    /// Whether a forward chain of an nftables table like `inet filter` has accept rules of cnm.
    fn has_accept_rules_in(&mut self, table: &str) -> Result<bool, KernelError> {
        let nft = self.required_nft()?;
        for chain in ForwardChain::list(nft)?.iter().filter(|chain| table_name(chain.table) == table) {
            if nft.rules(chain.table, &chain.name)?.iter().any(|rule| parse_comment(&rule.comment).is_some()) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether a chain of iptables is open for a subnet that gets new connections, and whose network does not ask for
    /// that with `acceptPublishedPorts`.
    fn has_undecided_ports(&mut self, chain: &DefaultDropChain) -> Result<bool, KernelError> {
        let accepts = self.accepts_with_settings()?;
        let mut ports = self.redirections()?;
        ports.retain(|port| !port.host.is_some_and(|host| host.is_loopback()));
        let has_ingress_ports = !self.ingress_ports()?.is_empty();

        let is_undecided = |subnet: &IpNet| {
            let accepts = Vec::from_iter(accepts.iter().filter(|accept| accept.subnet.contains(subnet)));
            let gets_connections = ports.iter().any(|port| subnet.contains(&port.target.ip()))
                || (has_ingress_ports && *subnet == ingress_addresses(chain.family))
                || accepts.iter().copied().any(is_reached_without_published_ports);
            gets_connections && accepts.iter().all(|accept| accept.accepts_published.is_none())
        };
        Ok(chain.opened_subnets.iter().any(is_undecided))
    }
}

/// Whether clients connect to the subnet directly, or through the Services of Kubernetes.
fn is_reached_without_published_ports(accept: &ForwardAccept) -> bool {
    accept.inbound == InboundConnections::All || accept.is_for_routed_pods()
}
