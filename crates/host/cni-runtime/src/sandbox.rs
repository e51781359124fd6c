//! Finds, opens and locks the sandbox that a command like `cnm connect` gets as its argument SANDBOX.

use std::fs::File;
use std::path::{Component, Path, PathBuf};

use cni_protocol::{Code, Error};
use linux::{Linux, SandboxError, named_netns};
use model::{Kernel, KernelError, LinkName, Netns};
use sha2::{Digest, Sha512};
use system::lock::lock_sandbox;
use system::message::quote;

/// A sandbox, identified by its path. The network namespace need not exist.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sandbox {
    /// The name or path as the user typed it, for messages.
    pub name: String,
    /// The network namespace's absolute path, without `.` and `..` components.
    pub path: String,
}

impl Sandbox {
    /// Parses the command-line argument SANDBOX. An argument with a slash is a path. Any other argument is a name in
    /// `/run/netns`.
    ///
    /// # Errors
    /// [`Code::InvalidNetns`] if the argument is neither a path nor a valid name.
    pub fn from_argument(argument: &str) -> Result<Self, Error> {
        let path = if argument.contains('/') {
            let directory = std::env::current_dir().unwrap_or_else(|_| PathBuf::from("/"));
            absolute_path(&directory, argument)
        } else if named_netns::is_valid_name(argument) {
            named_netns::path(argument).to_string_lossy().into_owned()
        } else {
            return Err(Error::new(Code::InvalidNetns, format!("{argument:?} is not a valid name of a sandbox"))
                .with_details("use a name that `cnm sandbox ls` shows, or the path of a network namespace"));
        };
        Ok(Self { name: argument.to_owned(), path })
    }

    /// Returns the sandbox at `path`, such as the path in a saved result.
    pub fn at(path: &str) -> Self {
        Self { name: short_name(path).to_owned(), path: path.to_owned() }
    }

    /// Derives a container id from the sandbox's path in the same way as cnitool, so that either tool can disconnect a
    /// sandbox that the other connected.
    pub fn container_id(&self) -> String {
        const CNITOOL_HASH_BYTES: usize = 10;
        let digest = Sha512::digest(self.path.as_bytes());
        digest.iter().take(CNITOOL_HASH_BYTES).fold(String::from("cnitool-"), |id, byte| format!("{id}{byte:02x}"))
    }

    /// Whether `path` is the path of this sandbox. `/var/run` is the same directory as `/run`.
    pub fn is_at(&self, path: &str) -> bool {
        without_var(path) == without_var(&self.path)
    }

    /// Whether the sandbox has an interface with this name.
    ///
    /// # Errors
    /// [`Code::InvalidNetns`] if the sandbox's path is not a network namespace.
    pub fn has_interface(&self, name: &str) -> Result<bool, Error> {
        let link = self.open()?.link(Netns::Sandbox, &LinkName::Name(name.to_owned()));
        Ok(link.map_err(|error| self.kernel_error(&error))?.is_some())
    }

    /// Returns the first of `{prefix}0`, `{prefix}1`, … that no interface in the sandbox uses.
    ///
    /// # Errors
    /// [`Code::InvalidNetns`] if the sandbox's path is not a network namespace.
    pub fn free_ifname(&self, prefix: &str) -> Result<String, Error> {
        let mut number = 0;
        while self.has_interface(&format!("{prefix}{number}"))? {
            number += 1;
        }
        Ok(format!("{prefix}{number}"))
    }

    /// Opens the sandbox's network namespace for reading and changing its links, addresses and routes.
    ///
    /// # Errors
    /// [`Code::InvalidNetns`] if the sandbox's path is not a network namespace.
    pub fn open(&self) -> Result<Linux, Error> {
        // Accept the host's own network namespace, because the plugin `host` needs it. The other plugins refuse that
        // namespace themselves.
        let sandbox = linux::Sandbox::open_allowing_host(&self.path).map_err(|error| self.open_error(&error))?;
        Linux::open(Some(sandbox)).map_err(|error| self.kernel_error(&error))
    }

    fn kernel_error(&self, error: &KernelError) -> Error {
        Error::new(Code::InvalidNetns, format!("sandbox {}: {error}", self.name))
    }

