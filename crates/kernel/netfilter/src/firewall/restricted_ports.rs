//! Installs and compares the rules by which `allowFrom` holds for a container's host ports in all its networks.
//!
//! They need the ports and the list, so whichever of `portmap` and `firewall` comes later installs them. No port
//! leads to an internal network while the container has another one, so an internal network's list gets no such rules.

use model::{AttachmentId, Intent, KernelError, KernelNames, RuleAction};

use crate::conntrack::Conntrack;
use crate::firewall::host::HostFirewall;
use crate::iptables;
use crate::nftables::features::allow_lists::ALLOWED_LABEL;
use crate::nftables::features::allow_lists::host_ports::{HostPortRules, PORTS_BASE};
use crate::nftables::{RequiredObjects, ports, ruleset};
use crate::redirection::Redirection;

impl HostFirewall {
    pub(super) fn restrict_ports(&mut self, attachment: &AttachmentId, intents: &[Intent]) -> Result<(), KernelError> {
        let Some(rules) = self.describe_port_rules(attachment, intents)? else { return Ok(()) };
        let is_repair = self.has_differences;
        let nft = self.required_nft()?;
        let required = RequiredObjects { lists_rules: is_repair, ..RequiredObjects::of_bases(&[&PORTS_BASE]) };
        ruleset::install(nft, &required)?;

        // `portmap` may have other ports than in an earlier ADD, whereas `firewall` has read them from the kernel.
        let may_differ = intents.iter().any(|intent| matches!(intent, Intent::Publish(_)));
        let is_missing = !rules.is_installed(nft)?;
        if is_missing || may_differ {
            rules.install(nft)?;
        }
        if is_missing && is_repair {
            Conntrack::open()?.clear_label(ALLOWED_LABEL)?;
        }
        Ok(())
    }

    pub(super) fn compare_port_restrictions(
        &mut self,
        attachment: &AttachmentId,
        intents: &[Intent],
    ) -> Result<Vec<String>, KernelError> {
        let Some(rules) = self.describe_port_rules(attachment, intents)? else { return Ok(Vec::new()) };
        let nft = self.required_nft()?;
        if !rules.is_installed(nft)? {
            return Ok(vec!["the rules that apply allowFrom to the published ports are missing".into()]);
        }
        ruleset::compare(nft, &RequiredObjects::of_bases(&[&PORTS_BASE]))
    }

    /// Whether the network of `device` is internal. Its routing rules show that even after a flush of the firewall.
    fn is_internal(&self, device: &str) -> Result<bool, KernelError> {
        let rules = (self.list_rules)()?;
        Ok(rules.iter().any(|rule| rule.iif == device && rule.action == RuleAction::Prohibit && rule.network != 0))
    }

    fn describe_port_rules(
        &mut self,
        attachment: &AttachmentId,
        intents: &[Intent],
    ) -> Result<Option<HostPortRules>, KernelError> {
        let mut device = None;
        let mut redirections = Vec::new();
        for intent in intents {
            match intent {
                // Skip a port with conditions: another container may publish the same port.
                Intent::Publish(publication) if publication.conditions.is_empty() => {
                    device = publication.device.as_ref();
                    redirections.extend(Redirection::of(publication));
                }
                Intent::Restrict(restriction) if restriction.lists.from.is_some() => {
                    device = Some(&restriction.device);
                    redirections = ports::unconditional_redirections(self.required_nft()?, &attachment.tag())?;
                    if redirections.is_empty() {
                        redirections = iptables::host_ports::list_of_attachment(self.nft()?, attachment)?;
                    }
                }
                _ => {}
            }
        }
        if !redirections.is_empty()
            && let Some(device) = device
            && let Some(nft) = self.nft()?
            && let Some(rules) = HostPortRules::describe(nft, attachment, device, &redirections)?
            && !self.is_internal(device)?
        {
            return Ok(Some(rules));
        }
        Ok(None)
    }
}
