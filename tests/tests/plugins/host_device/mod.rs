//! Tests of the plugin `host-device`. They need a network card that nothing else uses, so they run in the virtual
//! machine only.

mod vm;
