//! Resolves the arguments of `cnm connect`, `cnm disconnect` and `cnm check` to a network, a sandbox and a saved
//! result.

use std::path::Path;

use cni_protocol::{AttachmentId, Code, Error};
use cni_runtime::cache::{Object, SavedResult};
use cni_runtime::container;
use cni_runtime::endpoint::Locator;
use cni_runtime::runtime::Runtime;
use cni_runtime::sandbox::{Sandbox, short_name};
use itertools::Itertools;
use system::message::quote;

use crate::store;

/// The command-line arguments that identify an attachment.
#[derive(Debug, Clone, Default)]
pub struct Selector {
    /// Name or id of the network.
    pub network: String,
    /// Name or id of a container, or name or path of a network namespace.
    pub sandbox: String,
    /// The interface in the sandbox.
    pub ifname: Option<String>,
    /// The keys and values of `CNI_ARGS`.
    pub args: Option<Vec<(String, String)>>,
    /// CNI's capability arguments, such as `portMappings`.
    pub capabilities: Option<Object>,
    /// `--id`: overrides the `CNI_CONTAINERID` that the plugins get.
    pub id: Option<String>,
}

/// A [`Selector`] whose network, sandbox and container have been looked up.
pub(crate) struct ResolvedSelector<'a> {
    pub selector: &'a Selector,
    /// The name of the network.
    pub network: String,
    pub sandbox: Sandbox,
    pub container_id: String,
    /// The name of the sandbox or container. `None` if the user has given the path of a namespace outside `/run/netns`.
    pub container_name: Option<String>,
    /// One of the container's interfaces, taken from a saved result. `check_container_is_running` looks for this
    /// interface in the network namespace. `None` if the user has named a network namespace instead of a container.
    container_ifname: Option<String>,
}

impl<'a> ResolvedSelector<'a> {
    /// Finds the network, the sandbox and the container, and validates all names, because they become parts of file
    /// names.
    pub(crate) fn new(runtime: &Runtime, selector: &'a Selector) -> Result<Self, Error> {
        Self::in_network(runtime, selector, store::network_name(runtime, &selector.network))
    }

    /// Like [`Self::new`], for a caller that knows the network's name.
    pub(crate) fn in_network(runtime: &Runtime, selector: &'a Selector, network: String) -> Result<Self, Error> {
        let argument = &selector.sandbox;
        let mut sandbox = Sandbox::from_argument(argument)?;
        let mut container_id = sandbox.container_id();
        let mut container_ifname = None;
        let mut container_name = Some(short_name(argument)).filter(|name| !name.contains('/')).map(str::to_owned);
        // A name that is not in `/run/netns` may be the name or id of a runtime's container.
        if !argument.contains('/')
            && !Path::new(&sandbox.path).exists()
            && let Some(container) = container::find(&runtime.saved_results()?, argument)?
        {
            sandbox.path = Locator::default().path(container);
            container_id.clone_from(&container.id.container);
            container_ifname = Some(container.id.ifname.clone());
            container_name = container::name(container).map(str::to_owned).or(container_name);
        }

        let container_id = selector.id.clone().unwrap_or(container_id);
        cni_protocol::validate_network_name(&network)?;
        cni_protocol::validate_container_id(&container_id)?;
        selector.ifname.as_deref().map_or(Ok(()), cni_protocol::validate_ifname)?;
        Ok(Self { selector, network, sandbox, container_id, container_name, container_ifname })
    }

    /// Reads at least the saved results of this sandbox, and those that have one of the `further` texts.
    pub(crate) fn read_saved_results(&self, runtime: &Runtime, further: &[&str]) -> Result<Vec<SavedResult>, Error> {
        // `/var/run` is the same directory as `/run`.
        let own = [self.container_id.as_str(), self.sandbox.path.trim_start_matches("/var")];
        Ok(runtime.take_valid_results(runtime.cache.read_mentioning(&[&own, further].concat())?))
    }

    /// Whether the user has named a network namespace directly.
    pub(crate) const fn is_sandbox(&self) -> bool {
        self.container_ifname.is_none()
    }

    /// Checks that the container is still running, by looking for its interface. It is not enough that the container's
    /// namespace path `/proc/PID/ns/net` exists, because the PID may have been reused.
    ///
    /// # Errors
    /// [`Code::UnknownContainer`] if the namespace does not have the container's interface.
    pub(crate) fn check_container_is_running(&self) -> Result<(), Error> {
        match &self.container_ifname {
            Some(ifname) if !self.sandbox.has_interface(ifname)? => {
                let name = &self.selector.sandbox;
                let path = &self.sandbox.path;
                Err(Error::new(
                    Code::UnknownContainer,
                    format!("container {name} is not running: the network namespace {path} has no interface {ifname}"),
                )
                .with_details("`cnm prune` removes the stale state of deleted containers"))
            }
            _ => Ok(()),
        }
    }

