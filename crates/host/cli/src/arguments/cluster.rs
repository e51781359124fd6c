//! The arguments of `cnm cluster`.

use std::net::IpAddr;

use clap::Subcommand;

use super::parsers::unsupported;

/// A command for the cluster.
#[derive(Debug, PartialEq, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Create a cluster on this host, and print the command that other hosts run to join it
    ///
    /// Writes a new secret key for the cluster to /etc/overlay-agent.toml, and starts overlay-agent.
    Init {
        /// Address at which the other hosts reach this host, which NAT may translate. Default: the address of the
        /// interface that has the default route
        #[arg(long, value_name = "IP")]
        address: Option<IpAddr>,
        #[arg(long, hide = true, value_parser = unsupported("use --address"))]
        advertise_addr: Option<!>,
    },
    /// Add this host to a cluster
    ///
    /// Writes /etc/overlay-agent.toml, starts overlay-agent, waits for the other hosts, and tests each host's VXLAN
    /// port. It is safe to run the command again.
    Join {
        /// The token from `cnm cluster init`, which contains the cluster's secret key. If the token is omitted or is -,
        /// it is read from standard input
        token: Option<String>,
        #[arg(long = "token", hide = true, value_parser = unsupported("write only the token: cnm cluster join TOKEN"))]
        token_option: Option<!>,
    },
    /// Print the token that other hosts need to join the cluster
    Token,
    /// List the hosts
    #[command(alias = "list")]
    Ls,
    /// Take this host out of its cluster, and free its address ranges in the overlays
    ///
    /// Stops overlay-agent, and deletes its configuration and its state.
    Leave,
    /// Remove hosts that are down, and free their address ranges in the overlays
    ///
    /// If a host still answers pings, waits for up to a minute in case its agent is only restarting.
    ///
    /// A removed host stays out until it runs `cnm cluster join` again. It still has the cluster's secret key, so
    /// rotate the key if that machine leaves your control.
    #[command(alias = "remove")]
    Rm {
        /// Names or addresses of the hosts
        #[arg(required = true, value_name = "HOST")]
        hosts: Vec<String>,
    },
}
