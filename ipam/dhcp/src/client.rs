//! The blocking DHCP client for one interface: acquires, renews and releases an address.

use std::io;
use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use linux::PacketSocket;
use model::Mac;
use serde::{Deserialize, Serialize};

use crate::binding::Binding;
use crate::clock::now;
use crate::formats::mac_string;
use crate::message::{ClientMessage, Kind, Options, REQUESTED_ADDRESS, SERVER_ID, ServerMessage};

/// The shortest time between two DHCPDISCOVERs. Without it, `-resendmax 0s` would flood the LAN.
const MIN_PAUSE: Duration = Duration::from_secs(1);

const BROADCAST: Mac = Mac([0xff; 6]);
/// The size of the receive buffer: the usual Ethernet MTU.
const MAX_PACKET: usize = 1500;
/// The pause before a DHCPREQUEST is sent again.
const REQUEST_PAUSE: Duration = Duration::from_secs(2);
/// How often a waiting client checks whether it was cancelled.
const CANCEL_INTERVAL: Duration = Duration::from_millis(250);

/// The DHCP client's timeouts, from the daemon's command line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Timeouts {
    /// How long to wait for the reply to a DHCPREQUEST (`-timeout`).
    pub(crate) reply: Duration,
    /// The longest pause before a DHCPDISCOVER is sent again (`-resendmax`). The first pause is one second, and each
    /// further pause is twice as long.
    pub(crate) max_pause: Duration,
    /// How long acquiring an address may take in total (`-resendtimeout`).
    pub(crate) total: Duration,
}

/// The addresses of a DHCP server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Server {
    #[serde(rename = "server")]
    pub(crate) ip: Ipv4Addr,
    /// The destination MAC address of packets for the server. It may belong to a relay.
    #[serde(rename = "serverMac", with = "mac_string")]
    pub(crate) mac: Mac,
}

/// The content of a DHCPACK: a lease that a server has granted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Ack {
    pub(crate) binding: Binding,
    pub(crate) server: Server,
    /// The start of the lease: when the request was sent, in seconds since the boot.
    pub(crate) since: i64,
}

/// The outcome of a DHCPREQUEST.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Reply {
    Accepted(Ack),
    /// The client must not use the address: the server has sent a DHCPNAK, or has answered a renewal with a different
    /// address.
    Refused,
    /// No server has replied in time.
    TimedOut,
}

/// Which DHCP server may acknowledge a DHCPREQUEST.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Responder {
    /// Only the server that has offered or granted the lease (states REQUESTING and RENEWING).
    ChosenServer,
    /// Any server (state REBINDING).
    AnyServer,
}

pub(crate) struct Client<'a> {
    pub(crate) socket: PacketSocket,
    pub(crate) mac: Mac,
    /// The random transaction id (`xid`) of the client's messages.
    pub(crate) id: u32,
    /// The DHCP options that the client sends in each message.
    pub(crate) options: &'a Options,
    /// A flag by which another thread aborts the wait for a server, with the error `Interrupted`.
    pub(crate) cancelled: Option<&'a AtomicBool>,
}