    /// Builds a `SavedResult` for the interface `ifname` from the command-line arguments. Its network configuration and
    /// its CNI result are left empty.
    pub(crate) fn new_saved_result(&self, ifname: &str) -> SavedResult {
        SavedResult {
            id: AttachmentId::new(&self.network, &self.container_id, ifname),
            netns: self.sandbox.path.clone(),
            args: self.selector.args.clone().unwrap_or_default(),
            capabilities: self.selector.capabilities.clone().unwrap_or_default(),
            ..SavedResult::default()
        }
    }

    /// Returns the `saved_results` that connect this sandbox to the selected network.
    ///
    /// An attachment belongs to the sandbox if it has the same container id. Without `--id`, the same namespace path is
    /// also enough, because another runtime may have connected the sandbox under a container id of its own.
    pub(crate) fn find_saved_results<'b>(&self, saved_results: &'b [SavedResult]) -> Vec<&'b SavedResult> {
        let is_match = |saved: &&SavedResult| {
            saved.id.network == self.network
                && (saved.id.container == self.container_id
                    || (self.selector.id.is_none() && self.sandbox.is_at(&saved.netns)))
        };
        let mut selected: Vec<&SavedResult> = saved_results.iter().filter(is_match).collect();
        // Results with the same container id come first, before those that only have the same namespace path.
        selected.sort_by_key(|saved| saved.id.container != self.container_id);
        selected
    }

    /// Finds the attachment that uses the interface `ifname` of this sandbox, in any network. Prefers the selected
    /// network.
    pub(crate) fn find_by_interface<'b>(
        &self,
        saved_results: &'b [SavedResult],
        ifname: &str,
    ) -> Option<&'b SavedResult> {
        let is_match = |other: &&SavedResult| {
            other.id.ifname == ifname && (other.id.container == self.container_id || self.sandbox.is_at(&other.netns))
        };
        saved_results.iter().filter(is_match).min_by_key(|other| other.id.network != self.network)
    }

    /// Finds the saved result that the command-line arguments select. Returns `None` if the sandbox is not
    /// connected to the network. `command` is the name of the subcommand, for the error message.
    ///
    /// # Errors
    /// [`Code::UnknownContainer`] if `--ifname` names none of the sandbox's interfaces in this network, or if there are
    /// several and `--ifname` is missing. Guessing is unsafe: some plugins identify state only by container id, so DEL
    /// could damage another interface.
    pub(crate) fn find_saved_result(
        &self,
        saved_results: &[SavedResult],
        command: &str,
    ) -> Result<Option<SavedResult>, Error> {
        let Selector { sandbox, ifname, id, args, capabilities, .. } = self.selector;
        let connected = self.find_saved_results(saved_results);
        // Without `--ifname`, the choice is clear only if all saved results have the same interface name.
        let selected = connected.iter().copied().find(|saved| match ifname {
            Some(ifname) => saved.id.ifname == *ifname,
            None => connected.iter().all(|other| other.id.ifname == saved.id.ifname),
        });
        let Some(selected) = selected else {
            let Some(other) = connected.first().map(|saved| &saved.id.ifname) else { return Ok(None) };
            let network = &self.network;
            let id = id.as_ref().map_or_else(String::new, |id| format!(" --id {id}"));
            let error = match ifname {
                Some(ifname) => self.not_connected(ifname),
                None => Error::new(
                    Code::UnknownContainer,
                    format!("{sandbox} is connected to network {network} by several interfaces"),
                ),
            };
            return Err(error.with_details(format!(
                "it is connected through {}: use `cnm {command} {network} {} --ifname {}{id}`",
                connected.iter().map(|saved| &saved.id.ifname).join(", "),
                quote(sandbox),
                quote(other)
            )));
        };

        let mut saved = selected.clone();
        saved.args = args.clone().unwrap_or(saved.args);
        saved.capabilities = capabilities.clone().unwrap_or(saved.capabilities);
        // Some runtimes do not save the path of the network namespace.
        if saved.netns.is_empty() {
            saved.netns.clone_from(&self.sandbox.path);
        }
        Ok(Some(saved))
    }

    /// Returns the error for an interface that is not connected to the selected network.
    pub(crate) fn not_connected(&self, ifname: &str) -> Error {
        let msg = format!("{ifname} of {} is not connected to network {}", self.selector.sandbox, self.network);
        Error::new(Code::UnknownContainer, msg)
    }
}
