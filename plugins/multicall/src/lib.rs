//! One executable for all plugins. It is installed with the name of each plugin, as a copy or a link, and runs the
//! plugin of that name.
//!
//! With one executable the download is small, and a network plugin calls `host-local` without a child process.

mod arena;

use std::path::Path;
use std::process::ExitCode;

pub use arena::Arena;
use cni_protocol::Plugin;
use plugin_process::{ChainedPlugin, NetworkPlugin, select_plugin, serve_by_name};

/// The IPAM plugins that network plugins call without a child process.
static BUILT_IN_IPAM: &[&(dyn Plugin + Sync)] = &[&host_local::HostLocal, &static_ipam::Static, &dhcp::Dhcp];

/// Runs the plugin that the file name in `argv[0]` selects, for example `bridge`. Returns the exit status for `main`.
pub fn run() -> ExitCode {
    let mut arguments = std::env::args_os();
    let program = arguments.next().unwrap_or_default();
    if arguments.next().is_some_and(|argument| argument == "daemon")
        && select_plugin(&["dhcp"], Path::new(&program)).is_some()
    {
        return dhcp::run_daemon(arguments);
    }

    let plugins: &[&dyn Plugin] = &[
        &NetworkPlugin::<bridge::Bridge>::new(BUILT_IN_IPAM),
        &NetworkPlugin::<macvlan::Macvlan>::new(BUILT_IN_IPAM),
        &NetworkPlugin::<ipvlan::Ipvlan>::new(BUILT_IN_IPAM),
        &NetworkPlugin::<vlan::Vlan>::new(BUILT_IN_IPAM),
        &NetworkPlugin::<ptp::Ptp>::new(BUILT_IN_IPAM),
        &NetworkPlugin::<dummy::Dummy>::new(BUILT_IN_IPAM),
        &NetworkPlugin::<tap::TapNetwork>::new(BUILT_IN_IPAM),
        &NetworkPlugin::<host_device::HostDevice>::new(BUILT_IN_IPAM),
        &NetworkPlugin::<host::Host>::new(BUILT_IN_IPAM),
        &NetworkPlugin::<vxlan_overlay::Overlay>::new(BUILT_IN_IPAM),
        &NetworkPlugin::<none::NoNetwork>::new(BUILT_IN_IPAM),
        &NetworkPlugin::<loopback::Loopback>::new(BUILT_IN_IPAM),
        &ChainedPlugin::<firewall::Firewall>::default(),
        &ChainedPlugin::<portmap::Portmap>::default(),
        &ChainedPlugin::<tuning::Tuner>::default(),
        &ChainedPlugin::<bandwidth::Limiter>::default(),
        &ChainedPlugin::<sbr::SourceRouter>::default(),
        &ChainedPlugin::<vrf::Vrf>::default(),
        &ChainedPlugin::<dnsname::DnsName>::default(),
        &host_local::HostLocal,
        &static_ipam::Static,
        &dhcp::Dhcp,
    ];
    serve_by_name(plugins)
}
