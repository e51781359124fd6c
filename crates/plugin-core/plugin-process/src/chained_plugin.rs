//! Turns an implementation of the trait [`Chained`], such as `portmap`, into a complete CNI plugin.

use std::marker::PhantomData;

use cni_protocol::{AddResult, AttachmentId, Error, Plugin, Request};
use lifecycle::{
    ExpectedRules, Failures, add_chained, check_chained, check_needs, del_chained, gc_chained, record_chained,
    repair_chained,
};
use linux::{Linux, Sandbox};
use model::{Chained, Isolation, KernelNames};
use system::lock::add;

use crate::{call, live_keys, repaired};

/// Runs the chained plugin `C` as a CNI plugin. It opens the container's network namespace and reads `prevResult` if
/// the command needs them, and then lets the crate `lifecycle` do the work.
pub struct ChainedPlugin<C>(PhantomData<fn() -> C>);

impl<C: Chained> Default for ChainedPlugin<C> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

fn open<C: Chained>(request: &Request, sandbox: Option<Sandbox>) -> Result<(Linux, C), Error> {
    call::open(C::TYPE, request, sandbox, |context| C::parse(request, context))
}

/// Reads `prevResult`, which ADD and CHECK need.
fn required_prev_result<C: Chained>(request: &Request) -> Result<AddResult, Error> {
    let advice = format!(
        "{0} needs the result of another plugin: put {0} in \"plugins\" after the one that creates the interface",
        C::TYPE
    );
    request.prev_result()?.ok_or_else(|| Error::config(C::UNCHAINED).with_details(advice))
}

impl<C: Chained> Plugin for ChainedPlugin<C> {
    fn name(&self) -> &'static str {
        C::TYPE
    }

    fn help(&self) -> &'static str {
        C::HELP
    }

    fn add(&self, request: &Request) -> Result<AddResult, Error> {
        let previous = required_prev_result::<C>(request)?;
        let sandbox = call::open_sandbox(request, Isolation::Private, C::TYPE)?;
        let (mut linux, plugin) = open::<C>(request, sandbox)?;
        let attachment = request.attachment();
        // A clean-up finds a container by cnm's veth. The link of another project's main plugin may have appeared after
        // a running clean-up has listed the containers.
        let host_link = attachment.host_link();
        let has_cnm_veth = previous.interfaces.iter().any(|interface| interface.name == host_link);
        let _lock = if has_cnm_veth { None } else { add::begin(&request.network, None)? };
        let result = add_chained(&plugin, &mut linux, &attachment, previous)?;
        live_keys::save(C::TYPE, request, &result);
        Ok(result)
    }

    fn del(&self, request: &Request) -> Result<(), Error> {
        let mut failures = Failures::default();
        let sandbox = call::open_sandbox_for_del(request, Isolation::Private, &mut failures)?;
        let (mut linux, plugin) = open::<C>(request, sandbox)?;
        // An invalid prevResult must not prevent the cleanup.
        let previous = request.prev_result().unwrap_or_default();
        failures.add(del_chained(&plugin, &mut linux, &request.attachment(), previous));
        failures.into_result()
    }

    fn check(&self, request: &Request) -> Result<(), Error> {
        let previous = required_prev_result::<C>(request)?;
        let sandbox = call::open_sandbox(request, Isolation::Private, C::TYPE)?;
        let (mut linux, plugin) = open::<C>(request, sandbox)?;
        let expected = ExpectedRules::of_request(request);
        check_chained(&plugin, &mut linux, &request.attachment(), previous, call::scope(request), expected)
    }

    fn repair(&self, request: &Request) -> Result<(), Error> {
        let previous = required_prev_result::<C>(request)?;
        let sandbox = call::open_sandbox(request, Isolation::Private, C::TYPE)?;
        let (mut linux, plugin) = open::<C>(request, sandbox)?;
        let attachment = request.attachment();
        // Before restoring any objects, list them in a file. The main plugin deletes the listed objects in its DEL,
        // even if this plugin's DEL has already run.
        repaired::save_cleanups(&attachment, &plugin.cleanups(&attachment))?;
        match request.record_only_time()? {
            Some(added_at) => record_chained(&plugin, &mut linux, &attachment, previous, added_at),
            None => repair_chained(&plugin, &mut linux, &attachment, previous, call::scope(request)),
        }
    }

    fn gc(&self, request: &Request, valid: &[AttachmentId]) -> Result<(), Error> {
        let (mut linux, plugin) = open::<C>(request, None)?;
        gc_chained(&plugin, &mut linux, &request.network, valid)
    }

    fn status(&self, request: &Request) -> Result<(), Error> {
        let (mut linux, plugin) = open::<C>(request, None).map_err(call::internal_to_not_available)?;
        check_needs(&mut linux, plugin.needs(), call::problems(request))
    }
}
