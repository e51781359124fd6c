//! Tests of the plugin `vrf`. They need a kernel with VRFs.

mod vm;
