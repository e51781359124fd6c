//! The CNI plugin `firewall`: accepts the forwarded traffic of a container where firewall rules of other programs
//! (Docker, kube-proxy) would drop it. With `ingressPolicy` it also isolates networks from each other.
//!
//! This crate changes nothing on the host. It parses the configuration, and describes the rules, which the crate
//! `netfilter` then creates. The method `adjust` returns what ADD must set up for one container, and the method
//! `cleanups` returns what DEL and GC must remove.

#![forbid(unsafe_code)]

mod attachment;
mod conf;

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
firewall: lets a container's traffic, including connections to its published ports, pass the host's firewall.
It can also isolate networks from each other. List it after the plugin that attaches the container.
Keys:
  backend                 nftables, iptables or firewalld; default: nftables if the kernel has it, else iptables
  acceptPublishedPorts    true: opens published ports even if another firewall drops packets by default;
                          default: the value in /etc/cni/cnm-firewall.json; if that is not set, false while ufw is
                          active, and true otherwise
  ingressPolicy           open (default): does not isolate the network
                          same-bridge: drops traffic from other bridges whose policy is same-bridge or isolated
                          isolated: like same-bridge, and also drops traffic between containers on this bridge
  iptablesAdminChainName  iptables chain for your own rules, evaluated first; default: CNI-ADMIN. With nftables, the chain
                          admin of table inet cnm is evaluated first, too
  firewalldZone           the firewalld zone to which the network's subnets are added; default: trusted";
    const KEYS: &'static [&'static str] =
        &["backend", "acceptPublishedPorts", "ingressPolicy", "iptablesAdminChainName", "firewalldZone"];
    const UNCHAINED: &'static str = "missing prevResult from earlier plugin";

    fn parse(request: &Request, context: &Context<'_>) -> Result<Self, Error> {
        conf::parse(request, context)
    }

    fn adjust(&self, attachment: &AttachmentId, previous: AddResult, host: &dyn Host) -> Result<Adjustment, Error> {
        let container = AttachedContainer::parse(&previous, attachment, self.ingress, host)?;
        // `endpoint` collects the objects that ADD sets up for this container.
        let mut endpoint = Vec::new();
        // If `ingressPolicy` is `isolated`, set the flag `isolated` on the container's bridge port.
        //
        // `shares_rules` is true if one of cnm's own plugins has attached the container to a shared device, such as a
        // bridge. Only then is the port's name known to be `attachment.host_link()`.
        if container.shares_rules && self.ingress == Ingress::Isolated {
            // Firewall rules alone cannot isolate the containers on one bridge: the rules see packets between two ports
            // of a bridge only if `bridge-nf-call-iptables` is 1.
            endpoint.push(Resource::IsolatedPort { link: attachment.host_link() });
        } else if let Some(link) = foreign_port_to_isolate(self.foreign_port, &previous, host)? {
            endpoint.push(Resource::IsolatedPort { link });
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

    fn needs(&self) -> Vec<Need> {
        vec![Need::Forwarding(self.forwarding_backend)]
    }
}
