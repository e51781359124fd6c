//! The CNI plugin `firewall`: accepts the forwarded traffic of a container where firewall rules of other programs
//! (Docker, kube-proxy) would drop it. With `ingressPolicy` it also isolates networks from each other, and with
//! `allowTo` and `allowFrom` it limits their connections.

#![forbid(unsafe_code)]

mod attachment;
mod conf;
mod restriction;

use cni_protocol::{AddResult, Error, Request};
use model::{
    Adjustment, AttachmentId, Chained, Cleanup, Context, Forwarding, Host, Ingress, Intent, KernelNames, Need,
    PluginRules, Resource,
};

use attachment::{AttachedContainer, foreign_port_to_isolate};
pub use conf::Firewall;

impl Chained for Firewall {
    const TYPE: &'static str = "firewall";
    const HELP: &'static str = "\
firewall: lets a container's traffic, including connections to its published ports, pass the host's
firewall. It can also isolate networks from each other. List it after the plugin that attaches the
container. The host's settings are in /etc/cni/cnm-firewall.json.";
    const UNCHAINED: &'static str = "missing prevResult from earlier plugin";

    fn parse(request: &Request, context: &Context<'_>) -> Result<Self, Error> {
        conf::parse(request, context)
    }

    fn adjust(&self, attachment: &AttachmentId, previous: AddResult, host: &dyn Host) -> Result<Adjustment, Error> {
        let container = AttachedContainer::parse(&previous, attachment, self.ingress, host)?;
        let mut endpoint = Vec::new();
        // Only with `shares_rules` is the port's name known to be `attachment.host_link()`.
        if container.shares_rules && self.ingress == Ingress::Isolated {
            // Firewall rules alone cannot isolate the containers on one bridge: the rules see packets between two ports
            // of a bridge only if `bridge-nf-call-iptables` is 1.
            endpoint.push(Resource::IsolatedPort { link: attachment.host_link() });
        } else if let Some(link) = foreign_port_to_isolate(self.foreign_port, &previous, host)? {
            endpoint.push(Resource::IsolatedPort { link });
        }
        if self.allow_lists.restricts() {
            let restriction = restriction::describe(self, &container, &previous, host)?;
            endpoint.push(Resource::Firewall(Intent::Restrict(restriction)));
        }
        if !container.addresses.is_empty() {
            endpoint.push(Resource::Firewall(Intent::Forward(Forwarding {
                addresses: container.addresses,
                device: container.device,
                shared: container.shares_rules,
                ingress: self.ingress,
                accepts_published: self.accepts_published,
                forwarding_backend: self.forwarding_backend,
                admin_chain: self.admin_chain.clone(),
                zone: self.zone.clone(),
            })));
        }
        Ok(Adjustment { network: Vec::new(), endpoint, result: previous })
    }

    fn cleanups(&self, _attachment: &AttachmentId) -> Vec<Cleanup> {
        vec![Cleanup::Firewall(PluginRules::Firewall)]
    }

    fn name_for_refusals(&self, attachment: &AttachmentId) -> Option<String> {
        Some(self.container_name.clone().unwrap_or_else(|| format!("{:.12}", attachment.container)))
    }

    fn needs(&self) -> Vec<Need> {
        let mut needs = vec![Need::Forwarding(self.forwarding_backend)];
        if self.allow_lists.restricts() {
            needs.push(Need::AllowLists);
        }
        needs
    }
}
