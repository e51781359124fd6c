//! Checks that the user is root, and otherwise suggests the same command line with `sudo`.

use std::env;
use std::io::{self, ErrorKind};

use cni_protocol::{Code, Error};
use itertools::Itertools;
use system::message::quote;
use system::process::is_root;
use system::user_namespace::is_in_user_namespace;

/// The environment variables that affect cnm. The suggested `sudo` command repeats them, because sudo removes them from
/// the environment.
const VARIABLES: [&str; 6] = ["NETCONFPATH", "CNI_PATH", "CNI_IFNAME", "CNI_ARGS", "CAP_ARGS", "CNM_TRACE"];

/// Checks that the user is root.
///
/// # Errors
/// [`Code::InvalidEnvironment`] if the user is not root. The message shows the current command line with `sudo`.
pub fn require_root() -> Result<(), Error> {
    if is_root() {
        return Ok(());
    }
    let variables = VARIABLES.iter().filter_map(|name| {
        let value = env::var_os(name).filter(|value| !value.is_empty())?;
        Some(format!("{name}={}", quote(&value.to_string_lossy())))
    });
    let arguments = env::args_os().map(|argument| quote(&argument.to_string_lossy()));
    let command = variables.chain(arguments).join(" ");
    Err(Error::new(Code::InvalidEnvironment, format!("run as root: sudo {command}")))
}

/// Whether a failed read means that the file does not exist for this user: it is missing, or a rootless user may not
/// read root's file. If root is denied access, as by SELinux, the file's content is unknown.
pub(crate) fn is_missing_for_user(error: &io::Error) -> bool {
    match error.kind() {
        ErrorKind::NotFound => true,
        ErrorKind::PermissionDenied => !is_root() || is_in_user_namespace(),
        _ => false,
    }
}
