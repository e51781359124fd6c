//! Checks that no other VXLAN device or program has the UDP port of an overlay.

use std::io;
use std::path::Path;

use cni_protocol::{Code, Error, Request};
use model::{Context, Link, LinkKind, ListedSocket, Vxlan};

use crate::errors::kernel_error;

/// Checks that no other device or program blocks the overlay's UDP port or VNI, which would keep the VXLAN device from
/// being created or brought up. Ordinary VXLAN devices with different VNIs can share a port.
pub(crate) fn check_port(request: &Request, context: &Context<'_>, vxlan: &Vxlan) -> Result<(), Error> {
    let Vxlan { vni, port, local, .. } = *vxlan;
    let links = context.host.links().map_err(kernel_error)?;
    let on_port = |link: &&Link| matches!(link.kind, LinkKind::Vxlan(other) if other.port == port);
    let devices: Vec<&Link> = links.iter().filter(on_port).collect();
    // If the overlay's own VXLAN device is up, it has bound the UDP port, so there is no conflict.
    if devices.iter().any(|device| device.up && device.name == format!("vx{vni}")) {
        return Ok(());
    }

    let refuse = |user: String, advice: &str| {
        let advice = format!("{advice}, or create the network with another port on all hosts: -o port=4790");
        Err(Error::new(Code::NotAvailable, format!("UDP port {port} is in use by {user}")).with_details(advice))
    };
    for device in devices.iter().filter(|device| device.name != format!("vx{vni}")) {
        let LinkKind::Vxlan(other) = device.kind else { continue };
        // Two devices conflict only if they use the same address family. A device in `external` mode, which is
        // recognised by its VNI 0, uses both families.
        let has_same_family = other.vni == 0 || other.local.is_ipv4() == local.is_ipv4();
        let advice = format!("delete {} if nothing needs it", device.name);
        if has_same_family && device.up && device.has_exclusive_port {
            let user = format!("the VXLAN device {}, which does not share its port with other devices", device.name);
            return refuse(user, &advice);
        }
        if has_same_family && other.vni == vni && !device.has_exclusive_port {
            return refuse(format!("the VXLAN device {}, which also has VNI {vni}", device.name), &advice);
        }
    }

    // If no VXLAN device uses the port, check whether another program has bound it. This check can raise a false alarm,
    // because the socket of a deleted VXLAN device stays open for a moment.
    //
    // A false alarm in a runtime's STATUS call would mark the node as not ready. So run the check only for
    // `cnm status`, which asks for all problems.
    if devices.is_empty() && request.asks_for_all_problems() && is_bound(context, vxlan)? {
        return refuse("another program".into(), &format!("stop that program (see `ss -lunp sport = :{port}`)"));
    }
    Ok(())
}

/// Returns whether a UDP socket on the host is bound to `vxlan.port`, in the address family of `vxlan.local`.
fn is_bound(context: &Context<'_>, vxlan: &Vxlan) -> Result<bool, Error> {
    let table = if vxlan.local.is_ipv4() { "/proc/net/udp" } else { "/proc/net/udp6" };
    let sockets = match (context.read_file)(Path::new(table)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        sockets => sockets.map_err(|error| Error::io("read", table, error))?,
    };
    Ok(ListedSocket::parse_table(&sockets).any(|socket| socket.local.port() == vxlan.port))
}
