//! The routing mesh of a simulated host. It has published ports, but no firewall rules.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::rc::Rc;

use async_trait::async_trait;
use model::{KernelError, ReadinessCauses};

use crate::ingress::{MeshContext, RoutingMesh};
use crate::kernel::OverlayTables;
use crate::networks::{IngressNetworks, IngressPort, LocalNetworks, RemoteNetwork, RemoteNetworks, Vni};
use crate::problem::Problem;

/// The routing mesh of one host. Clones share its state.
#[derive(Clone, Default)]
pub(in crate::agent) struct Mesh {
    /// What `portmap` would publish for the local containers, by container address.
    pub(in crate::agent) ports: Rc<RefCell<BTreeMap<IpAddr, BTreeSet<IngressPort>>>>,
    /// The ingress ranges and the remote networks from which the agent would have written the rules.
    pub(in crate::agent) written: Rc<RefCell<(IngressNetworks, RemoteNetworks)>>,
}

#[async_trait(?Send)]
impl RoutingMesh for Mesh {
    fn watch(&mut self) -> Result<(), KernelError> {
        Ok(())
    }

    async fn changed(&mut self) -> io::Result<()> {
        std::future::pending().await
    }

    fn problems(&self) -> Vec<Problem> {
        Vec::new()
    }

    fn probe(&mut self) -> bool {
        false
    }

    fn change_readiness(
        &mut self,
        _: &[String],
        _: &dyn Fn(&mut ReadinessCauses),
        _: &LocalNetworks,
        _: &OverlayTables,
    ) -> Result<BTreeSet<String>, KernelError> {
        Ok(BTreeSet::new())
    }

    fn add_local(&mut self, local: &mut LocalNetworks, _: &MeshContext<'_>) -> Result<(), KernelError> {
        for (address, ports) in self.ports.borrow().iter() {
            let endpoints = local.values_mut().flat_map(|network| network.endpoints.values_mut());
            for endpoint in endpoints.filter(|endpoint| endpoint.addresses.contains(address)) {
                endpoint.ports.clone_from(ports);
            }
        }
        Ok(())
    }

    fn write(&mut self, _: &LocalNetworks, context: &MeshContext<'_>) -> Result<(), KernelError> {
        if !context.ingress.is_empty() {
            self.written.replace((context.ingress.clone(), context.remote.clone()));
        }
        Ok(())
    }

    fn begin_outage(&mut self, _: Vni, _: IpAddr, _: &RemoteNetwork) {}
}
