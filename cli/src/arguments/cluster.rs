//! The arguments of `cnm cluster`.

use std::net::IpAddr;

use clap::Subcommand;

/// A command for the cluster.
#[derive(Debug, PartialEq, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Make this host the first one of a cluster, and print the command for the others
    ///
    /// Writes a new key to /etc/overlay-agent.toml, and starts overlay-agent.
    Init {
        /// Address by which the other hosts reach this one. Default: that of the default route
        #[arg(long, value_name = "IP")]
        address: Option<IpAddr>,
    },
    /// Add this host to a cluster
    ///
    /// Writes /etc/overlay-agent.toml, starts overlay-agent, waits for the other hosts, and tests the VXLAN port of
    /// each. You can run it again.
    Join {
        /// What `cnm cluster init` has printed. It contains the key. Default, or -: read it from standard input
        token: Option<String>,
    },
    /// Print the token with which other hosts join
    Token,
    /// List the hosts
    #[command(alias = "list")]
    Ls,
    /// Take this host out of its cluster, and free its host subnets
    ///
    /// Stops overlay-agent, and deletes its configuration and its state.
    Leave,
    /// Remove hosts that are down, and free their host subnets
    ///
    /// A host that still has the key becomes a member again when it returns. Rotate the key to exclude it.
    #[command(alias = "remove")]
    Rm {
        /// Names or addresses of the hosts
        #[arg(required = true, value_name = "HOST")]
        hosts: Vec<String>,
    },
}
