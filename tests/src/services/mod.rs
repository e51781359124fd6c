//! Services on a test's host: firewalld, `cnm repair --watch`, and a stand-in for systemd's notification socket.

pub(crate) mod firewalld;
pub(crate) mod service_manager;
pub(crate) mod watcher;
