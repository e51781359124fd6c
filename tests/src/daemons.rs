//! Containers that need the daemons, for the tests of upgrades.

use std::net::{IpAddr, Ipv4Addr};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use crate::{Host, Lan, Namespace, Running, Sandbox, eventually};

/// The configuration of `overlay-agent`, for a host in a [`Lan`].
const AGENT_CONFIGURATION: &str = "seeds = [\"10.1.2.1\"]\ninsecure = true\n";
const RESOLVER: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 11));

/// A host in a LAN with a DHCP server, and a sandbox for each daemon.
#[derive(Debug)]
pub struct DaemonUsers {
    _server: Running,
    lan: Lan,
    /// The sandboxes for a bridge network with DNS, a macvlan network with DHCP, and an overlay.
    sandboxes: [Sandbox; 3],
}

impl DaemonUsers {
    /// Creates the LAN and the sandboxes, and writes `/etc/cni/overlay-agent.toml`.
    #[must_use]
    pub fn new(host: &Host) -> Self {
        let lan = Lan::new(host);
        let arguments = "--no-daemon --conf-file=/dev/null --port=0 --interface=eth0 --bind-interfaces --no-ping --user=root \
                         --dhcp-range=10.1.2.100,10.1.2.110,1h --dhcp-leasefile=/run/dnsmasq.leases --dhcp-authoritative";
        let server = lan.router.start("dnsmasq", &arguments.split(' ').collect::<Vec<_>>());
        host.write_file("/etc/cni/overlay-agent.toml", AGENT_CONFIGURATION);
        Self { _server: server, lan, sandboxes: ["web", "office", "shop"].map(|name| host.sandbox(name)) }
    }

    /// Connects the sandboxes. The closure `cnm` runs a cnm command line. `overlay-agent` must be running.
    pub fn connect(&self, cnm: impl Fn(&str) -> String) {
        cnm("create web");
        cnm("create -d macvlan --ipam-driver dhcp office");
        cnm("create -d overlay --subnet 10.94.0.0/16 shop");
        for sandbox in &self.sandboxes {
            cnm(&format!("connect {0} {0}", sandbox.name()));
        }
    }

    /// Runs `upgrade`, and checks that no DNS query fails meanwhile, also in `others`, and that the lease stays.
    ///
    /// # Panics
    /// If a query fails or the lease is lost.
    pub fn assert_undisturbed(&self, others: &[&Namespace], upgrade: impl FnOnce()) {
        let leases = || self.lan.router.read_file("/run/dnsmasq.leases").unwrap_or_default();
        let lease = eventually("the server saves the lease", || {
            Some(leases()).filter(|text| !text.is_empty()).ok_or_else(String::new)
        });
        let is_done = AtomicBool::new(false);
        thread::scope(|scope| {
            for sandbox in others.iter().copied().chain([&*self.sandboxes[0]]) {
                let is_done = &is_done;
                scope.spawn(move || {
                    while !is_done.load(Ordering::Relaxed) {
                        assert_eq!(sandbox.resolve_in_order(RESOLVER, "web").map(|addresses| addresses.len()), Ok(1));
                        #[expect(clippy::disallowed_methods, reason = "the pause between two queries")]
                        thread::sleep(Duration::from_millis(5));
                    }
                });
            }
            let upgraded = catch_unwind(AssertUnwindSafe(upgrade));
            is_done.store(true, Ordering::Relaxed);
            upgraded.unwrap_or_else(|panic| resume_unwind(panic));
        });
        assert_eq!(leases(), lease);
    }
}

/// Returns the daemons of a host: their names, and whether their binaries were deleted.
#[must_use]
pub fn list_daemons(processes: &[(i32, String)]) -> Vec<(&'static str, bool)> {
    let mut daemons = Vec::new();
    for name in ["cnm-resolver", "dhcp daemon", "overlay-agent"] {
        let is_daemon =
            |line: &str| line.split(' ').take(name.split(' ').count()).collect::<Vec<_>>().join(" ").ends_with(name);
        for (id, _) in processes.iter().filter(|(_, line)| is_daemon(line)) {
            let binary = std::fs::read_link(format!("/proc/{id}/exe")).unwrap_or_default();
            daemons.push((name, binary.to_string_lossy().ends_with(" (deleted)")));
        }
    }
    daemons
}
