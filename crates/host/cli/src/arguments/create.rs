//! The arguments of `cnm network create`, which match `docker network create` and `podman network create`.

use std::net::IpAddr;

use clap::{Args, Command};
use clap_complete::ArgValueCandidates;
use cni_protocol::Error;
use cni_runtime::runtime::Runtime;
use ipnet::IpNet;

use super::candidates;
use super::parsers::{
    IpRange, parse_aux_address, parse_driver_option, parse_key_value, parse_range, parse_route, parse_scope,
    parse_subnet, unsupported,
};
use networks::create::CreateOptions;
use networks::new_network::{
    Driver, Families, IpamDriver, NewNetwork, Route, collect_options, option_help, parse_driver, parse_ipam_driver,
};

/// The text before the list of driver options in the help.
const INTRODUCTION: &str = "\
Without --subnet, the network gets the next free subnet of the pools in /etc/cni/cnm.toml:
  default-address-pools = [{ base = \"10.80.0.0/14\", size = 24 }]

The same file can set default options for new networks, separately for each driver:
  default-network-opts.bridge.mtu = \"1400\"

Driver options (-o). Names on one line are synonyms from Docker, podman and the CNI plugins.";

const EXAMPLES: &str = "\
Examples:
  cnm network create shop
  cnm network create --subnet 10.7.0.0/24 --ipv6 --internal db
  cnm network create -d macvlan -o parent=eth0 --subnet 192.168.7.0/24 office
  cnm network create -d macvlan -o parent=eth0 --ipam-driver dhcp home
  cnm network create -o com.docker.network.bridge.host_binding_ipv4=127.0.0.1 admin
  cnm network create -d overlay cluster      # the same command on each host
  cnm network create -d overlay --subnet 10.128.0.0/14 -o hostPrefix=26 many";

/// The arguments that only `--help` shows, so that `-h` fits a screen.
const RARE_ARGUMENTS: [&str; 7] =
    ["aux_address", "ipv4", "label", "route", "interface_name", "ipam_driver", "ipam_opt"];

/// Adds the list of driver options and the examples to the help of `create`.
pub(super) fn add_help(create: Command) -> Command {
    let create = RARE_ARGUMENTS.iter().fold(create, |create, id| create.mut_arg(id, |arg| arg.hide_short_help(true)));
    create
        .after_help(format!("`--help` has the driver options, and further flags.\n\n{EXAMPLES}"))
        .after_long_help(format!("{INTRODUCTION}\n{}\n{EXAMPLES}", option_help()))
}

/// The arguments of `create`.
#[derive(Debug, Clone, PartialEq, Args)]
pub(crate) struct CreateArguments {
    /// Name of the new network
    #[arg(value_name = "NETWORK")]
    pub(crate) name: String,
    /// Network driver: bridge, macvlan, ipvlan, overlay (or vxlan-overlay), or the name of another CNI plugin. With
    /// another plugin, -o sets that plugin's configuration keys
    #[arg(short, long, default_value = "bridge", value_parser = parse_driver, add = ArgValueCandidates::new(candidates::drivers))]
    pub(crate) driver: Driver,
    /// Subnet, like 10.7.0.0/24. Can be repeated; containers get an address from each subnet
    #[arg(long, value_delimiter = ',', value_parser = parse_subnet)]
    pub(crate) subnet: Vec<IpNet>,
    /// Address of the gateway. Default: the first address of the subnet
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',')]
    pub(crate) gateway: Vec<IpAddr>,
    /// Addresses for containers: 10.7.0.128/25, or 10.7.0.20-10.7.0.99. Default: the whole subnet
    #[arg(long, value_name = "RANGE", value_delimiter = ',', value_parser = parse_range)]
    pub(crate) ip_range: Vec<IpRange>,
    /// Address that no container gets, because another machine has it. Can be repeated
    #[arg(long, value_name = "NAME=ADDRESS", value_delimiter = ',', value_parser = parse_aux_address)]
    pub(crate) aux_address: Vec<(String, IpAddr)>,
    /// Whether containers get IPv4 addresses
    #[arg(long, value_name = "true|false", num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    pub(crate) ipv4: Option<bool>,
    /// Whether containers get IPv6 addresses
    #[arg(long, value_name = "true|false", num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    pub(crate) ipv6: Option<bool>,
    /// Restrict external access: do not route between this network and other networks
    #[arg(long)]
    pub(crate) internal: bool,
    /// Label for `cnm ls --filter label=KEY=VALUE`. Can be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_key_value)]
    pub(crate) label: Vec<(String, String)>,
    /// Driver option. Can be repeated
    #[arg(short, long = "opt", value_name = "KEY=VALUE", value_parser = parse_driver_option)]
    #[arg(add = ArgValueCandidates::new(candidates::options))]
    pub(crate) options: Vec<(String, Option<String>)>,
    /// Additional route for the containers. To block traffic to SUBNET, write unreachable, blackhole or prohibit as
    /// GATEWAY. Can be repeated
    #[arg(long, value_name = "SUBNET,GATEWAY[,METRIC]", value_parser = parse_route)]
    pub(crate) route: Vec<Route>,
    /// Name of the bridge, or of the parent interface for macvlan and ipvlan
    #[arg(long, value_name = "NAME")]
    pub(crate) interface_name: Option<String>,
    /// Disable container DNS, so that containers cannot resolve each other's names
    #[arg(long)]
    pub(crate) disable_dns: bool,
    /// Upstream DNS server, used instead of the host's DNS servers. Can be repeated
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',')]
    pub(crate) dns: Vec<IpAddr>,
    /// Succeed without changes if the network exists
    #[arg(long)]
    pub(crate) ignore: bool,
    /// How containers get addresses: default (from the subnet; also called host-local or host-local-ipam), dhcp (from
    /// the LAN's DHCP server), none (no addresses), or the name of another IPAM plugin
    #[arg(long, value_name = "DRIVER", default_value = "default", value_parser = parse_ipam_driver)]
    pub(crate) ipam_driver: String,
    /// Configuration key for the IPAM plugin. The value is a string or JSON. Can be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_key_value)]
    pub(crate) ipam_opt: Vec<(String, String)>,
    /// Accepted for compatibility with Docker. The driver determines the scope
    #[arg(long, hide = true, value_parser = parse_scope)]
    pub(crate) scope: Option<String>,
    /// Accepted for compatibility with Docker. Every network is attachable
    #[arg(long, hide = true)]
    attachable: bool,
    #[command(flatten)]
    unsupported: UnsupportedOptions,
}

