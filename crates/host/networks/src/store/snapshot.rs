//! Defines [`HostSnapshot`], from which the commands get the host's networks and containers.

use std::cell::OnceCell;
use std::path::PathBuf;

use cni_protocol::Error;
use cni_runtime::configuration::{Directory, NetworkConfig};
use cni_runtime::runtime::Runtime;
use system::process::is_root;

use super::attachments::Attachments;
use super::{find, network_or_suggest_create, read_with_hidden, results};

/// The networks and containers of this host, as one command sees them.
///
/// Each part is read at its first use, and only once, so all steps of a command agree. A part that cannot be read stays
/// an error. A snapshot becomes outdated, so code that changes the host must read again under its lock.
#[derive(Debug)]
pub struct HostSnapshot<'a> {
    /// The runtime whose directories are read, and which gets the warnings.
    pub runtime: &'a Runtime,
    files: OnceCell<Result<(Directory, Vec<NetworkConfig>), Error>>,
    results: OnceCell<Result<Results, Error>>,
    networks: OnceCell<Result<Vec<NetworkConfig>, Error>>,
}

/// The content of the result cache.
#[derive(Debug)]
struct Results {
    attachments: Attachments,
    invalid_files: Vec<(PathBuf, String)>,
    /// An error if a running container may be missing from `attachments`.
    completeness: Result<(), Error>,
}

impl<'a> HostSnapshot<'a> {
    /// Creates a snapshot. Reads nothing yet.
    pub const fn new(runtime: &'a Runtime) -> Self {
        Self { runtime, files: OnceCell::new(), results: OnceCell::new(), networks: OnceCell::new() }
    }

    /// Returns the built-in networks, the networks in the files of all engines, and the invalid files.
    pub fn files(&self) -> Result<&Directory, Error> {
        Ok(&get_or_read(&self.files, || read_with_hidden(self.runtime))?.0)
    }

    /// Returns the networks of podman and Docker that another network of the same name hides from [`Self::files`].
    pub(crate) fn hidden_networks(&self) -> Result<&[NetworkConfig], Error> {
        Ok(&get_or_read(&self.files, || read_with_hidden(self.runtime))?.1)
    }

    /// Returns the networks of [`Self::files`], and warns of each invalid file.
    pub fn stored_networks(&self) -> Result<&[NetworkConfig], Error> {
        let files = self.files()?;
        self.runtime.warn_of_invalid_files(&files.invalid_files);
        Ok(&files.networks)
    }

    /// Returns the networks that have a file or a container, and warns of each invalid file.
    pub fn networks(&self) -> Result<&[NetworkConfig], Error> {
        self.stored_networks()?;
        self.networks_without_warnings()
    }

    /// Like [`Self::networks`], for a caller that reports the invalid files itself.
    pub fn networks_without_warnings(&self) -> Result<&[NetworkConfig], Error> {
        let networks = get_or_read(&self.networks, || {
            let mut networks = self.files()?.networks.clone();
            match self.results() {
                Ok(Results { attachments, .. }) => results::add_networks(self.runtime, &mut networks, attachments),
                Err(error) if is_root() => return Err(error),
                // Only root can read the saved results.
                Err(_) => {}
            }
            Ok(networks)
        });
        networks.map(Vec::as_slice)
    }

    /// Returns the network with this name or id, which may be known only from its containers.
    ///
    /// # Errors
    /// If there is no such network. The error may suggest `cnm network create`.
    pub fn network(&self, argument: &str) -> Result<NetworkConfig, Error> {
        let mut network = find(self.runtime, self.stored_networks()?, argument);
        // A built-in network may be replaced: nerdctl, for example, has its own network `bridge`.
        if network.is_none_or(NetworkConfig::is_built_in)
            && let Ok(networks) = self.networks()
        {
            network = find(self.runtime, networks, argument);
        }
        network.cloned().map_or_else(|| network_or_suggest_create(self.runtime, argument), Ok)
    }

    /// Returns the saved results, and warns of each invalid file among them.
    pub fn attachments(&self) -> Result<&Attachments, Error> {
        let results = self.results()?;
        self.runtime.warn_of_invalid_files(&results.invalid_files);
        Ok(&results.attachments)
    }

    /// Like [`Self::attachments`], but fails if a running container may be missing. For callers that delete what no
    /// container uses.
    pub fn complete_attachments(&self) -> Result<&Attachments, Error> {
        self.results()?.completeness.clone()?;
        self.attachments()
    }

    /// Like [`Self::attachments`], but warns and returns `None` if the user is not root and cannot read them.
    pub fn readable_attachments(&self) -> Result<Option<&Attachments>, Error> {
        match self.attachments() {
            Err(error) if !is_root() => {
                self.runtime.warn(format!("containers are not shown: {error}"));
                Ok(None)
            }
            attachments => attachments.map(Some),
        }
    }

    fn results(&self) -> Result<&Results, Error> {
        get_or_read(&self.results, || {
            let content = self.runtime.cache.read()?;
            let completeness = content.check_complete();
            let attachments = Attachments::new(content.saved_results);
            Ok(Results { attachments, invalid_files: content.invalid_files, completeness })
        })
    }
}

fn get_or_read<T>(part: &OnceCell<Result<T, Error>>, read: impl FnOnce() -> Result<T, Error>) -> Result<&T, Error> {
    part.get_or_init(read).as_ref().map_err(Error::clone)
}
