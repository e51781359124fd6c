//! Tests of the command `cnm`: how it calls plugins, what it saves, and what it prints.
//!
//! Most plugins are shell scripts that record their calls. The real plugins are in the directory `CNM_TEST_BIN`.

mod allow_lists;
mod command_line;
mod documents;
mod endpoints;
mod examples;
mod installation;
mod many_containers;
mod neighbours;
mod networks;
mod options;
mod other_firewalls;
mod ownership;
mod pods;
mod prune;
mod repair;
mod scripts;
mod status;
mod stored;
mod test_host;
mod trace;