impl CreateArguments {
    /// Splits the arguments into the description of the network and the remaining flags.
    pub(crate) fn into_request(self, runtime: &Runtime) -> Result<(NewNetwork, CreateOptions), Error> {
        let ipam_driver = IpamDriver::from_name(&self.ipam_driver);
        let new = NewNetwork {
            name: self.name,
            driver: self.driver,
            subnets: self.subnet.into_iter().map(Into::into).collect(),
            dhcp: ipam_driver == IpamDriver::Dhcp,
            internal: self.internal,
            dns: !self.disable_dns,
            dns_servers: self.dns,
            options: collect_options(runtime, self.options)?,
            labels: self.label.into_iter().collect(),
        };
        let flags = CreateOptions {
            families: Families { v4: self.ipv4, v6: self.ipv6 },
            ipam_driver,
            ipam_opt: self.ipam_opt,
            gateway: self.gateway,
            ip_range: self.ip_range,
            aux_address: self.aux_address,
            route: self.route,
            interface_name: self.interface_name,
            ignore: self.ignore,
            scope: self.scope,
        };
        Ok((new, flags))
    }
}

/// The options of Docker and podman that cnm does not support. Each option's error says what to use instead.
#[derive(Debug, Clone, PartialEq, Args)]
struct UnsupportedOptions {
    #[arg(long, hide = true, value_parser = unsupported("pass the network's options directly to this command"))]
    config_from: Option<!>,
    #[arg(
        long,
        hide = true,
        num_args = 0..=1,
        default_missing_value = "true",
        require_equals = true,
        value_parser = unsupported("run the complete command on each host, with all of the network's options")
    )]
    config_only: Option<!>,
    #[arg(
        long,
        hide = true,
        num_args = 0..=1,
        default_missing_value = "true",
        require_equals = true,
        value_parser = unsupported("use -o ingress=true instead; it works with any overlay network")
    )]
    ingress: Option<!>,
}
