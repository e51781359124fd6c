//! podman 5 with netavark and cnm's network drivers, on Debian 13. The reference plugins have no such drivers.

mod own;
