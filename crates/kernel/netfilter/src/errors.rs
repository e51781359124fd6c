//! Recognises a kernel without nftables, and collects the errors of a cleanup that continues after a failure.

use model::KernelError;
use nf_tables::wire::{Nft, Reply, Request};
use nix::libc::{EINVAL, EPROTONOSUPPORT};

/// The errors of a kernel without nf_tables.
pub(crate) const NO_NFTABLES_ERRORS: [i32; 2] = [EINVAL, EPROTONOSUPPORT];

/// Opens a socket, and looks up one object. `None` if the kernel lacks nftables.
pub(crate) fn open_nftables(request: Request<'_>) -> Result<Option<(Nft, Reply)>, KernelError> {
    match Nft::open(&[request]) {
        Ok((nft, mut view)) => Ok(Some((nft, view.replies.remove(0)))),
        Err(error) if NO_NFTABLES_ERRORS.contains(&error.errno) => Ok(None),
        Err(error) => Err(error),
    }
}

/// The errors of a cleanup that continues after a failure.
#[derive(Debug, Default)]
pub(crate) struct Errors(Vec<KernelError>);

impl Errors {
    pub(crate) fn add(&mut self, result: Result<(), KernelError>) {
        self.ok_or_store(result);
    }

    /// Returns the value of a result, or stores its error and returns `None`.
    pub(crate) fn ok_or_store<T>(&mut self, result: Result<T, KernelError>) -> Option<T> {
        result.map_err(|error| self.0.push(error)).ok()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the first error, with all later errors appended to its message.
    pub(crate) fn into_result(self) -> Result<(), KernelError> {
        let mut errors = self.0.into_iter();
        let Some(mut first) = errors.next() else { return Ok(()) };
        for other in errors {
            let separator = if first.message.is_empty() { "" } else { "; " };
            first.message.push_str(&format!("{separator}and {other}"));
        }
        Err(first)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_error_contains_the_others() {
        let mut errors = Errors::default();
        assert_eq!(errors.ok_or_store(Ok(7)), Some(7));
        assert!(errors.is_empty());
        errors.add(Err(KernelError::other("delete a", "")));
        assert!(!errors.is_empty());
        errors.add(Err(KernelError::other("delete b", "it is used")));
        errors.add(Err(KernelError::other("delete c", "it is used")));
        let error = errors.into_result().unwrap_err();
        assert_eq!(error.message, "and delete b: it is used; and delete c: it is used");
        assert_eq!(Errors::default().into_result(), Ok(()));
    }
}
