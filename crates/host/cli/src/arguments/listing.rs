//! The command-line arguments of `cnm`'s subcommands that show networks: `ls`, `inspect` and `graph`.

use clap::Args;
use clap_complete::ArgValueCandidates;

use super::candidates;
use crate::filter::Filter;

pub(super) const FORMAT_HELP: &str = "\
Examples of --format:
  '{{.Name}}'                          one field of each network
  'table {{.Name}}\\t{{.Driver}}'       a table
  '{{json .}}'                         all fields";

/// The arguments of `ls`.
#[derive(Debug, Clone, Default, PartialEq, Args)]
pub(crate) struct ListArguments {
    /// Print only the IDs
    #[arg(short, long)]
    pub(crate) quiet: bool,
    /// List only matching networks. KEY is driver, id, label, name, scope, type (custom or builtin), dangling (true: no
    /// containers) or until (created before this time). Can be repeated
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = Filter::parse)]
    pub(crate) filter: Vec<Filter>,
    /// Print each network with a Go template
    #[arg(long, value_name = "TEMPLATE")]
    pub(crate) format: Option<String>,
    /// Print no headings
    #[arg(short, long)]
    pub(crate) noheading: bool,
    /// Print whole IDs
    #[arg(long)]
    pub(crate) no_trunc: bool,
}

/// The arguments of `inspect`.
#[derive(Debug, Clone, PartialEq, Args)]
pub(crate) struct InspectArguments {
    /// Names or IDs of the networks
    #[arg(required = true, value_name = "NETWORK", add = ArgValueCandidates::new(candidates::networks))]
    pub(crate) networks: Vec<String>,
    /// Print each network with a Go template
    #[arg(short, long, value_name = "TEMPLATE")]
    pub(crate) format: Option<String>,
    /// Print text instead of JSON
    #[arg(long, conflicts_with = "format")]
    pub(crate) pretty: bool,
    /// Accepted for compatibility with Docker. The output is always complete
    #[arg(short, long, hide = true)]
    verbose: bool,
}

/// The arguments of `graph`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
pub(crate) struct GraphArguments {
    /// Names or IDs of networks. Default: all networks, except built-in networks without containers
    #[arg(value_name = "NETWORK", add = ArgValueCandidates::new(candidates::networks))]
    pub(crate) networks: Vec<String>,
    /// Print an SVG image instead of text. The image also shows the other hosts of the cluster
    #[arg(long)]
    pub(crate) svg: bool,
    /// Show all containers, services and replicas, even in large networks
    #[arg(long)]
    pub(crate) no_trunc: bool,
}
