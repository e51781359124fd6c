//! Tests of the plugin `dummy`. They need a kernel with dummy interfaces.

mod vm;
