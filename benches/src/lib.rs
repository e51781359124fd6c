//! Benchmarks that compare the plugins with the reference plugins and with the kernel's minimum.
//!
//! All candidates run as separate processes in network and mount namespaces. None of the project's code is linked into
//! the benchmark.

pub mod busy_host;
pub mod candidate;
pub mod cases;
pub mod chart;
pub mod commands;
pub mod counts;
pub mod data_path;
pub mod host;
pub mod in_use;
pub mod instructions;
pub mod memory;
pub mod names;
pub mod network;
pub mod operation;
pub mod process;
pub mod published;
pub mod report;
pub mod services;
pub mod statistics;
pub mod traffic;
