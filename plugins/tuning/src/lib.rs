//! The CNI plugin `tuning`: sets sysctls of a container and attributes of its interface, such as MAC and MTU.

#![forbid(unsafe_code)]

mod allowed_sysctls;
mod conf;
mod sysctl;

use cni_protocol::{AddResult, Error, Interface, Request};
pub use conf::Tuner;
use model::{Adjustment, AttachmentId, Chained, Cleanup, Context, Host, KernelNames, Resource, Route, Tuning};

impl Chained for Tuner {
    const TYPE: &'static str = "tuning";
    const HELP: &'static str = "\
tuning: sets sysctls of a container and attributes of its interface. DEL restores the attributes.
List it after the plugin that creates the interface.
Sysctls and attributes can also be set in args.cni, and mac also in CNI_ARGS and runtimeConfig. The
order of precedence for mac is: args.cni (highest), runtimeConfig, CNI_ARGS, the top-level key.
If /etc/cni/tuning/allowlist.conf exists, each sysctl must match one of its lines. Each line is a
regular expression that may match any part of the name. To allow exactly one sysctl, use ^ and $:
^net\\.core\\.somaxconn$";
    const UNCHAINED: &'static str = "Required prevResult missing";

    fn parse(request: &Request, _context: &Context<'_>) -> Result<Self, Error> {
        conf::parse(request)
    }

    fn adjust(&self, attachment: &AttachmentId, previous: AddResult, _host: &dyn Host) -> Result<Adjustment, Error> {
        let Self { sysctls, attributes, unreachable, directory } = self;
        let mut result = previous;
        let is_tuned_link = |link: &&mut Interface| link.name == attachment.ifname && !link.sandbox.is_empty();
        for link in result.interfaces.iter_mut().filter(is_tuned_link) {
            if let Some(mac) = attributes.mac {
                link.mac = mac.to_string();
            }
            link.mtu = attributes.mtu.unwrap_or(link.mtu);
        }
        let tuning = Tuning {
            attachment: attachment.clone(),
            variables: sysctls.clone(),
            attributes: *attributes,
            directory: directory.clone(),
        };
        // An `unreachable` route does not disappear with the interface, so DEL must delete it. DEL recognises the route
        // by its metric.
        let routes = unreachable
            .iter()
            .map(|subnet| Route { priority: attachment.route_metric(), ..Route::new(subnet.trunc(), None) });
        let endpoint = std::iter::once(Resource::Tuning(tuning)).chain(routes.map(Resource::Unreachable)).collect();
        Ok(Adjustment { network: Vec::new(), endpoint, result })
    }

    fn cleanups(&self, _attachment: &AttachmentId) -> Vec<Cleanup> {
        vec![Cleanup::Tuning(self.directory.clone())]
    }
}
