//! Errors of the kernel.

use model::KernelError;

/// An error of the kernel: errno and text.
pub(crate) type Refusal = (i32, &'static str);

/// Converts a refusal into a [`KernelError`]. `what` is the verb and object of the request.
pub(crate) fn refused(what: impl Into<String>, (errno, text): Refusal) -> KernelError {
    KernelError::new(what, errno, text)
}
