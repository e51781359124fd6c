//! Tests of the command `cnm`: how it calls plugins, what it saves, and what it prints.
//!
//! Most plugins are shell scripts that record their calls. The real plugins are in the directory `CNM_TEST_BIN`.

#![expect(clippy::unwrap_used, reason = "a panic is a failed test")]

mod connect;
mod containers;
mod create;
mod damaged_state;
mod demo;
mod docker_commands;
mod documents;
mod examples;
mod graph;
mod install;
mod install_faults;
mod later_uplink;
mod many_containers;
mod neighbours;
mod options;
mod other_firewalls;
mod output;
mod overlay;
mod overlay_example;
mod ownership;
mod plugin_choice;
mod prune;
mod prune_other_runtimes;
mod prune_without_configuration;
mod remove;
mod repair;
mod runtimes;
mod sandboxes;
mod saved_results;
mod saved_rules;
mod scripts;
mod status;
mod test_host;
mod unknown_keys;
mod watch;
mod way_back;
mod without_root;
