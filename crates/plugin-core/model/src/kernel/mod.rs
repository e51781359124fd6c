//! The interface through which cnm reads and changes the kernel's network configuration: the trait `Kernel`, and the
//! types that its methods use, such as `Change` and `KernelError`. The crate `linux` implements the trait.

pub(crate) mod change;
pub mod errno;
pub(crate) mod error;
pub(crate) mod feature;
pub(crate) mod netns;
pub(crate) mod socket_table;
pub(crate) mod state_files;
pub(crate) mod traits;
