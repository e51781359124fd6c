//! Everything that cnm infers from podman's command line, conmon and private files. podman promises none of it.
//!
//! The assumptions are tested with podman 5.4 and 6.1. `conmon`, `netns` and `storage` are also tested with podman 4.3,
//! which runs the CNI plugins.
//!
//! | module | assumption | if it is false |
//! |---|---|---|
//! | `caller` | A driver's podman is one of its three nearest ancestors: the one named `podman`, or else netavark's parent. `network reload` are its first operands. | A reload disconnects the container, and connects it again. |
//! | `caller` | For a driver, `podman run` without `--dns` and `--pod` gives a container no servers of its own. | The container gets the servers of `containers.conf`, or its network's. |
//! | `conmon` | Each container has a process `conmon`, whose options have the container's id, name and PID file. | Health checks are followed late, and a driver does not find `--dns`. |
//! | `conmon` | conmon's exit command has the options that select podman's storage. | Only containers in the default storage are inspected. |
//! | `conmon` | conmon's option `-b` names the container's OCI bundle. | Beside a network without container DNS, an internal network's unknown names get SERVFAIL. |
//! | `conmon` | `healthcheck.log` is beside the directory of the PID file. | The watcher inspects the container at each poll. |
//! | `netns` | A container's network namespace is called `netns-…`. | Its health checks and DNS servers are ignored, and it resolves either cnm's names or podman's. |
//! | `netns` | A build step's network namespace is `/proc/PID/fd/NUMBER`. | The step resolves either cnm's names or podman's. |
//! | `settings_files` | podman reads `containers.conf` and `storage.conf` from the places in containers.conf(5). | cnm uses the defaults. |
//! | `settings` | A driver's podman has the version of the system's podman. | cnm may read the files in another version's order. |
//! | `directories` | Each network is a file `NAME.json` in `network_config_dir`, in the format of a driver's requests. | `cnm` does not show podman's networks, and cannot update them. |
//! | `directories` | podman locks `netavark.lock` while it changes a network, or calls a driver. | `cnm network update` can overwrite a concurrent change. |
//! | `bridges` | The file of a `bridge` network has its bridge, its gateways and `dns_enabled`. | A container resolves either cnm's names or podman's. |
//! | `bridges` | aardvark-dns answers `NAME.dns.podman` at the gateways, and never forwards it. | A container in both kinds of networks lacks podman's names. |
//! | `binary` | A podman 5 without CNI has an error message that says so. | cnm does not report that `network_backend = "cni"` stops podman. |
//! | `storage` | `DRIVER-containers` has a directory for each container, and `containers.json` has their names. | Messages advise the wrong command, and a container counts as ready until its conmon runs. |
//! | `storage` | `defaultNetworkBackend` has podman's choice between CNI and netavark. | `cnm install` assumes the default of podman's version. |

mod binary;
mod bridges;
mod caller;
mod conmon;
mod directories;
mod netns;
mod settings;
mod settings_files;
mod storage;

pub use binary::is_built_with_cni;
pub use bridges::{AARDVARK_DOMAIN, DnsBridge};
pub use caller::Caller;
pub use conmon::{Conmon, Conmons};
pub use directories::{
    ROOTFUL_DIRECTORY, has_rootless_storage, lock_networks, networks_directories, own_directory, rootless_directory,
};
pub use netns::{is_build_netns, is_container_netns};
pub use settings::Settings;
pub use storage::{has_podman_containers, read_chosen_backend, rootful_storage};
pub(crate) use storage::{is_in_podman_storage, is_podman_container};
