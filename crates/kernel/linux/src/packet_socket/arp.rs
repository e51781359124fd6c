//! Asks the machines at a link which of them have some IPv4 addresses.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use model::{Kernel, KernelError, LinkName, Mac, Netns};
use smoltcp::wire::{ArpOperation, ArpPacket, ArpRepr, EthernetAddress};

use super::PacketSocket;
use crate::Linux;

/// How long the machines may take to answer.
const WAIT: Duration = Duration::from_millis(200);
/// The length of an ARP packet for IPv4 over Ethernet.
const LENGTH: usize = 28;

impl Linux {
    /// Sends an ARP probe (RFC 5227) for each address on a link of the host, and returns the answers. A probe has no
    /// source address, so it changes no machine's neighbour table. A link that is down gets no probes.
    pub fn ask_who_has(
        &mut self,
        link: u32,
        addresses: impl Iterator<Item = Ipv4Addr>,
    ) -> Result<BTreeSet<(Ipv4Addr, Mac)>, KernelError> {
        let sender = self.link(Netns::Host, &LinkName::Index(link))?.filter(|link| link.up);
        let Some(Mac(own_mac)) = sender.and_then(|link| link.mac) else { return Ok(BTreeSet::new()) };
        let failed = |error| KernelError::io(format!("send ARP probes on link {link}"), &error);
        let socket = PacketSocket::for_arp(link).map_err(failed)?;

        let mut packet = [0; LENGTH];
        for address in addresses {
            let probe = ArpRepr::EthernetIpv4 {
                operation: ArpOperation::Request,
                source_hardware_addr: EthernetAddress(own_mac),
                source_protocol_addr: Ipv4Addr::UNSPECIFIED,
                target_hardware_addr: EthernetAddress::default(),
                target_protocol_addr: address,
            };
            probe.emit(&mut ArpPacket::new_unchecked(&mut packet));
            socket.send(&packet, Mac(EthernetAddress::BROADCAST.0)).map_err(failed)?;
        }

        let mut answers = BTreeSet::new();
        let deadline = Instant::now() + WAIT;
        while Instant::now() < deadline
            && let Some((length, _)) = socket.receive(&mut packet, deadline).map_err(failed)?
        {
            if let Ok(ArpRepr::EthernetIpv4 {
                operation: ArpOperation::Reply,
                source_hardware_addr,
                source_protocol_addr,
                ..
            }) = ArpPacket::new_checked(&packet[..length]).and_then(|packet| ArpRepr::parse(&packet))
            {
                answers.insert((source_protocol_addr, Mac(source_hardware_addr.0)));
            }
        }
        Ok(answers)
    }
}
