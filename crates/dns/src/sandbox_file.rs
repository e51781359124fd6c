//! The file of an attachment whose sandbox asks the resolver: `INODE NETWORK PATH`, and the optional lines
//! `cookie NUMBER` and `own-resolver`.

use std::fmt;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;

/// What stands between the path and the cookie.
const COOKIE: &str = "\ncookie ";
/// The last line if the runtime has its own resolver.
const OWN_RESOLVER: &str = "\nown-resolver";

/// The sandbox of an attachment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SandboxFile {
    /// The path of its network namespace.
    pub path: String,
    /// The inode of the namespace. If the path has another one, the sandbox was deleted.
    pub inode: u64,
    /// The cookie of the namespace. A later namespace can have the same inode, but not the same cookie. `None` before
    /// Linux 5.14, and in files of 22bfaad.
    pub cookie: Option<u64>,
    /// The file name of the network.
    pub network: String,
    /// The runtime answers at 127.0.0.11 itself, like Docker.
    pub has_own_resolver: bool,
}

impl SandboxFile {
    pub(crate) fn new(path: &str, cookie: Option<u64>, network: String) -> io::Result<Self> {
        Ok(Self { path: path.to_owned(), inode: fs::metadata(path)?.ino(), cookie, network, has_own_resolver: false })
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let text = text.trim_end_matches('\n');
        let (text, has_own_resolver) = text.strip_suffix(OWN_RESOLVER).map_or((text, false), |text| (text, true));
        let (text, cookie) =
            text.rsplit_once(COOKIE).map_or((text, None), |(line, number)| (line, number.parse().ok()));
        let mut fields = text.splitn(3, ' ');
        let inode = fields.next()?.parse().ok()?;
        let network = fields.next()?;
        let path = fields.next()?;
        Some(Self { path: path.to_owned(), inode, cookie, network: network.to_owned(), has_own_resolver })
    }

    /// Whether two attachments have the same network namespace. Without cookies, the inode does not prove it, because
    /// one of the namespaces may be deleted.
    #[must_use]
    pub fn has_same_netns(&self, other: &Self) -> bool {
        self.inode == other.inode
            && match (self.cookie, other.cookie) {
                (Some(cookie), Some(other)) => cookie == other,
                _ => self.path == other.path || (self.is_at(&self.path) && self.is_at(&other.path)),
            }
    }

    /// Whether a cookie proves that its namespace is not that of this attachment.
    #[must_use]
    pub fn has_other_cookie(&self, cookie: Option<u64>) -> bool {
        self.cookie.zip(cookie).is_some_and(|(saved, other)| saved != other)
    }

    /// Whether a path leads to a namespace with this inode.
    #[must_use]
    pub fn is_at(&self, path: &str) -> bool {
        fs::metadata(path).is_ok_and(|data| data.ino() == self.inode)
    }
}

impl fmt::Display for SandboxFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cookie = self.cookie.map(|cookie| format!("{COOKIE}{cookie}")).unwrap_or_default();
        let own_resolver = if self.has_own_resolver { OWN_RESOLVER } else { "" };
        writeln!(f, "{} {} {}{cookie}{own_resolver}", self.inode, self.network, self.path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_has_the_sandbox_and_its_network() {
        let file = SandboxFile::new("/dev/null", Some(9), "web".into()).unwrap();
        assert!(file.is_at("/dev/null"));
        assert_eq!(SandboxFile::parse(&file.to_string()), Some(file.clone()));
        assert!(!file.is_at("/dev/zero") && !file.is_at("/nonexistent"));
        let of_docker = SandboxFile { has_own_resolver: true, ..file };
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
        assert!(
            running.has_same_netns(&file("/deleted", Some(2))) && !running.has_same_netns(&file("/dev/null", Some(1)))
        );
        assert!(running.has_same_netns(&file("/dev/./null", None)) && !running.has_same_netns(&file("/deleted", None)));
    }
}