    fn open_error(&self, reason: &SandboxError) -> Error {
        let Self { name, path } = self;
        let (msg, details) = match reason {
            SandboxError::Missing if name.contains('/') => (
                format!("there is no network namespace at {path}"),
                "`cnm sandbox ls` lists the sandboxes that have a name".into(),
            ),
            SandboxError::Missing => (
                format!("there is no sandbox {name} ({path} does not exist)"),
                format!(
                    "create it with `cnm sandbox create {}`, or pass the network namespace as /proc/PID/ns/net \
                     (`docker inspect` and `podman inspect` show the PID)",
                    quote(name)
                ),
            ),
            SandboxError::NotANetns => (
                format!("{path} is a file, but not a network namespace"),
                format!(
                    "if the file is left over from a deleted sandbox, remove it with `cnm sandbox rm {}`",
                    quote(name)
                ),
            ),
            SandboxError::HostNetns | SandboxError::Unreadable(_) => {
                (format!("cannot open {path}: {reason}"), String::new())
            }
        };
        Error::new(Code::InvalidNetns, msg).with_details(details)
    }
}

/// Locks the network namespace at `path` until the returned file is closed. Returns `None` if there is no network
/// namespace at `path`.
///
/// A process holds this lock while it connects the namespace to a network or disconnects it. If another process holds
/// the lock, this function waits.
///
/// # Errors
/// [`Code::TryAgain`] if another process holds the lock for too long.
pub fn lock(path: &str) -> Result<Option<File>, Error> {
    let path = Path::new(path);
    if !named_netns::is_namespace(path) {
        return Ok(None);
    }
    let Ok(namespace) = File::open(path) else {
        return Ok(None);
    };
    lock_sandbox(&namespace).map(Some).map_err(|error| Error::new(Code::TryAgain, error.to_string()))
}

/// Shortens a path like `/run/netns/web` to the namespace's name, `web`. Any other path is returned unchanged.
pub fn short_name(path: &str) -> &str {
    match without_var(path).strip_prefix(named_netns::DIRECTORY).and_then(|rest| rest.strip_prefix('/')) {
        Some(name) if named_netns::is_valid_name(name) => name,
        _ => path,
    }
}

/// Turns a path like `/var/run/netns/web` into `/run/netns/web`, which is the same file.
pub fn without_var(path: &str) -> &str {
    if path.starts_with("/var/run/") { &path["/var".len()..] } else { path }
}

/// Makes `path` absolute, and removes `.`, `..` and double slashes without looking at the file system.
///
/// The result must equal Go's `filepath.Abs`, so that cnm and cnitool derive the same container id from a path.
fn absolute_path(directory: &Path, path: &str) -> String {
    let mut absolute = PathBuf::from("/");
    for component in directory.join(path).components() {
        match component {
            Component::ParentDir => {
                absolute.pop();
            }
            Component::Normal(part) => absolute.push(part),
            Component::RootDir | Component::CurDir | Component::Prefix(_) => {}
        }
    }
    absolute.to_string_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_argument_is_a_name_or_a_path() {
        let path = |argument: &str| Sandbox::from_argument(argument).map(|sandbox| sandbox.path);
        assert_eq!(path("web").unwrap(), "/run/netns/web");
        assert_eq!(path("/var/run/netns//web/../db").unwrap(), "/var/run/netns/db");
        assert_eq!(path("/proc/1/ns/net").unwrap(), "/proc/1/ns/net");
        for wrong in ["", ".", ".."] {
            assert_eq!(path(wrong).unwrap_err().code, Code::InvalidNetns, "{wrong:?}");
        }
        assert_eq!(absolute_path(Path::new("/a/b"), "../c/./d"), "/a/c/d");
        assert_eq!(absolute_path(Path::new("/"), "../../x"), "/x");
    }

    /// The expected id is from `printf %s /var/run/netns/testing | sha512sum | cut -c1-20`.
    #[test]
    fn the_container_id_matches_cnitool() {
        let sandbox = Sandbox::from_argument("/var/run/netns/testing").unwrap();
        assert_eq!(sandbox.container_id(), "cnitool-77383ca0a0715733ca6f");
    }

    #[test]
    fn paths_in_var_run_and_run_are_the_same() {
        let sandbox = Sandbox::from_argument("web").unwrap();
        assert!(sandbox.is_at("/var/run/netns/web") && sandbox.is_at("/run/netns/web"));
        assert!(!sandbox.is_at("/run/netns/we") && !sandbox.is_at(""));
        assert_eq!(short_name("/var/run/netns/web"), "web");
        assert_eq!(short_name("/run/netns/a/b"), "/run/netns/a/b");
        assert_eq!(short_name("/proc/7/ns/net"), "/proc/7/ns/net");
    }
}
