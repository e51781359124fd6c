//! The error of a request to the kernel.

use std::fmt;

use crate::errno::{EACCES, EOPNOTSUPP, EPERM, TEMPORARY};

/// The error of a request to the kernel, or to a program like iptables.
///
/// `Display` joins the three fields with colons, for example
/// `create address 10.1.2.3/24 on eth0: File exists (os error 17): <message of the kernel>`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub struct KernelError {
    /// The request, as verb and object: `create address 10.1.2.3/24 on eth0`.
    pub what: String,
    /// The errno value; 0 if the error is not from the kernel.
    pub errno: i32,
    /// The message of the kernel (`NETLINK_EXT_ACK`) or of a program, or advice. May be empty.
    pub message: String,
}

impl KernelError {
    /// Creates an error with an errno value.
    #[must_use]
    pub fn new(what: impl Into<String>, errno: i32, message: impl Into<String>) -> Self {
        Self { what: what.into(), errno, message: message.into() }
    }

    /// Creates an error that is not from the kernel, and so has no errno.
    #[must_use]
    pub fn other(what: impl Into<String>, message: impl Into<String>) -> Self {
        Self::new(what, 0, message)
    }

    /// Returns the error of a system call that the standard library has made.
    #[must_use]
    pub fn io(what: impl Into<String>, error: &std::io::Error) -> Self {
        match error.raw_os_error() {
            Some(errno) => Self::new(what, errno, ""),
            None => Self::new(what, 0, error.to_string()),
        }
    }

    /// Whether the error may be gone at the next attempt, see [`is_temporary`](crate::errno::is_temporary).
    #[must_use]
    pub fn is_temporary(&self) -> bool {
        TEMPORARY.contains(&self.errno)
    }
}

impl fmt::Display for KernelError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.what)?;
        if self.errno != 0 {
            write!(f, ": {}", std::io::Error::from_raw_os_error(self.errno))?;
        }
        if !self.message.is_empty() {
            write!(f, ": {}", self.message)?;
        }
        Ok(())
    }
}

/// Converts to a CNI error, with advice for error numbers that usually have a single cause.
impl From<KernelError> for cni_protocol::Error {
    fn from(error: KernelError) -> Self {
        let advice = match error.errno {
            EPERM | EACCES => {
                "the plugin needs root, or CAP_NET_ADMIN and CAP_SYS_ADMIN. With rootless containers, it must run in \
                 their user namespace"
            }
            EOPNOTSUPP => "the running kernel lacks this feature; load its module or remove the option that needs it",
            _ => "",
        };
        Self::internal(error.to_string()).with_details(advice)
    }
}
