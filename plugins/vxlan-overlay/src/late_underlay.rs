//! Lets containers start before their overlay's underlay is there, as at a boot with a late VPN, DHCP lease or agent.
//!
//! The tunnel then gets the address and the MTU that it had last, which `overlay-agent` has saved. It sends nothing
//! until the host has that address again.

use agent_protocol::SavedTunnel;
use cni_protocol::{Code, Command, Error, Request};
use model::{Context, Family, Host, Link, LinkKind, LinkName};

use crate::agent::saved_tunnel;
use crate::errors::{kernel_error, not_found_code};
use crate::underlay::{Underlay, UnderlayConf, device_with_address, first_address};

/// The underlay that this host had, and lacks at present.
pub(crate) struct LateUnderlay {
    pub(crate) underlay: Underlay,
    /// The MTU that the overlay had.
    pub(crate) mtu: u32,
}

/// Returns the saved underlay of the overlay `vni`, if the host lacks it. `device` is the overlay's VXLAN device.
///
/// # Errors
/// If the underlay is missing, and its MTU is unknown. For `cnm status`, a missing underlay is always an error.
pub(crate) fn find(
    request: &Request,
    context: &Context<'_>,
    vni: u32,
    conf: &UnderlayConf,
    device: Option<&Link>,
) -> Result<Option<LateUnderlay>, Error> {
    let Some(saved) = saved_tunnel(request, context, vni)? else { return Ok(None) };
    if !conf.describes(&saved) || !is_missing(context.host, &saved)? {
        return Ok(None);
    }

    let SavedTunnel { address, source, interface, mtu, vpn_subnets } = saved;
    let place = interface.as_ref().map(|name| format!(" on {name}")).unwrap_or_default();
    let msg = format!("this host lacks its tunnel address {address}{place}, so containers do not reach other hosts");
    let advice = "bring that interface up; the overlay then continues by itself";
    if request.command == Command::Status && request.asks_for_all_problems() {
        return Err(Error::new(Code::LimitedConnectivity, msg).with_details(advice));
    }
    let Some(mtu) = device.map(|device| device.mtu).or(mtu) else {
        return Err(Error::new(not_found_code(request.command), msg).with_details(advice));
    };

    let (local, bound_index) = match device.map(|device| &device.kind) {
        Some(LinkKind::Vxlan(existing)) => (existing.local, existing.underlay),
        _ => (address, 0),
    };
    let underlay = Underlay {
        local,
        source,
        named_device: None,
        interfaces: Vec::from_iter(interface.clone()),
        local_device: interface,
        bound_index,
        mtu: None,
        vpn_subnets,
    };
    Ok(Some(LateUnderlay { underlay, mtu }))
}

/// Whether the host has neither the saved address, nor another one on the same interface.
fn is_missing(host: &dyn Host, saved: &SavedTunnel) -> Result<bool, Error> {
    if device_with_address(host, saved.address)?.is_some() {
        return Ok(false);
    }

    let Some(name) = &saved.interface else { return Ok(true) };
    let Some(link) = host.link(&LinkName::Name(name.clone())).map_err(kernel_error)? else { return Ok(true) };
    Ok(first_address(host, &link, Some(Family::of(saved.address)))?.is_none())
}
