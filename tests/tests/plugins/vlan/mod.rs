//! Tests of the plugin `vlan`. They need a kernel with VLAN interfaces.

mod vm;
