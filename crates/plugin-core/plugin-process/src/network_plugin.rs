//! Turns a [`Driver`], such as `bridge`, into a complete CNI plugin, through [`Verbs`].

use std::borrow::Cow;
use std::marker::PhantomData;

use cni_protocol::{AddResult, AttachmentId, Code, Error, Plugin, Request};
use lifecycle::{Failures, Ipam, Verbs};
use linux::{Linux, Sandbox};
use model::{Driver, EndpointLinks, Mac};
use system::lock::add::{self, Adds};
use system::lock::lock_endpoint;

use crate::delegate::Delegate;
use crate::pod_admission::{self, NewPod};
use crate::{call, live_keys, repaired};

/// The CNI plugin for a [`Driver`]. For each CNI command it opens the sandbox, finds the IPAM plugin and calls
/// `lifecycle`.
pub struct NetworkPlugin<D> {
    /// IPAM plugins in the same executable. They are called without a child process.
    built_in_ipam: &'static [&'static (dyn Plugin + Sync)],
    driver: PhantomData<fn() -> D>,
}

impl<D: Driver> NetworkPlugin<D> {
    /// Returns the plugin for the driver `D`.
    #[must_use]
    pub const fn new(built_in_ipam: &'static [&'static (dyn Plugin + Sync)]) -> Self {
        Self { built_in_ipam, driver: PhantomData }
    }

    fn ipam<'a>(&self, driver: &D, request: &'a Request) -> Result<Option<Delegate<'a>>, Error> {
        let Some(plugin_type) = driver.ipam() else { return Ok(None) };
        let request = match driver.ipam_conf() {
            Some(ipam) => Cow::Owned(request.with_ipam(ipam.clone())),
            None => Cow::Borrowed(request),
        };
        Delegate::find(request, plugin_type, self.built_in_ipam).map(Some)
    }

    /// Finds the IPAM plugin for CHECK, GC and STATUS.
    ///
    /// When the `cnm` tool sends these commands, it sets the key [`cni_protocol::OWN_IPAM_ONLY`] to keep them from
    /// reaching a third-party IPAM plugin. This function then returns `None` for such a plugin.
    fn permitted_ipam<'a>(&self, driver: &D, request: &'a Request) -> Result<Option<Delegate<'a>>, Error> {
        Ok(self.ipam(driver, request)?.filter(|ipam| !request.is_own_ipam_only() || ipam.is_cnm_plugin()))
    }

    /// Repeats an ADD whose `error` is temporary, such as "no free address", if the driver has other address ranges by
    /// now. Otherwise returns `error`.
    ///
    /// An overlay gets its ranges from `overlay-agent` when ADD begins. Later ADDs can overtake this one and fill these
    /// ranges, while the agent reserves a further range.
    fn add_with_new_ranges(
        &self,
        linux: &mut Linux,
        failed: &D,
        request: &Request,
        error: Error,
    ) -> Result<AddResult, Error> {
        if error.code != Code::TryAgain || !failed.can_get_new_ranges() {
            return Err(error);
        }
        let driver = match read_driver::<D>(request) {
            Ok(driver) if driver.ipam_conf() != failed.ipam_conf() => driver,
            _ => return Err(error),
        };
        let ipam = self.ipam(&driver, request)?;
        let path = request.netns.as_deref().unwrap_or_default();
        verbs(&driver, ipam.as_ref()).with_request(request).add(linux, &request.attachment(), path)
    }
}

fn open<D: Driver>(request: &Request, sandbox: Option<Sandbox>) -> Result<(Linux, D), Error> {
    call::open(D::TYPE, request, sandbox, |context| D::parse(request, context))
}

/// Parses a request's configuration into the driver `D`, without executing the command.
///
/// If `D` is the overlay driver and the command is ADD, parsing has a side effect: the driver asks `overlay-agent` for
/// this host's address range.
pub fn read_driver<D: Driver>(request: &Request) -> Result<D, Error> {
    open(request, None).map(|(_, driver)| driver)
}

fn has_link<D: Driver>(driver: &D, attachment: &AttachmentId) -> bool {
    driver.endpoint(attachment, Mac::PLACEHOLDER).link.is_some()
}

/// Returns the name of the bridge to which the driver connects containers.
fn bridge_of<D: Driver>(driver: &D) -> Option<String> {
    match driver.network().endpoint_links {
        EndpointLinks::OnHost { bridge } => bridge,
        EndpointLinks::None | EndpointLinks::InSandboxes { .. } => None,
    }
}

fn verbs<'a, D>(driver: &'a D, ipam: Option<&'a Delegate<'a>>) -> Verbs<'a, D> {
    Verbs::new(driver, ipam.map(|ipam| ipam as &dyn Ipam))
}

