//! CHECK for the plugin `bandwidth`: compares the kernel's qdiscs with the configured rate limits. Also accepts the
//! qdiscs that the reference plugin creates for the same configuration.
//!
//! A tbf qdisc can limit all traffic of a link. If the limit depends on subnets (`shapedSubnets`, `unshapedSubnets`),
//! an htb qdisc is needed: its filters sort the packets into a rate-limited class and an unlimited class.

use cni_protocol::Error;
use ipnet::IpNet;
use model::{
    Classification, Kernel, KernelNames, LIMITED_CLASS, LimitedTraffic, PacketAddress, Qdiscs, RateLimit, RootQdisc,
    Shaping, SubnetFilter,
};

use super::{find_host_veth, ifb};
use crate::errors::drift;

/// Checks that the kernel's qdiscs enforce an attachment's configured rate limits.
pub(in crate::resources) fn check(kernel: &mut dyn Kernel, shaping: &Shaping) -> Result<(), Error> {
    if shaping.is_unlimited() {
        return Ok(());
    }
    let host_veth = find_host_veth(kernel, shaping)?;
    let veth_qdiscs = kernel.qdiscs(host_veth.index)?;
    if let Some(limit) = shaping.ingress {
        check_root(&host_veth.name, &veth_qdiscs, limit, &shaping.limited, PacketAddress::Source)?;
    }
    let Some(limit) = shaping.egress else { return Ok(()) };
    let object = format!("ifb {} on the host", shaping.attachment.ifb_name());
    let Some(ifb) = ifb::find(kernel, &shaping.attachment)? else { return Err(drift(object, "is missing")) };
    if !ifb.up {
        return Err(drift(format!("ifb {} on the host", ifb.name), "is down"));
    }
    let ifb_qdiscs = kernel.qdiscs(ifb.index)?;
    check_root(&ifb.name, &ifb_qdiscs, limit, &shaping.limited, PacketAddress::Destination)?;
    let object = format!("link {} on the host", host_veth.name);
    match veth_qdiscs.ingress.and_then(|ingress| ingress.redirect) {
        Some(to) if to == ifb.index => Ok(()),
        Some(_) => Err(drift(object, format!("redirects incoming traffic elsewhere, not to {}", ifb.name))),
        None => Err(drift(object, format!("does not redirect incoming traffic to {}", ifb.name))),
    }
}

/// Checks that the root qdisc of the link `name` enforces the configured rate limit.
///
/// `address` says which address of a packet the qdisc's filters compare with their subnets: the source or the
/// destination.
fn check_root(
    name: &str,
    qdiscs: &Qdiscs,
    limit: RateLimit,
    limited: &LimitedTraffic,
    address: PacketAddress,
) -> Result<(), Error> {
    let object = format!("the queueing discipline of {name} on the host");
    // `classes()` is `None` if all traffic is limited.
    let result = match (&qdiscs.root, limited.classes()) {
        (RootQdisc::Default, _) => Err("is missing, so the bandwidth is not limited".into()),
        (RootQdisc::Other(kind), _) => Err(format!("is {kind}, which another program has created")),
        (RootQdisc::Tbf(bucket), None) => limit.compare(bucket),
        (RootQdisc::Htb { .. }, None) => check_classes(qdiscs, limit, LIMITED_CLASS),
        (RootQdisc::Tbf(_), Some(_)) => Err("has no classes for subnets".into()),
        (RootQdisc::Htb { filters, .. }, Some(Classification { subnets, subnet_class, default_class })) => {
            let unfiltered_subnet = subnets.iter().find(|subnet| !has_filter(filters, **subnet, subnet_class, address));
            check_classes(qdiscs, limit, default_class).and_then(|()| match unfiltered_subnet {
                Some(subnet) => Err(format!("has no filter for {subnet}")),
                None => Ok(()),
            })
        }
    };
    result.map_err(|difference| drift(object, difference))
}

/// Whether an htb qdisc has a filter that sorts the packets of `subnet` into `class`. The parameter `address` specifies
/// whether the filter should match the source or the destination address.
///
/// Even if `address` is `Source`, a filter on the destination address is accepted. The reference plugin creates such
/// filters for both directions of traffic.
fn has_filter(filters: &[SubnetFilter], subnet: IpNet, class: u16, address: PacketAddress) -> bool {
    filters.iter().any(|filter| {
        let matches_address = filter.address == address || filter.address == PacketAddress::Destination;
        filter.subnet == subnet.trunc() && filter.class == class && matches_address
    })
}

/// Checks that an htb qdisc's default class is `wanted`, and that its rate-limited class has the configured rate.
fn check_classes(qdiscs: &Qdiscs, limit: RateLimit, wanted: u16) -> Result<(), String> {
    let RootQdisc::Htb { default, classes, .. } = &qdiscs.root else { return Ok(()) };
    if *default != wanted {
        return Err(format!("has the default class 1:{default:x}, not 1:{wanted:x}"));
    }
    let Some(class) = classes.iter().find(|class| class.minor == LIMITED_CLASS) else {
        return Err(format!("lacks class 1:{LIMITED_CLASS:x}"));
    };
    if class.rate != limit.rate {
        return Err(format!("has the rate {}, not {} bytes per second", class.rate, limit.rate));
    }
    Ok(())
}
