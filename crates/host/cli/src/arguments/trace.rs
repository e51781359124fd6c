//! The arguments of `trace`.

use clap::{Args, value_parser};
use clap_complete::ArgValueCandidates;
use diagnosis::trace::Target;
use packet_trace::Forwarder;

use super::candidates;

pub(super) const TRACE_HELP: &str = "\
Examples:
  cnm trace web db:5432              from one container to another, with TCP
  cnm trace web api.vip.internal:80  through a virtual address to its replicas
  cnm trace web 192.0.2.53:53/udp    from a container to another machine, with UDP
  cnm trace 192.0.2.66 host:8080     from another machine to a published port
  cnm trace host web --size 1500     a large ping";

/// The arguments of `trace`.
#[derive(Debug, Clone, PartialEq, Args)]
pub(crate) struct TraceArguments {
    /// The client: a container, a Compose service (also as PROJECT/SERVICE), a pod (also as NAMESPACE/POD), a sandbox,
    /// an IP address, or the word host
    #[arg(add = ArgValueCandidates::new(candidates::sandboxes))]
    pub(crate) from: String,
    /// The server: anything that FROM accepts, or a DNS name. Add :PORT to test TCP, or :PORT/udp to test UDP. Without
    /// a port, cnm sends a ping
    #[arg(value_name = "TO[:PORT]", value_parser = Target::parse, add = ArgValueCandidates::new(candidates::sandboxes))]
    pub(crate) to: Target,
    /// Use IPv4. This is the default if both the client and the server have an IPv4 address
    #[arg(short = '4', long, conflicts_with = "ipv6")]
    pub(crate) ipv4: bool,
    /// Use IPv6
    #[arg(short = '6', long)]
    pub(crate) ipv6: bool,
    /// If the client is another machine: the interface of this host on which its packets arrive
    #[arg(short, long, value_name = "NAME")]
    pub(crate) interface: Option<String>,
    /// If the client has connected to an ingress port of another host: how that host passes the connection on. The
    /// trace on that host prints the value
    #[arg(long, value_name = "GATEWAY,ADDRESS", value_parser = parse_forwarder, conflicts_with = "interface")]
    pub(crate) via: Option<Forwarder>,
    /// The length of a ping or UDP packet, including its IP header. The packet is not fragmented
    #[arg(short, long, value_name = "BYTES", value_parser = value_parser!(u16).range(1..=65000))]
    pub(crate) size: Option<u16>,
    /// Print every step of the packet: routes, bridges, and each firewall rule and policy that applies
    #[arg(short, long)]
    pub(crate) verbose: bool,
}

fn parse_forwarder(argument: &str) -> Result<Forwarder, &'static str> {
    let (gateway, address) = argument.split_once(',').unwrap_or_default();
    match (gateway.parse(), address.parse()) {
        (Ok(gateway), Ok(ingress_address)) => Ok(Forwarder { gateway, ingress_address }),
        _ => Err("write two addresses, like 10.94.1.1,240.16.0.1"),
    }
}
