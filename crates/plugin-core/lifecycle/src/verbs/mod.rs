//! The CNI commands of a network driver: [`Verbs::add`], `del`, `check`, `repair`, `gc` and `status`, each in a module
//! of its own. The module `chained` has the verbs of chained plugins.

mod add;
pub(crate) mod chained;
mod check;
mod del;
mod gc;
mod repair;
mod report;
mod returning;
pub(crate) mod status;

use cni_protocol::Request;

use crate::{Ipam, Scope};

/// Runs the CNI commands (ADD, DEL and the others) for a network driver, such as `bridge`, and its IPAM plugin.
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

    /// Makes the CNI request available to ADD and the other verbs. For example, the request determines whether this
    /// network's default route may override the default route of another network
    /// ([`model::configuration::may_replace_gateway`]).
    ///
    /// Without a request, the container keeps using the default route of its first network.
    #[must_use]
    pub const fn with_request(self, request: &'a Request) -> Self {
        Self { request: Some(request), ..self }
    }

    /// Limits which objects CHECK and `cnm repair` examine, for example to the objects on the host.
    #[must_use]
    pub const fn with_scope(self, scope: Scope) -> Self {
        Self { scope, ..self }
    }

    /// Returns the IPAM plugin if it must release addresses before the links are deleted: a DHCP client sends its
    /// DHCPRELEASE through the container's link.
    fn ipam_before_links(&self) -> Option<&dyn Ipam> {
        self.ipam.filter(|ipam| ipam.is_dhcp())
    }

    /// Returns any other IPAM plugin. It is called last, so that no other container gets an address that is still in
    /// use.
    fn ipam_after_links(&self) -> Option<&dyn Ipam> {
        self.ipam.filter(|ipam| !ipam.is_dhcp())
    }
}
