//! The interface to the kernel: the traits, the changes that they apply, and their errors.

pub(crate) mod change;
pub(crate) mod error;
pub(crate) mod feature;
pub(crate) mod netns;
pub(crate) mod state_files;
pub(crate) mod traits;
