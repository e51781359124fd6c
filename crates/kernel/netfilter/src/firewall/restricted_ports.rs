//! Installs and compares the rules by which `allowFrom` holds for a container's host ports in all its networks.
//!
//! They need the ports and the list, so whichever of `portmap` and `firewall` comes later installs them.

use model::{AttachmentId, Intent, KernelError, KernelNames};

use crate::conntrack::Conntrack;
use crate::firewall::host::HostFirewall;
use crate::nftables::features::allow_lists::ALLOWED_LABEL;
use crate::nftables::features::allow_lists::host_ports::{PORTS_BASE, PortRules};
use crate::nftables::{RequiredObjects, ports, ruleset};
use crate::redirection::Redirection;

impl HostFirewall {
    pub(super) fn restrict_ports(&mut self, attachment: &AttachmentId, intents: &[Intent]) -> Result<(), KernelError> {
        let Some(rules) = self.describe_port_rules(attachment, intents)? else { return Ok(()) };
        let is_repair = self.has_differences;
        let nft = self.required_nft()?;
        let mut required = RequiredObjects::of_bases(&[&PORTS_BASE]);
        required.lists_rules = is_repair;
        ruleset::install(nft, &required)?;

        // `portmap` may have other ports than in an earlier ADD, whereas `firewall` has read them from the kernel.
        let may_differ = intents.iter().any(|intent| matches!(intent, Intent::Publish(_)));
        let is_missing = !rules.exist(nft)?;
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
        if !rules.has_chain(nft)? {
            self.has_outdated_lists = true;
            return Ok(Vec::new());
        }
        if !rules.exist(nft)? {
            return Ok(vec!["the rules that apply allowFrom to the published ports are missing".into()]);
        }
        ruleset::compare(nft, &RequiredObjects::of_bases(&[&PORTS_BASE]))
    }

    fn describe_port_rules(
        &mut self,
        attachment: &AttachmentId,
        intents: &[Intent],
    ) -> Result<Option<PortRules>, KernelError> {
        let mut device = None;
        let mut redirections = Vec::new();
        for intent in intents {
            match intent {
                // A port with conditions may be another container's, too.
                Intent::Publish(publication) if publication.conditions.is_empty() => {
                    device = publication.device.as_ref();
                    redirections.extend(Redirection::of(publication));
                }
                Intent::Restrict(restriction) if restriction.lists.from.is_some() => {
                    device = Some(&restriction.device);
                    redirections = ports::unconditional_redirections(self.required_nft()?, &attachment.tag())?;
                }
                _ => {}
            }
        }
        if !redirections.is_empty()
            && let Some(device) = device
            && let Some(nft) = self.nft()?
        {
            return PortRules::describe(nft, attachment, device, &redirections);
        }
        Ok(None)
    }
}
