//! Tests of the plugin `ipvlan`. They need a kernel with ipvlan.

mod vm;
