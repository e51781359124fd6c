//! Errors of the plugin `vxlan-overlay`: for a missing underlay, and for a failed request to the kernel.

use cni_protocol::{Code, Command, Error};
use model::KernelError;

/// Returns the error code for a missing interface or address. ADD gets "try again", because either can appear later.
pub(crate) const fn not_found_code(command: Command) -> Code {
    match command {
        Command::Status => Code::NotAvailable,
        Command::Check => Code::DRIFT,
        Command::Add | Command::Del | Command::Gc | Command::Version => Code::TryAgain,
    }
}

/// Returns the error for an underlay interface or address that this host does not have.
pub(crate) fn not_found(command: Command, text: &str) -> Error {
    Error::new(not_found_code(command), text).with_details(
        "set underlay to the interface or address by which the other hosts reach this one; `ip address show` \
         lists them",
    )
}

pub(crate) fn kernel_error(error: KernelError) -> Error {
    Error::internal(error.to_string())
}
