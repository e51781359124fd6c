//! Tests of the plugin `vxlan-overlay` on one host. Tests with several hosts are in `overlay_cluster`.
//!
//! All tests are in `own`, because the reference plugins have no overlay.

mod own;
