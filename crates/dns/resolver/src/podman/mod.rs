//! Containers that are also in networks of podman's own driver `bridge`.
//!
//! podman writes the servers of all networks into `resolv.conf`, in any order, and a client accepts the first response.
//! So the resolver also takes the queries for these networks' gateways, and asks podman's server, aardvark-dns, for the
//! names that it lacks.
//!
//! Every query for aardvark-dns is sent from the container's network namespace. So a container that only pretends to be
//! in such a network gains nothing.

mod aardvark;
mod networks;

pub(crate) use aardvark::Aardvark;
pub(crate) use networks::PodmanNetworks;
