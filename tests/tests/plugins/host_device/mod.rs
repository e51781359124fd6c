//! Tests of the plugin `host-device`. Those that need a network card run in the virtual machine only.

mod cnm_only;
mod vm;
