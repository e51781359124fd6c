//! The arguments of `connect`, `disconnect` and `check`.

use std::net::{Ipv4Addr, Ipv6Addr};

use clap::Args;
use clap_complete::ArgValueCandidates;
use model::Mac;
use networks::connect::endpoint_options::parse_mac;
use networks::connect::publish::Publish;
use networks::connect::target::Selector;

use super::candidates;
use super::parsers::{KeyValues, parse_args, parse_capabilities, parse_csv_options, unsupported};
use cni_runtime::cache::Object;

pub(super) const CONNECT_HELP: &str = "\
Options of the interface (--driver-opt):
  com.docker.network.endpoint.ifname        name of the interface
  com.docker.network.endpoint.macaddress    MAC address of the interface
  com.docker.network.endpoint.sysctls       comma-separated sysctls of the interface, like
                                            net.ipv4.conf.IFNAME.log_martians=1

For a sandbox, cnm writes resolv.conf and nsswitch.conf to /etc/netns/SANDBOX, where `ip netns exec`
finds them.

Examples:
  cnm sandbox create web && cnm connect bridge web
  cnm connect bridge web --ifname eth1 --args 'IP=10.90.0.9;IgnoreUnknown=1'
  cnm connect shop web -p 8080:80
  cnm connect bridge /proc/4711/ns/net";

/// The arguments of `connect`, `disconnect` and `check`.
#[derive(Debug, Clone, PartialEq, Args)]
pub(crate) struct AttachmentArguments {
    /// Name or ID of the network
    #[arg(add = ArgValueCandidates::new(candidates::networks))]
    pub(crate) network: String,
    /// Name or ID of a container, or name or path of a network namespace
    #[arg(add = ArgValueCandidates::new(candidates::sandboxes))]
    pub(crate) sandbox: String,
    /// Name of the interface in the container. Default: eth0, or the next free name (eth1, eth2, …). `disconnect` and
    /// `check` default to the connected interface
    #[arg(short, long, value_name = "NAME")]
    pub(crate) ifname: Option<String>,
    /// Arguments for the plugins: KEY=VALUE;KEY=VALUE. A plugin fails on an unknown key, unless you add
    /// IgnoreUnknown=1. `disconnect` and `check` default to the arguments given to `connect`
    #[arg(long, value_parser = parse_args)]
    pub(crate) args: Option<KeyValues>,
    /// Settings such as published ports, as JSON. Each setting must be enabled under "capabilities" in the network's
    /// configuration. `disconnect` and `check` default to the settings given to `connect`
    #[arg(long = "cap", value_name = "JSON", value_parser = parse_capabilities)]
    pub(crate) capabilities: Option<Object>,
    /// Container ID for the plugins. Default: the container's own ID. For a sandbox, the default is a hash of its
    /// path, as in cnitool
    #[arg(long)]
    pub(crate) id: Option<String>,
}

/// The arguments of `connect`.
#[derive(Debug, Clone, PartialEq, Args)]
pub(crate) struct ConnectArguments {
    #[command(flatten)]
    pub(crate) attachment: AttachmentArguments,
    /// Static IPv4 address of the container. Default: the next free address
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) ip: Option<Ipv4Addr>,
    /// Static IPv6 address of the container. Default: the next free address
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) ip6: Option<Ipv6Addr>,
    /// MAC address of the interface
    #[arg(long, value_name = "MAC", value_parser = parse_mac)]
    pub(crate) mac_address: Option<Mac>,
    /// Additional DNS name of the container in this network. Can be repeated
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub(crate) alias: Vec<String>,
    /// Publish a port on the host, like `docker run`: 8080:80, 127.0.0.1:8080:80, 53:53/udp, 8000-8009:80-89, or 80
    /// for any free port of the host. Can be repeated
    #[arg(short, long, value_name = "PORTS", value_parser = Publish::parse)]
    pub(crate) publish: Vec<Publish>,
    /// The network with the highest priority provides the container's default gateway. In a tie, the network that was
    /// connected first wins. Default: 0
    #[arg(long, value_name = "NUMBER", allow_negative_numbers = true)]
    pub(crate) gw_priority: Option<i32>,
    /// Option of the interface, see below. Can be repeated, or be a comma-separated list
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_csv_options)]
    pub(crate) driver_opt: Vec<KeyValues>,
    #[command(flatten)]
    unsupported: UnsupportedOptions,
}

/// The options of `docker network connect` and `docker run` that cnm does not support. Each option's error says what to
/// use instead.
#[derive(Debug, Clone, PartialEq, Args)]
struct UnsupportedOptions {
    #[arg(long, hide = true, value_parser = unsupported("give the other container an --alias"))]
    link: Option<!>,
    #[arg(long, hide = true, value_parser = unsupported("add the address in the sandbox: ip address add ADDRESS dev eth0"))]
    link_local_ip: Option<!>,
    #[arg(long, hide = true, value_parser = unsupported("use --alias"))]
    network_alias: Option<!>,
    #[arg(
        short = 'P',
        long,
        hide = true,
        num_args = 0..=1,
        default_missing_value = "true",
        require_equals = true,
        value_parser = unsupported("cnm does not know the image's ports, so name each port, as in -p 80")
    )]
    publish_all: Option<!>,
}

/// The arguments of `disconnect`.
#[derive(Debug, Clone, PartialEq, Args)]
pub(crate) struct DisconnectArguments {
    #[command(flatten)]
    pub(crate) attachment: AttachmentArguments,
    /// Delete cnm's record of the connection even if a plugin fails
    #[arg(short, long)]
    pub(crate) force: bool,
}

impl From<AttachmentArguments> for Selector {
    fn from(AttachmentArguments { network, sandbox, ifname, args, capabilities, id }: AttachmentArguments) -> Self {
        Self { network, sandbox, ifname, args, capabilities, id }
    }
}

impl AttachmentArguments {
    /// Fills in missing options from the environment variables that cnitool reads. `read_variable` looks up a
    /// variable's value.
    pub(super) fn fill_from_environment(
        &mut self,
        read_variable: &dyn Fn(&str) -> Option<String>,
    ) -> Result<(), String> {
        let read_variable = |name: &str| read_variable(name).filter(|value| !value.is_empty());
        if self.ifname.is_none() {
            self.ifname = read_variable("CNI_IFNAME");
        }
        if self.args.is_none() {
            let args = read_variable("CNI_ARGS").map(|text| parse_args(&text)).transpose();
            self.args = args.map_err(|error| format!("CNI_ARGS: {error}"))?;
        }
        if self.capabilities.is_none() {
            let capabilities = read_variable("CAP_ARGS").map(|text| parse_capabilities(&text)).transpose();
            self.capabilities = capabilities.map_err(|error| format!("CAP_ARGS: {error}"))?;
        }
        Ok(())
    }
}
