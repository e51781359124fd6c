//! The CNI commands (*verbs*) of a network driver: [`Verbs::add`], `del`, `check`, `repair`, `gc` and `status`, each in
//! a module of its own. The module `chained` has the verbs of chained plugins.

mod add;
pub(crate) mod chained;
mod check;
mod del;
mod gc;
mod repair;
mod report;
pub(crate) mod status;

use cni::Request;

use crate::{Ipam, Scope};

/// A driver and its IPAM plugin, for one call.
pub struct Verbs<'a, D> {
    pub(crate) driver: &'a D,
    pub(crate) ipam: Option<&'a dyn Ipam>,
    pub(crate) request: Option<&'a Request>,
    pub(crate) scope: Scope,
}

impl<'a, D> Verbs<'a, D> {
    /// Prepares to run CNI commands with `driver`. `ipam` is `None` if the network assigns no addresses.
    #[must_use]
    pub const fn new(driver: &'a D, ipam: Option<&'a dyn Ipam>) -> Self {
        Self { driver, ipam, request: None, scope: Scope::All }
    }

    /// Lets the request decide whether a default route may replace the container's gateway
    /// ([`model::configuration::may_replace_gateway`]). Without a request, the first network stays the gateway.
    #[must_use]
    pub const fn with_request(self, request: &'a Request) -> Self {
        Self { request: Some(request), ..self }
    }

    /// Limits what CHECK compares and REPAIR restores.
    #[must_use]
    pub const fn with_scope(self, scope: Scope) -> Self {
        Self { scope, ..self }
    }
}
