//! Installing and uninstalling cnm, also on hosts that have the reference plugins.

mod containerd;
mod faults;
pub(crate) mod install;
mod plugin_choice;
mod required_plugins;
mod restore_plugins;
mod runtimes;
