//! Completes the result of ADD with the interfaces' actual MAC addresses and MTUs, which are read from the kernel.

use cni_protocol::{AddResult, Error, Interface, Ip};
use model::{ALL_LINKS, ExistingLinks, Join, Link, Netns};

use crate::session::Session;

/// Completes the network driver's result, `join.result`, with the MAC addresses and MTUs that the kernel has. `sandbox`
/// is the path of the container's network namespace.
pub(crate) fn complete(session: &mut Session<'_>, join: Join, sandbox: &str) -> Result<AddResult, Error> {
    let mut result = join.result;
    for interface in &mut result.interfaces {
        let netns = if interface.sandbox.is_empty() { Netns::Host } else { Netns::Sandbox };
        if let Some(link) = session.final_link(netns, &interface.name)? {
            describe(interface, &link);
        }
    }

    // Some drivers create no link, and report existing links as the container's interfaces: the container's `lo`, or
    // all host links for a container that shares the host's network namespace.
    match join.existing_links {
        Some(ExistingLinks::Loopback) => {
            let lo = session.link(Netns::Sandbox, "lo")?.unwrap_or_default();
            add_link(session, &mut result, Netns::Sandbox, &lo, sandbox)?;
        }
        Some(ExistingLinks::Host) => {
            for link in session.kernel.links(Netns::Host, ALL_LINKS)? {
                add_link(session, &mut result, Netns::Host, &link, sandbox)?;
            }
        }
        None => {}
    }
    Ok(result)
}

fn describe(interface: &mut Interface, link: &Link) {
    // Report the link's primary name: the configuration may have used an altname.
    interface.name.clone_from(&link.name);
    interface.mac = link.mac.map(|mac| mac.to_string()).unwrap_or_default();
    interface.mtu = link.mtu;
}

fn add_link(
    session: &mut Session<'_>,
    result: &mut AddResult,
    netns: Netns,
    link: &Link,
    sandbox: &str,
) -> Result<(), Error> {
    let mut interface = Interface::in_sandbox(&link.name, sandbox);
    describe(&mut interface, link);

    let index = result.interfaces.len();
    result.interfaces.push(interface);
    for address in session.kernel.addresses(netns, link.index)? {
        result.ips.push(Ip { address, gateway: None, interface: Some(index) });
    }
    Ok(())
}
