//! The CNI plugin `vrf`: puts a container's interface into a VRF. Each VRF has its own routing table, so a container
//! can be in several networks whose subnets overlap.

#![forbid(unsafe_code)]

use cni_protocol::{AddResult, Error, Request};
use model::configuration::{any_link_name, ignore_error_on_delete, is_deleting};
use model::interface::{Dad, addresses_of, link_resources};
use model::keys::vrf as keys;
use model::{Adjustment, AttachmentId, Chained, Cleanup, Context, Host, KernelFeature, Need, Resource, VrfPort};

/// The plugin `vrf`, with its parsed and validated configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Vrf {
    /// The VRF's name, from the key `vrfname`. If that key is missing or invalid, ADD fails, but DEL and GC continue
    /// with `None`.
    name: Option<String>,
    /// The number of the VRF's routing table. With `None`, ADD chooses an unused number.
    table: Option<u32>,
}

impl Chained for Vrf {
    const TYPE: &'static str = "vrf";
    const HELP: &'static str = "\
vrf: puts a container's interface into a VRF. List it after the plugin that creates the interface.";
    const UNCHAINED: &'static str = "missing prevResult from earlier plugin";

    fn parse(request: &Request, _context: &Context<'_>) -> Result<Self, Error> {
        let conf = request.conf();
        let command = request.command;
        let name = ignore_error_on_delete(command, any_link_name(&conf, &keys::VRF_NAME))?.map(str::to_owned);
        if name.is_none() && !is_deleting(command) {
            return Err(Error::config("configuration is expected to have a valid vrf name")
                .with_details("set vrfname, for example to \"blue\""));
        }
        let table = ignore_error_on_delete(command, keys::TABLE.get_in(&conf, 0..=u32::MAX))?;
        Ok(Self { name, table: table.filter(|&table| table != 0) })
    }

    fn adjust(&self, attachment: &AttachmentId, previous: AddResult, _host: &dyn Host) -> Result<Adjustment, Error> {
        let ipam_result = AddResult { ips: addresses_of(&previous, &attachment.ifname), ..previous.clone() };
        let mut addresses = Vec::new();
        let mut routes = Vec::new();
        for resource in link_resources(&attachment.ifname, &ipam_result, Dad::Disabled) {
            match resource {
                Resource::Address { address, .. } => addresses.push(address),
                Resource::Route { route, .. } => routes.push(route),
                _ => {}
            }
        }
        let port = VrfPort {
            vrf: self.name.clone().unwrap_or_default(),
            table: self.table,
            link: attachment.ifname.clone(),
            addresses,
            routes,
        };
        Ok(Adjustment { network: Vec::new(), endpoint: vec![Resource::VrfPort(port)], result: previous })
    }

    fn cleanups(&self, _attachment: &AttachmentId) -> Vec<Cleanup> {
        self.name.iter().cloned().map(Cleanup::VrfPort).collect()
    }

    fn needs(&self) -> Vec<Need> {
        vec![Need::KernelFeatures(vec![KernelFeature::Vrf])]
    }
}
