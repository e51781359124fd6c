//! Creating, configuring and removing networks.

mod built_in;
mod create;
mod later_uplink;
mod overlay;
mod plugin_names;
mod readiness;
mod remove;
mod routing_block;
mod unknown_keys;
mod unlisted;
