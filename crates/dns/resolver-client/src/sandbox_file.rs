//! Parses and prints the sandbox files, from which the resolver learns the network namespaces of containers. The
//! resolver opens its DNS sockets inside these namespaces. Each attachment has one file, with up to three lines:
//!
//! - `INODE NETWORK PATH`: the namespace's inode, the network, and the namespace's path.
//! - `cookie NUMBER`, optional: the kernel's unique id of the namespace.
//! - `own-resolver`, optional: the runtime runs its own DNS server in the namespace, as Docker does.

use std::fmt;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;

use model::errno::is_temporary;
use model::{KernelError, RuntimeResolver};

const COOKIE: &str = "\ncookie ";
/// The optional last line, which marks a sandbox in which the runtime has its own resolver.
const OWN_RESOLVER: &str = "\nown-resolver";

/// The content of a file in `/run/cnm-dns/sandboxes`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SandboxFile {
    /// The path of the sandbox's network namespace.
    pub path: String,
    /// The inode of the network namespace. If `path` leads to a different inode, the sandbox was deleted.
    pub inode: u64,
    /// The network namespace's unique id (`SO_NETNS_COOKIE`). The kernel reuses inodes, but not cookies. `None` before
    /// Linux 5.14.
    pub cookie: Option<u64>,
    /// The name of the network's file in `/run/cnm-dns/networks`: the network's name, or a hash of a very long name.
    pub network: String,
    /// Whether the runtime runs its own DNS server at 127.0.0.11, as Docker does.
    pub runtime_resolver: RuntimeResolver,
}

impl SandboxFile {
    pub(crate) fn new(path: &str, cookie: Option<u64>, network: String) -> Result<Self, KernelError> {
        let metadata = fs::metadata(path).map_err(|error| KernelError::io(format!("open {path}"), &error))?;
        let runtime_resolver = RuntimeResolver::Absent;
        Ok(Self { path: path.to_owned(), inode: metadata.ino(), cookie, network, runtime_resolver })
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let text = text.trim_end_matches('\n');
        let (text, runtime_resolver) = match text.strip_suffix(OWN_RESOLVER) {
            Some(text) => (text, RuntimeResolver::First),
            None => (text, RuntimeResolver::Absent),
        };
        let (text, cookie) =
            text.rsplit_once(COOKIE).map_or((text, None), |(line, number)| (line, number.parse().ok()));
        let mut fields = text.splitn(3, ' ');
        let inode = fields.next()?.parse().ok()?;
        let network = fields.next()?;
        let path = fields.next()?;
        Some(Self { path: path.to_owned(), inode, cookie, network: network.to_owned(), runtime_resolver })
    }

    /// Whether two sandbox files refer to the same network namespace.
    ///
    /// The inodes must be equal, and so must the cookies.
    ///
    /// If either cookie is unknown, the paths decide instead. They must be the same path, or both must still lead to a
    /// namespace with this inode.
    pub fn has_same_netns(&self, other: &Self) -> Result<bool, KernelError> {
        Ok(self.inode == other.inode
            && match (self.cookie, other.cookie) {
                (Some(cookie), Some(other)) => cookie == other,
                _ => self.path == other.path || (self.is_at(&self.path)? && self.is_at(&other.path)?),
            })
    }

    /// Whether `cookie` and the saved cookie are both known and differ, which proves that the namespaces differ.
    #[must_use]
    pub fn has_other_cookie(&self, cookie: Option<u64>) -> bool {
        self.cookie.zip(cookie).is_some_and(|(saved, other)| saved != other)
    }

    /// Whether `path` leads to this file's network namespace, judging by the inode.
    pub fn is_at(&self, path: &str) -> Result<bool, KernelError> {
        match fs::metadata(path) {
            Ok(metadata) => Ok(metadata.ino() == self.inode),
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(false),
            // The process in the path is exiting (ESRCH, EACCES), or belongs to another user.
            Err(error) if path.starts_with("/proc/") && !is_temporary(&error) => Ok(false),
            Err(error) => Err(KernelError::io(format!("examine {path}"), &error)),
        }
    }
}

impl fmt::Display for SandboxFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cookie = self.cookie.map(|cookie| format!("{COOKIE}{cookie}")).unwrap_or_default();
        let own_resolver = if self.runtime_resolver == RuntimeResolver::Absent { "" } else { OWN_RESOLVER };
        writeln!(f, "{} {} {}{cookie}{own_resolver}", self.inode, self.network, self.path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_has_the_sandbox_and_its_network() {
        let file = SandboxFile::new("/dev/null", Some(9), "web".into()).unwrap();
        assert_eq!(file.is_at("/dev/null"), Ok(true));
        assert_eq!(SandboxFile::parse(&file.to_string()), Some(file.clone()));
        assert_eq!((file.is_at("/dev/zero"), file.is_at("/nonexistent")), (Ok(false), Ok(false)));
        let of_docker = SandboxFile { runtime_resolver: RuntimeResolver::First, ..file };
        assert_eq!(SandboxFile::parse(&of_docker.to_string()), Some(of_docker));
        let path = "/run/netns/my sandbox";
        assert_eq!(SandboxFile::parse(&format!("7 web {path}\n")).unwrap().path, path);
        assert_eq!(SandboxFile::parse("7 web"), None);
    }

    #[test]
    fn a_reused_inode_is_another_namespace() {
        let file = |path: &str, cookie| SandboxFile {
            path: path.into(),
            ..SandboxFile::new("/dev/null", cookie, "web".into()).unwrap()
        };
        let running = file("/dev/null", Some(2));
        assert_eq!(running.has_same_netns(&file("/deleted", Some(2))), Ok(true));
        assert_eq!(running.has_same_netns(&file("/dev/null", Some(1))), Ok(false));
        assert_eq!(running.has_same_netns(&file("/dev/./null", None)), Ok(true));
        assert_eq!(running.has_same_netns(&file("/deleted", None)), Ok(false));
    }
}
