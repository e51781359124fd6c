//! Builds the `docker network create` command that error messages suggest.

use cni_runtime::runtime::Runtime;
use ipnet::IpNet;
use networks::store;
use networks::store::subnets::{self, find_overlap};
use system::message::quote;

use crate::messages::{DRIVER, NetworkSettings};

/// Returns a complete `docker network create` command for error messages. Suggests a free IPv4 subnet if `subnets` has
/// none.
pub(crate) fn suggest_create_command(runtime: &Runtime, subnets: &[IpNet], settings: &NetworkSettings) -> String {
    let free = if subnets.iter().any(|subnet| subnet.addr().is_ipv4()) { None } else { free_subnet(runtime) };
    let mut command = format!("docker network create -d {DRIVER} --ipam-driver {DRIVER}");
    free.iter().chain(subnets).for_each(|subnet| command.push_str(&format!(" --subnet {subnet}")));
    if subnets.iter().any(|subnet| subnet.addr().is_ipv6()) {
        command.push_str(" --ipv6");
    }
    if settings.internal {
        command.push_str(" --internal");
    }
    for (name, value) in &settings.options {
        command.push_str(&format!(" -o {}", quote(&format!("{name}={value}"))));
    }
    command + " NAME"
}

/// Returns the first free subnet from 10.94.0.0/16 to 10.254.0.0/16. A subnet is free if it overlaps neither this
/// host's subnets nor the subnets of a container network.
fn free_subnet(runtime: &Runtime) -> Option<IpNet> {
    let networks = store::read_networks(runtime).unwrap_or_default().networks;
    let mut used = subnets::of_networks(runtime, &networks).ok()?;
    used.extend(subnets::of_host().unwrap_or_default());
    used.extend(subnets::of_host_dns_servers());
    let subnets = (94..=254).filter_map(|number| format!("10.{number}.0.0/16").parse().ok());
    subnets.into_iter().find(|subnet| find_overlap(&used, subnet).is_none())
}
