//! Calling CNI plugins like a container runtime, and killing them or letting their system calls fail.

pub(crate) mod call;
pub(crate) mod chain;
pub(crate) mod conf;
pub(crate) mod fault;
pub(crate) mod kill_point;
pub(crate) mod kill_test;
pub(crate) mod outcome;
pub(crate) mod plugins;
