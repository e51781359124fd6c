//! The CNI plugin `bandwidth`: limits the traffic between a container and the host, in both directions.
//!
//! This crate parses the configuration. `model::Shaping` computes the parameters of the kernel's queueing disciplines.

#![forbid(unsafe_code)]

mod conf;

use cni_protocol::{AddResult, Error, Interface, Request};
pub use conf::Limiter;
use model::{
    Adjustment, AttachmentId, Chained, Cleanup, Context, Host, KernelFeature, KernelNames, LimitedTraffic, Need,
    Resource, Shaping,
};

impl Chained for Limiter {
    const TYPE: &'static str = "bandwidth";
    const HELP: &'static str = "\
bandwidth: limits the traffic of a container. List it after a plugin that creates a veth pair
(bridge, ptp). The container runtime can pass the same keys in runtimeConfig.bandwidth, but limits
and subnets in the configuration take precedence.";
    const UNCHAINED: &'static str = "must be called as chained plugin";

    fn parse(request: &Request, _context: &Context<'_>) -> Result<Self, Error> {
        conf::parse(request)
    }

    fn adjust(&self, attachment: &AttachmentId, previous: AddResult, _host: &dyn Host) -> Result<Adjustment, Error> {
        let Self { ingress, egress, limited, .. } = self;
        let mut result = previous;
        // The limits are set on the host's end of the container's veth pair. `prevResult` may list several host
        // interfaces without saying which one is the veth. So put all their names into `ports`; the crate `lifecycle`
        // finds the veth among them.
        let ports = result.host_interfaces().map(|link| link.name.clone()).collect();
        // Describe even a container without limits, because an earlier ADD may have set some.
        let shaping = Shaping {
            attachment: attachment.clone(),
            ports,
            ingress: *ingress,
            lifts_ingress: self.lifts_ingress,
            egress: *egress,
            limited: limited.clone(),
        };
        let endpoint = vec![Resource::Shaping(shaping)];

        // The result lists the ifb device through which the container's outgoing packets are redirected.
        if egress.is_some() {
            let name = attachment.ifb_name();
            let mac = attachment.ifb_mac().to_string();
            result.interfaces.push(Interface { name, mac, ..Interface::default() });
        }
        Ok(Adjustment { network: Vec::new(), endpoint, result })
    }

    fn needs(&self) -> Vec<Need> {
        let Self { ingress, egress, limited, .. } = self;
        // If the configuration has no limits, the runtime passes them with each ADD. STATUS cannot know these limits,
        // so require the kernel features for both directions.
        let runtime_passes_limits = ingress.is_none() && egress.is_none();
        let filters_by_subnet = *limited != LimitedTraffic::All;
        let mut features = vec![if filters_by_subnet { KernelFeature::Htb } else { KernelFeature::Tbf }];
        if runtime_passes_limits || egress.is_some() {
            features.extend([KernelFeature::Ifb, KernelFeature::Ingress, KernelFeature::U32, KernelFeature::Mirred]);
        } else if filters_by_subnet {
            features.push(KernelFeature::U32);
        }
        let need = Need::KernelFeatures(features);
        // If the runtime passes the limits, a missing kernel feature affects only the containers that have limits.
        vec![if runtime_passes_limits { Need::ForSome(Box::new(need)) } else { need }]
    }

    fn cleanups(&self, _attachment: &AttachmentId) -> Vec<Cleanup> {
        // Always remove the rate limits, even if this request names none: the runtime may omit them from DEL.
        vec![Cleanup::Shaping]
    }
}
