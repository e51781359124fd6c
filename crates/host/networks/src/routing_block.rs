//! Repairs and removes the routing block, which keeps the host from routing between its own interfaces after cnm has
//! enabled IP forwarding.

use cni_protocol::Error;
use cni_runtime::runtime::Runtime;
use linux::Linux;
use model::{Family, Kernel, Netns};
use netfilter::HostFirewall;

/// Returns the name of the block's table, as nft(8) takes it.
const fn table(family: Family) -> &'static str {
    if family.is_v6() { "ip6 cnm-forwarding" } else { "ip cnm-forwarding" }
}

/// Returns a message for each table of the routing block that [`repair`] would change.
pub fn find_differences() -> Result<Vec<String>, Error> {
    let mut firewall = HostFirewall::new(linux::is_own_address);
    let mut differences = Vec::new();
    for family in Family::BOTH {
        if firewall.is_routing_block_intact(family)? {
            continue;
        }
        let table = table(family);
        differences.push(if HostFirewall::blocked_interfaces(family)?.is_some() {
            format!("the host routes between its own interfaces, because table {table} is missing or changed")
        } else {
            format!("table {table} keeps the host from routing between its own interfaces, but is not needed")
        });
    }
    Ok(differences)
}

/// Restores the routing block, or lifts it if the host's settings say so. Returns a message for each change.
pub fn repair() -> Result<Vec<String>, Error> {
    let mut firewall = HostFirewall::new(linux::is_own_address);
    let mut changes = Vec::new();
    for family in Family::BOTH {
        if firewall.is_routing_block_intact(family)? {
            continue;
        }
        let table = table(family);
        changes.push(if firewall.repair_routing_block(family)? {
            format!("restored table {table}: the host does not route between its own interfaces")
        } else {
            format!("deleted table {table}: the host may route between its own interfaces")
        });
    }
    Ok(changes)
}

/// Switches off the forwarding that cnm has enabled, and deletes the routing block. If another program may rely on
/// forwarding, both stay until the next boot. Call it after cnm's links and other tables are deleted.
pub(crate) fn uninstall(runtime: &Runtime) -> Result<(), Error> {
    let mut host = Linux::open(None)?;
    let mut firewall = HostFirewall::new(linux::is_own_address);
    for family in Family::BOTH {
        if let Some(interfaces) = HostFirewall::blocked_interfaces(family)? {
            // The host routes nothing to or from a bridge port.
            let other_links = host
                .select_links(&|link| link.name != "lo" && link.port.is_none() && link.up)?
                .into_iter()
                .filter(|link| !interfaces.inputs.contains(&link.name));
            let user = match other_links.map(|link| link.name).next() {
                None if firewall.may_redirect_connections()? => Some("the firewall's NAT rules".to_owned()),
                link => link,
            };
            if let Some(user) = user {
                firewall.repair_routing_block(family)?;
                let table = table(family);
                runtime.warn(format!(
                    "IP forwarding stays on until the next boot, because {user} may need it. So does table {table}, \
                     which keeps the host from routing between its own interfaces; to let it route, run: \
                     nft delete table {table}"
                ));
                continue;
            }
            disable_forwarding(&mut host, family)?;
        }
        firewall.delete_routing_block(family)?;
    }
    Ok(())
}

fn disable_forwarding(host: &mut Linux, family: Family) -> Result<(), Error> {
    if family.is_v6() {
        return Ok(host.set_sysctl(Netns::Host, "net/ipv6/conf/all/forwarding", "0")?);
    }
    // For `ingress`, cnm enables forwarding link by link. The kernel copies only a changed value to all links.
    host.set_sysctl(Netns::Host, "net/ipv4/ip_forward", "1")?;
    Ok(host.set_sysctl(Netns::Host, "net/ipv4/ip_forward", "0")?)
}
