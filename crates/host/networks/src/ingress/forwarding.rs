//! Enables IP forwarding for an overlay that has no container on this host. The host still forwards connections from
//! its published ports to containers on other hosts.
//!
//! Enabling forwarding can weaken Docker's firewall. Docker protects the host by setting the policy of the `FORWARD`
//! chain to DROP, but only if it finds `net.ipv4.ip_forward` off when it starts. Docker may start at any time, so cnm
//! leaves that sysctl off. Instead, cnm sets `net.ipv4.conf.LINK.forwarding` for each link, which is enough for the
//! kernel to forward.
//!
//! IPv6 forwarding can be enabled only host-wide, so cnm delays it while Docker is starting.

use cni_protocol::{Code, Error};
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::runtime::Runtime;
use linux::Linux;
use model::errno::ENOENT;
use model::{Family, Kernel, Netns};
use system::docker_start::must_delay_ipv6_forwarding;

use crate::new_network::Conflist;
use crate::properties::has_family;

/// Fails if the network has IPv6, IPv6 forwarding is still off, and Docker is starting. `cnm-ingress.service` and
/// `cnm repair --watch` retry after this error.
pub(super) fn check_docker_has_started(network: &NetworkConfig) -> Result<(), Error> {
    let has_ipv6 = network.ip_subnets().iter().any(|subnet| subnet.addr().is_ipv6());
    if has_ipv6 && must_delay_ipv6_forwarding() {
        return Err(Error::new(Code::TryAgain, "IPv6 forwarding stays off until docker.service has started")
            .with_details(
                "wait for Docker to start. Enabling forwarding earlier would weaken the firewall, because Docker sets \
                 the FORWARD policy to DROP only if forwarding is still off",
            ));
    }
    Ok(())
}

/// Returns a copy of an overlay's configuration that makes `vxlan-overlay` leave `net.ipv4.ip_forward` unchanged.
pub(super) fn without_ip_forward(runtime: &Runtime, network: &NetworkConfig) -> Result<NetworkConfig, Error> {
    let mut conflist = Conflist::from_network(network)?;
    conflist.skip_ip_forward();
    let copy = conflist.to_network(&runtime.config_dir)?;
    Ok(NetworkConfig { plugins: copy.plugins, bytes: copy.bytes, ..network.clone() })
}

/// Enables IPv4 forwarding on all present and future links, if the host is the network's gateway.
pub(super) fn enable_ipv4_on_links(network: &NetworkConfig) -> Result<(), Error> {
    let conf = network.driver_conf();
    if !conf.is_gateway() || conf.is_internal() || !has_family(network, Family::V4) {
        return Ok(());
    }

    // An earlier call that has completed leaves both `default` and `lo` enabled. An administrator may since have
    // disabled forwarding on some links, and that must not be undone.
    let host = &mut Linux::open(None)?;
    if is_forwarding(host, "all")? || (is_forwarding(host, "default")? && is_forwarding(host, "lo")?) {
        return Ok(());
    }

    // Future links inherit the value of `default`.
    enable_forwarding(host, "default")?;
    for link in host.select_links(&|link| link.name != "lo")? {
        enable_forwarding(host, &link.name)?;
    }
    // Enable `lo` last: a later call takes its sysctl as proof that forwarding was enabled on all links.
    enable_forwarding(host, "lo")
}

fn is_forwarding(host: &mut Linux, link: &str) -> Result<bool, Error> {
    Ok(host.sysctl(Netns::Host, &sysctl_key(link))?.as_deref() == Some("1"))
}

fn enable_forwarding(host: &mut Linux, link: &str) -> Result<(), Error> {
    match host.set_sysctl(Netns::Host, &sysctl_key(link), "1") {
        // Ignore ENOENT: the link was deleted meanwhile, or has no IPv4.
        Err(error) if error.errno == ENOENT => Ok(()),
        result => Ok(result?),
    }
}

fn sysctl_key(link: &str) -> String {
    format!("net/ipv4/conf/{link}/forwarding")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::network_after_loopback;

    #[test]
    fn an_overlay_after_loopback_skips_ip_forward() {
        let network = network_after_loopback(r#"{"type": "vxlan-overlay", "vni": 7, "ingress": true}"#);
        let copy = without_ip_forward(&Runtime::from_environment(), &network).unwrap();
        assert_eq!(copy.plugins[1].request(&copy)["runtimeConfig"]["skipIpForward"], true);
    }
}
