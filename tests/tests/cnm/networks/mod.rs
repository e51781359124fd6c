//! Creating, configuring and removing networks.

mod create;
mod later_uplink;
mod overlay;
mod readiness;
mod remove;
mod unknown_keys;
mod unlisted;