impl Client<'_> {
    /// Acquires a lease by DHCPDISCOVER and DHCPREQUEST, if possible for the address `wanted`.
    ///
    /// # Errors
    /// `TimedOut` if no server replies, `ConnectionRefused` if a server has refused the address that it offered. Other
    /// errors if the interface is down or deleted.
    pub(crate) fn acquire(&self, wanted: Option<Ipv4Addr>, timeouts: Timeouts) -> io::Result<Ack> {
        let start = Instant::now();
        let deadline = start + timeouts.total;
        let mut discover = self.options.clone();
        if let Some(address) = wanted {
            discover.insert(REQUESTED_ADDRESS, address.octets().to_vec());
        }

        let mut pause = MIN_PAUSE;
        let mut failure = io::ErrorKind::TimedOut;
        while Instant::now() < deadline {
            let next_attempt = (Instant::now() + pause).min(deadline);
            pause = (pause * 2).min(timeouts.max_pause).max(MIN_PAUSE);
            self.send(&self.message(Kind::Discover, start, &discover), BROADCAST)?;
            let is_offer = |offer: &ServerMessage| {
                offer.kind == Kind::Offer && offer.server().is_some() && !offer.address.is_unspecified()
            };
            let Some((offer, _)) = self.wait(next_attempt, is_offer)? else { continue };

            let server = offer.server().unwrap_or(offer.sender);
            let mut options = self.options.clone();
            options.insert(REQUESTED_ADDRESS, offer.address.octets().to_vec());
            options.insert(SERVER_ID, server.octets().to_vec());
            let request = self.message(Kind::Request, start, &options);
            let until = (Instant::now() + timeouts.reply).min(deadline);
            match self.request(&request, Server { ip: server, mac: BROADCAST }, Responder::ChosenServer, until)? {
                Reply::Accepted(ack) => return Ok(ack),
                Reply::Refused => failure = io::ErrorKind::ConnectionRefused,
                Reply::TimedOut => {}
            }
            // Pause until the next attempt. Unlike a sleep, this wait can be cancelled.
            self.wait(next_attempt, |_| false)?;
        }
        Err(failure.into())
    }

    /// Extends the lease of `address`, which `server` has given. The request is a unicast to `server`, or a broadcast
    /// if any server may acknowledge it.
    pub(crate) fn renew(
        &self,
        address: Ipv4Addr,
        server: Server,
        responder: Responder,
        timeout: Duration,
    ) -> io::Result<Reply> {
        let start = Instant::now();
        let is_unicast = responder == Responder::ChosenServer;
        let to = is_unicast.then_some(server.ip);
        let mac = if is_unicast { server.mac } else { BROADCAST };
        let request = ClientMessage { address: Some(address), to, ..self.message(Kind::Request, start, self.options) };
        Ok(match self.request(&request, Server { mac, ..server }, responder, start + timeout)? {
            // A DHCPACK for another address does not extend this lease.
            Reply::Accepted(ack) if ack.binding.address != address => Reply::Refused,
            reply => reply,
        })
    }

    /// Sends a DHCPRELEASE. Servers do not reply to it.
    pub(crate) fn release(&self, address: Ipv4Addr, server: Server) -> io::Result<()> {
        let mut options = self.options.clone();
        options.insert(SERVER_ID, server.ip.octets().to_vec());
        let message = self.message(Kind::Release, Instant::now(), &options);
        self.send(&ClientMessage { address: Some(address), to: Some(server.ip), ..message }, server.mac)
    }

    fn message<'a>(&self, kind: Kind, start: Instant, options: &'a Options) -> ClientMessage<'a> {
        let seconds = u16::try_from(start.elapsed().as_secs()).unwrap_or(u16::MAX);
        ClientMessage { kind, id: self.id, seconds, mac: self.mac, address: None, to: None, options }
    }

    fn send(&self, message: &ClientMessage<'_>, to: Mac) -> io::Result<()> {
        self.socket.send(&message.to_packet(), to)
    }

    /// Sends a DHCPREQUEST to `server.mac` repeatedly, until a reply arrives or `deadline` is reached.
    ///
    /// A DHCPNAK counts only if it comes from `server.ip`. Other servers on the LAN see a broadcast request, too, and
    /// an authoritative one refuses even a valid address that it has not assigned itself.
    fn request(
        &self,
        message: &ClientMessage<'_>,
        server: Server,
        responder: Responder,
        deadline: Instant,
    ) -> io::Result<Reply> {
        let is_reply = |reply: &ServerMessage| match reply.kind {
            Kind::Nak => reply.server().unwrap_or(reply.sender) == server.ip,
            Kind::Ack if reply.address.is_unspecified() => false,
            Kind::Ack if responder == Responder::AnyServer && message.address == Some(reply.address) => true,
            Kind::Ack => reply.server().is_none_or(|other| other == server.ip),
            _ => false,
        };

        let since = now();
        while Instant::now() < deadline {
            self.send(message, server.mac)?;
            let Some((reply, mac)) = self.wait((Instant::now() + REQUEST_PAUSE).min(deadline), is_reply)? else {
                continue;
            };
            if reply.kind == Kind::Nak {
                return Ok(Reply::Refused);
            }
            let server = Server { ip: reply.server().unwrap_or(server.ip), mac };
            let binding = Binding { address: reply.address, options: reply.options };
            return Ok(Reply::Accepted(Ack { binding, server, since }));
        }
        Ok(Reply::TimedOut)
    }

    /// Waits until `deadline` for a server's message that `wanted` accepts. Returns the message and its sender's MAC
    /// address.
    fn wait(
        &self,
        deadline: Instant,
        wanted: impl Fn(&ServerMessage) -> bool,
    ) -> io::Result<Option<(ServerMessage, Mac)>> {
        let mut buffer = [0; MAX_PACKET];
        loop {
            if self.cancelled.is_some_and(|cancelled| cancelled.load(Ordering::SeqCst)) {
                return Err(io::ErrorKind::Interrupted.into());
            }
            let until = (Instant::now() + CANCEL_INTERVAL).min(deadline);
            // A packet that is longer than the buffer is truncated, and then fails to parse.
            if let Some((length, sender)) = self.socket.receive(&mut buffer, until)?
                && let Some(message) = ServerMessage::parse(&buffer[..length.min(MAX_PACKET)], self.id).filter(&wanted)
            {
                return Ok(Some((message, sender)));
            }
            if Instant::now() >= deadline {
                return Ok(None);
            }
        }
    }
}

/// Converts an error of [`Client::acquire`] to a CNI error that names the interface and the likely cause.
pub(crate) fn explain(error: &io::Error, ifname: &str, timeouts: Timeouts) -> cni_protocol::Error {
    let seconds = timeouts.total.as_secs();
    match error.kind() {
        io::ErrorKind::TimedOut => cni_protocol::Error::internal(format!(
            "no DHCP server has answered on {ifname} for {seconds} seconds"
        ))
        .with_details(
            "check that the parent interface is on a LAN with DHCP, and that the switch allows extra MAC addresses",
        ),
        io::ErrorKind::ConnectionRefused => cni_protocol::Error::internal(format!(
            "the DHCP server on {ifname} has refused the address that it had offered"
        ))
        .with_details("try again; if it persists, see the server's log, and look for a second DHCP server on the LAN"),
        _ => cni_protocol::Error::internal(format!("cannot request a DHCP lease on {ifname}: {error}")),
    }
}
