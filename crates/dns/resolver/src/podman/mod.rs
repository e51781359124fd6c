//! Containers that are also in networks of podman's own driver `bridge`.
//!
//! podman writes the servers of all networks into `resolv.conf`, in any order, and a client accepts the first response.
//! So queries to the gateways of podman's bridges are redirected to cnm's resolver, too. If no network of cnm has a
//! name, the resolver asks podman's DNS server, aardvark-dns.
//!
//! Every query for aardvark-dns is sent from the container's network namespace. So a container that only pretends to be
//! in such a network gains nothing.

mod aardvark;
mod networks;
mod resolv_conf;

pub(crate) use aardvark::Aardvark;
pub(crate) use networks::PodmanNetworks;
pub(crate) use resolv_conf::ContainerResolvConf;
