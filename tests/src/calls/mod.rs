//! Calling CNI plugins like a container runtime, and killing them during a call.

pub(crate) mod call;
pub(crate) mod chain;
pub(crate) mod conf;
pub(crate) mod kill_point;
pub(crate) mod kill_test;
pub(crate) mod outcome;
pub(crate) mod plugins;
