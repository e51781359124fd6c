//! Creates and configures the VXLAN or WireGuard device (the tunnel device) that carries pods' packets to other
//! Kubernetes nodes. Also finds the uplink, by which the tunnel's packets leave this node.
//!
//! The device has the node's gateway addresses, so that other nodes can ping this node even while it has no pods.

use std::fs::File;
use std::io::Read;
use std::net::IpAddr;

use agent_protocol::VXLAN_PORT;
use anyhow::{Context, bail, ensure};
use ipnet::IpNet;
use linux::Linux;
use model::errno::EOPNOTSUPP;
use model::interface::first_address;
use model::{
    Address, Change, Family, Kernel, KernelFeature, Link, LinkKind, LinkName, LinkSpec, Mac, Netns, Vxlan,
    network_group,
};
use wireguard::{KEY_SIZE, PublicKey, WireGuard};

use crate::node::{Advertisement, Mode, Node, TUNNEL_ADDRESS_ANNOTATION};

/// The network name with which cnm labels the tunnel device and the firewall rules that accept pod traffic. It is not
/// the name of a real network: cnm uses it only to find the device and the rules again.
///
/// The label must not be the pod network's name. The DEL of the node's last pod deletes everything that is labelled
/// with that name, and would then also delete the device and the rules.
pub(crate) const OWNER: &str = "cluster-nodes";
pub(crate) const VXLAN_DEVICE: &str = "vxpods";
pub(crate) const WIREGUARD_DEVICE: &str = "wgpods";
/// The VNI of the pods' VXLAN device.
pub(crate) const VNI: u32 = 245;
const WIREGUARD_PORT: u16 = 4796;

// The sizes of a tunnel packet's headers, in bytes.
const UDP_HEADER: u32 = 8;
const WIREGUARD_HEADER_AND_TAG: u32 = 32;

impl Advertisement {
    /// Returns the UDP port of the node's tunnel.
    #[must_use]
    pub fn tunnel_port(&self) -> u16 {
        self.port.unwrap_or(self.mode.default_port())
    }
}

impl Mode {
    /// The UDP port of the tunnel, unless the operator sets another.
    pub(crate) const fn default_port(self) -> u16 {
        if matches!(self, Self::Wireguard) { WIREGUARD_PORT } else { VXLAN_PORT }
    }

    pub(crate) const fn device(self) -> &'static str {
        if matches!(self, Self::Wireguard) { WIREGUARD_DEVICE } else { VXLAN_DEVICE }
    }

    /// Returns how many bytes the tunnel adds to each packet. `address` is this node's underlay address.
    pub(crate) const fn overhead(self, address: IpAddr) -> u32 {
        match self {
            Self::Wireguard => Family::of(address).ip_header_length() as u32 + UDP_HEADER + WIREGUARD_HEADER_AND_TAG,
            _ => Vxlan::overhead(address),
        }
    }
}

/// The link by which this node reaches the other nodes.
pub(crate) struct Uplink {
    pub(crate) link: Link,
    /// The source address of this node's tunnel packets.
    pub(crate) source: IpAddr,
    /// The node's addresses that are on this link, with their prefix lengths.
    pub(crate) addresses: Vec<IpNet>,
}

impl Uplink {
    /// Chooses the address from which this node sends its tunnel packets, and finds the link that has this address.
    /// `assigned` lists all addresses of the host, each with the index of its link.
    pub(crate) fn find(kernel: &mut Linux, node: &Node, assigned: &[(u32, IpNet)]) -> anyhow::Result<Self> {
        let mut assigned = assigned.to_vec();
        assigned.retain(|(_, net)| node.all_addresses().any(|address| address == net.addr()));
        let source = match node.chosen_address() {
            None => node.addresses[0],
            Some(annotated) if assigned.iter().any(|(_, net)| net.addr() == annotated) => annotated,
            // No interface has the address in the Node's annotation `cnm.dev/tunnel-address`, so assume that it belongs
            // to a NAT gateway. Send from one of the node's own addresses instead.
            Some(annotated) => {
                let source = node.addresses.iter().find(|address| address.is_ipv4() == annotated.is_ipv4());
                *source.with_context(|| {
                    format!(
                        "the annotation {TUNNEL_ADDRESS_ANNOTATION} is {annotated}, but this node has no address of \
                         that IP version; correct the annotation, or kubelet's --node-ip"
                    )
                })?
            }
        };

        let link = match assigned.iter().find(|(_, net)| net.addr() == source) {
            Some((index, _)) => kernel.link(Netns::Host, &LinkName::Index(*index))?,
            None => None,
        };
        let Some(link) = link else {
            bail!(
                "this node's address in Kubernetes is {source}, but no interface has that address; \
                 correct kubelet's --node-ip"
            );
        };

        // A node with several uplinks may have its address on lo. Its packets then leave by the default route.
        let link = if link.name == "lo" { kernel.default_link(Netns::Host)?.unwrap_or(link) } else { link };
        let addresses = assigned.into_iter().filter(|(index, _)| *index == link.index).map(|(_, net)| net).collect();
        Ok(Self { link, source, addresses })
    }
}

/// Returns the device with this name, if cnm has created it.
pub(crate) fn find(kernel: &mut Linux, name: &str) -> anyhow::Result<Option<Link>> {
    Ok(kernel.link(Netns::Host, &LinkName::Name(name.into()))?.filter(|link| link.group == network_group(OWNER)))
}

