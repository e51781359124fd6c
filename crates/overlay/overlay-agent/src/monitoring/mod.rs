//! Keeps what an operator needs to watch the cluster: the state of its services, and a log of its hosts.

mod host_log;
mod services;

pub(crate) use host_log::HostLog;
pub(crate) use services::Services;