impl<D: Driver> Plugin for NetworkPlugin<D> {
    fn name(&self) -> &'static str {
        D::TYPE
    }

    fn help(&self) -> &'static str {
        D::HELP
    }

    fn has_settings(&self) -> bool {
        D::HAS_SETTINGS
    }

    fn add(&self, request: &Request) -> Result<AddResult, Error> {
        let sandbox = call::open_sandbox(request, D::ISOLATION, D::TYPE)?;
        let (mut linux, driver) = open::<D>(request, sandbox)?;
        let ipam = self.ipam(&driver, request)?;
        let path = request.netns.as_deref().unwrap_or_default();
        let attachment = request.attachment();
        let verbs = verbs(&driver, ipam.as_ref()).with_request(request);

        // A Kubernetes pod must not start before its NetworkPolicies apply. `pod` is `None` for other containers.
        let pod = NewPod::prepare(request, &attachment)?;
        let lock = if has_link(&driver, &attachment) {
            add::begin(&request.network, bridge_of(&driver).as_deref())?
        } else {
            None
        };
        let result = verbs
            .add(&mut linux, &attachment, path)
            .or_else(|error| self.add_with_new_ranges(&mut linux, &driver, request, error))?;
        // From here on, a clean-up finds the container by its link.
        drop(lock);

        if let Some(pod) = pod
            && let Err(error) = pod.admit()
        {
            // The pod's NetworkPolicies could not be applied, so disconnect the pod again. Ignore errors: the runtime
            // calls DEL after a failed ADD, and that DEL reports them.
            let _ = verbs.del(&mut linux, &attachment, Some(&result));
            return Err(error);
        }
        live_keys::save(D::TYPE, request, &result);
        Ok(result)
    }

    fn del(&self, request: &Request) -> Result<(), Error> {
        let mut failures = Failures::default();
        let sandbox = call::open_sandbox_for_del(request, D::ISOLATION, &mut failures)?;
        let (mut linux, driver) = open::<D>(request, sandbox)?;

        let attachment = request.attachment();
        // If this DEL deletes the container's link, take the endpoint's lock. A repair takes the same lock, so it
        // cannot restore objects while DEL deletes them. Continue even if the lock cannot be taken: a repair that hangs
        // must not block the removal of a container.
        let _lock = has_link(&driver, &attachment).then(|| lock_endpoint(&attachment));
        // Delete the rules that a repair has restored since the chained plugins' DEL.
        failures.add(repaired::clean_up(&mut linux, &attachment));

        let previous = request.prev_result().unwrap_or_default();
        // If the IPAM plugin cannot be found, do not fail yet. First delete everything else, and then report the error.
        let ipam = self.ipam(&driver, request);
        let usable = ipam.as_ref().ok().and_then(Option::as_ref);
        failures.add(verbs(&driver, usable).del(&mut linux, &attachment, previous.as_ref()));
        failures.add(ipam.map(drop));
        failures.into_result()?;
        pod_admission::forget(&attachment)
    }

    fn check(&self, request: &Request) -> Result<(), Error> {
        let sandbox = call::open_sandbox(request, D::ISOLATION, D::TYPE)?;
        let (mut linux, driver) = open::<D>(request, sandbox)?;
        let ipam = self.permitted_ipam(&driver, request)?;
        let path = request.netns.as_deref().unwrap_or_default();
        let verbs = verbs(&driver, ipam.as_ref()).with_request(request).with_scope(call::scope(request));
        verbs.check(&mut linux, &request.attachment(), path, request.prev_result()?.as_ref())
    }

    fn repair(&self, request: &Request) -> Result<(), Error> {
        let sandbox = call::open_sandbox(request, D::ISOLATION, D::TYPE)?;
        let (mut linux, driver) = open::<D>(request, sandbox)?;
        // Skip third-party IPAM plugins: REPAIR is cnm's extension of CNI.
        let ipam = self.ipam(&driver, request)?.filter(Delegate::is_cnm_plugin);
        let path = request.netns.as_deref().unwrap_or_default();
        let verbs = verbs(&driver, ipam.as_ref()).with_request(request).with_scope(call::scope(request));
        verbs.repair(&mut linux, &request.attachment(), path, request.prev_result()?.as_ref())
    }

    fn gc(&self, request: &Request, valid: &[AttachmentId]) -> Result<(), Error> {
        let (mut linux, driver) = open::<D>(request, None)?;
        let ipam = self.permitted_ipam(&driver, request)?;
        // Without valid attachments, GC deletes the bridge if it has no port. The runtime keeps GC from overlapping
        // with this network's ADDs, but another network may share the bridge.
        let _lock = match bridge_of(&driver) {
            Some(bridge) if valid.is_empty() => Some(add::block(Adds::ToBridge(&bridge))?),
            _ => None,
        };
        let mut failures = Failures::default();
        failures.add(repaired::clean_up_invalid(&mut linux, &request.network, valid));
        failures.add(verbs(&driver, ipam.as_ref()).gc(&mut linux, &request.network, valid));
        failures.into_result()
    }

    fn status(&self, request: &Request) -> Result<(), Error> {
        let (mut linux, driver) = open::<D>(request, None).map_err(call::internal_to_not_available)?;
        let ipam = self.permitted_ipam(&driver, request).map_err(call::internal_to_not_available)?;
        verbs(&driver, ipam.as_ref()).with_request(request).status(&mut linux, call::problems(request))
    }
}
