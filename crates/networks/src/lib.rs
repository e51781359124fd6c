//! Creates, connects, removes, prunes and repairs networks, for the command `cnm` and for the drivers of podman and
//! Docker.
//!
//! Actions take their own options and return what they have done. They parse no command line, and print only warnings.
//!
//! A module imports only modules in rows below it.
//!
//! | module | contents |
//! |---|---|
//! | [`watch`] | `cnm repair --watch` |
//! | [`status`] | `cnm status` |
//! | [`upgrade`] | what `cnm upgrade` does and says about other firewalls |
//! | [`default_drop`] | which published ports cnm opens in firewalls that drop by default |
//! | [`repair`] | restores what other programs have changed |
//! | [`connect`] | connects, disconnects and checks containers |
//! | [`create`] | creates networks: settings, defaults, subnet pools and checks |
//! | [`remove`] | removes networks, prunes, uninstalls, and hands containers over to other plugins |
//! | `held_ports` | which container has which port of the host |
//! | [`cni_status`] | whether containers can be connected to a network |
//! | [`ingress`] | lets a host without a container take part in an overlay |
//! | [`podman_copies`] | copies of podman's overlays |
//! | [`cluster`] | requests to `overlay-agent`, membership, and the definitions of overlays |
//! | [`target`] | finds the network, the sandbox and the attachment that the user names |
//! | [`subnets`] | the subnets that networks and the host use |
//! | [`store`] | finds the networks of CNI, podman and Docker |
//! | [`properties`] | the driver, scope and address families of a network |
//! | [`new_network`] | translates the options of Docker and podman to a CNI configuration |
//! | [`mtu`] | the MTU of new bridge networks |
//! | [`error`] | the error of a new network |
//! | [`privileges`] | checks that the user is root |
//! | [`readable`] | JSON with its keys in the usual order |
//! | `daemon_socket` | whether a daemon runs and answers |
//! | `misspelling` | the word that was probably meant |

pub mod cluster;
pub mod cni_status;
pub mod connect;
pub mod create;
mod daemon_socket;
pub mod default_drop;
pub mod error;
mod held_ports;
pub mod ingress;
mod misspelling;
pub mod mtu;
pub mod multi_engine;
pub mod new_network;
pub mod podman_copies;
pub mod privileges;
pub mod properties;
pub mod readable;
pub mod remove;
pub mod repair;
pub mod status;
pub mod store;
pub mod subnets;
pub mod target;
pub mod upgrade;
pub mod watch;