/// Whether cnm's tunnel device already has the gateway address of `pod_cidr`.
pub(crate) fn has_gateway(kernel: &mut Linux, pod_cidr: IpNet) -> anyhow::Result<bool> {
    for name in [VXLAN_DEVICE, WIREGUARD_DEVICE] {
        if let Some(tunnel) = find(kernel, name)? {
            let addresses = kernel.addresses(Netns::Host, tunnel.index)?;
            return Ok(addresses.iter().any(|address| Some(address.addr()) == first_address(pod_cidr)));
        }
    }
    Ok(false)
}

/// Deletes the device with this name, if cnm has created it.
pub(crate) fn delete(kernel: &mut Linux, name: &str) -> anyhow::Result<()> {
    let deletion = find(kernel, name)?.map(|link| Change::DeleteLink(LinkName::Index(link.index)));
    apply(kernel, deletion.as_slice()).map(drop)
}

/// Applies `changes` in the host's namespace, and continues if one fails. Returns the first error, or else the number
/// of changes.
pub(crate) fn apply(kernel: &mut Linux, changes: &[Change]) -> anyhow::Result<usize> {
    kernel.apply(Netns::Host, changes).into_iter().collect::<Result<(), _>>()?;
    Ok(changes.len())
}

/// Finds or creates the tunnel device that `mode` needs, and deletes another mode's device. A new device is down.
/// `address` is this node's underlay address. Only a VXLAN device uses `address`, `port` and `mac`.
pub(crate) fn create(kernel: &mut Linux, mode: Mode, address: IpAddr, port: u16, mac: Mac) -> anyhow::Result<Link> {
    // `underlay: 0` binds the device to no interface, and `group: None` means no multicast group.
    let vxlan = Vxlan { vni: VNI, port, local: address, group: None, underlay: 0, learning: false };
    let (kind, mac, unused_device) = match mode {
        Mode::Wireguard => (LinkKind::Other("wireguard".into()), None, VXLAN_DEVICE),
        _ => (LinkKind::Vxlan(vxlan), Some(mac), WIREGUARD_DEVICE),
    };
    let name = mode.device();
    if find(kernel, name)?.is_none_or(|link| link.kind != kind) {
        delete(kernel, name)?;
        let created = kernel.create(&LinkSpec { mac, group: network_group(OWNER), ..LinkSpec::new(name, kind) });
        let is_unsupported = created.as_ref().is_err_and(|error| error.errno == EOPNOTSUPP);
        ensure!(
            !is_unsupported || mode != Mode::Wireguard,
            "the kernel lacks {}; load that module on the node, or set MODE to vxlan, which does not encrypt",
            KernelFeature::Wireguard
        );
        ensure!(
            !is_unsupported,
            "the kernel lacks {}; run `modprobe vxlan` on the node, or boot a kernel that has it",
            KernelFeature::Vxlan
        );
        created?;
    }

    // The previous mode's device is deleted last, so the pods stay connected if the new device cannot be created.
    delete(kernel, unused_device)?;
    find(kernel, name)?.with_context(|| {
        format!("another program has deleted {name}, the pods' tunnel device; cnm creates it again by itself")
    })
}

/// Sets the WireGuard device's UDP port, and gives a new device a random private key. Returns the public key.
///
/// The private key is stored only in the kernel.
pub(crate) fn configure_wireguard(port: u16) -> anyhow::Result<PublicKey> {
    let mut socket = WireGuard::open()?;
    let settings = socket.read(WIREGUARD_DEVICE)?;
    if let Some(key) = settings.public_key {
        if settings.port != port {
            socket.configure(WIREGUARD_DEVICE, None, port)?;
        }
        return Ok(key);
    }

    let mut key = [0; KEY_SIZE];
    File::open("/dev/urandom").and_then(|mut file| file.read_exact(&mut key)).context("read /dev/urandom")?;
    socket.configure(WIREGUARD_DEVICE, Some(key), port)?;
    socket.read(WIREGUARD_DEVICE)?.public_key.context(
        "the kernel has not stored the WireGuard key; cnm tries again by itself; if this lasts, report it as a bug",
    )
}

/// Configures the tunnel device `link`, and returns the number of changes made.
///
/// Sets the MTU, brings the device up, and gives it the node's gateway addresses. A VXLAN device also gets the MAC
/// address `mac`.
pub(crate) fn configure(
    kernel: &mut Linux,
    link: &Link,
    mac: Mac,
    mtu: u32,
    pod_cidrs: &[IpNet],
) -> anyhow::Result<usize> {
    let name = || LinkName::Name(link.name.clone());
    let mut changes = Vec::new();
    if link.name == VXLAN_DEVICE && link.mac != Some(mac) {
        changes.push(Change::Mac(name(), mac));
    }
    if link.mtu != mtu {
        changes.push(Change::Mtu(name(), mtu));
    }
    if !link.up {
        changes.push(Change::Up(name(), true));
    }

    let gateways = Vec::from_iter(pod_cidrs.iter().copied().filter_map(first_address).map(IpNet::from));
    let existing = kernel.addresses(Netns::Host, link.index)?;
    // The kernel deletes the routes of a link together with its last address, so add addresses before deleting any.
    let missing = gateways.iter().filter(|gateway| !existing.contains(gateway));
    changes.extend(missing.map(|net| Change::AddAddress(name(), Address::without_dad(*net))));
    // Delete the gateway addresses of former pod subnets. They are recognised by their prefix length, /32 or /128, so
    // other addresses, such as the IPv6 link-local address, stay.
    let stale = existing.iter().filter(|net| net.prefix_len() == net.max_prefix_len() && !gateways.contains(net));
    changes.extend(stale.map(|net| Change::DeleteAddress(name(), Address::without_dad(*net))));
    apply(kernel, &changes)
}
