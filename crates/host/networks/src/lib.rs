//! Creates, connects, removes, prunes and repairs networks, for the command `cnm` and for the drivers of podman and
//! Docker.
//!
//! This crate parses no command line. Each operation takes its options as arguments, and returns what it has done.
//! It passes warnings to the handler in the caller's [`cni_runtime::runtime::Runtime`].
//!
//! The modules are layered: each imports only modules that come after it in this table.
//!
//! | module | contents |
//! |---|---|
//! | [`upgrade`] | the steps of the upgrade from the last release |
//! | [`update`] | `cnm network update`: changes the keys that reach running containers |
//! | [`repair`] | restores containers' links, addresses, routes and firewall rules that other programs have changed |
//! | [`connect`] | `cnm connect`, `cnm disconnect` and `cnm check` |
//! | [`create`] | creates networks, including overlays that so far exist only on other hosts |
//! | [`remove`] | removes networks, prunes, uninstalls, and reverts to the reference plugins |
//! | [`readiness`] | saves the health of containers, and drains them |
//! | [`cni_status`] | CNI's STATUS: whether containers can be connected to a network |
//! | [`container_plan`] | the gateway of a container with several networks, and where its ports lead |
//! | [`routing_block`] | repairs and removes the rules that keep the host from routing between its own interfaces |
//! | [`default_drop`] | which networks and published ports are blocked by firewalls that drop by default |
//! | [`ingress`] | sets up an overlay's links and rules on a host that has no container in the overlay |
//! | [`engines`] | the overlay configurations that `cnm`, podman and Docker each store, and Docker's container names |
//! | [`cluster`] | requests to `overlay-agent`, cluster membership, and the overlay settings that all hosts share |
//! | [`store`] | finds the networks of CNI, podman and Docker, their containers, and the subnets in use |
//! | [`properties`] | the driver, scope and address families of a network |
//! | [`new_network`] | translates the options of Docker and podman to a CNI configuration, and writes its JSON |
//! | [`privileges`] | checks that the user is root |
//! | [`daemon_socket`] | whether a daemon runs and answers |
//! | [`readable`] | JSON with its keys in the usual order |

#![warn(clippy::print_stderr)]

pub mod cluster;
pub mod cni_status;
pub mod connect;
pub mod container_plan;
pub mod create;
pub mod daemon_socket;
pub mod default_drop;
pub mod engines;
pub mod ingress;
pub mod new_network;
pub mod privileges;
pub mod properties;
pub mod readable;
pub mod readiness;
pub mod remove;
pub mod repair;
pub mod routing_block;
pub mod store;
pub mod update;
pub mod upgrade;
