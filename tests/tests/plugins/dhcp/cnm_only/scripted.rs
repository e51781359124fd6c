//! A LAN whose DHCP server the test controls, and what the tests ask about it.

use cnm_tests::{AddResult, Conf, Host, Lan, Outcome, Running, Sandbox, eventually};

use crate::dhcp::network;
use crate::dhcp::server::Server;

pub(super) const LEASES: &str = "/run/cni/dhcp.sock.leases";
pub(super) const NETWORKS: &str = "/run/net.d";
/// The options for the duration of a lease, and for T1.
pub(super) const DURATION: u8 = 51;
pub(super) const T1: u8 = 58;

pub(super) struct Scripted {
    pub(super) server: Server,
    pub(super) lan: Lan,
    pub(super) host: Host,
}

impl Scripted {
    pub(super) fn new() -> Self {
        let host = Host::new();
        let lan = Lan::new(&host);
        Self { server: Server::start(&lan.router), lan, host }
    }

    /// Attaches a container to the macvlan network. Returns the configuration for CHECK, too.
    pub(super) fn attach(&self, name: &str) -> (Sandbox, Conf) {
        let network = network().version("1.1.0");
        let (sandbox, result): (Sandbox, AddResult) = self.host.attach(&network, name);
        (sandbox, network.prev_result(&result))
    }

    /// REPAIR, as `cnm repair --watch` calls it.
    pub(super) fn repair_host(&self, conf: &Conf, sandbox: &Sandbox) -> Outcome {
        self.host.call("REPAIR", &conf.clone().with("cnm.dev/host-only", true), sandbox).run()
    }

    /// Returns the command line of `cnm` with these arguments.
    pub(super) fn cnm_line(&self, arguments: &str) -> String {
        let directory = self.host.plugins().directory();
        format!("env NETCONFPATH={NETWORKS} CNI_PATH={directory} {directory}/cnm {arguments}")
    }

    #[track_caller]
    pub(super) fn cnm(&self, arguments: &str) -> String {
        self.host.run(&self.cnm_line(arguments))
    }

    /// Starts the daemon. `wrapper` is a command that executes it, like `env`.
    pub(super) fn start_daemon(&self, wrapper: &str, arguments: &str) -> Running {
        self.host.run("rm -f /run/cni/dhcp.sock");
        let command = format!("exec {wrapper} {}/dhcp daemon {arguments}", self.host.plugins().directory());
        let daemon = self.host.start("sh", &["-c", &command]);
        eventually("the daemon listens", || {
            let sockets = self.host.run("ss -xlH");
            if sockets.contains("/run/cni/dhcp.sock") { Ok(()) } else { Err(sockets) }
        });
        daemon
    }

    /// Returns the path of the only lease file.
    pub(super) fn lease_file(&self) -> String {
        let mut names = self.host.list_directory(LEASES);
        names.retain(|name| !name.ends_with(".new"));
        assert_eq!(names.len(), 1, "{names:?}");
        format!("{LEASES}/{}", names[0])
    }

    /// Waits until the log of a daemon that a plugin has started contains `text`.
    #[track_caller]
    pub(super) fn wait_for_log(&self, text: &str) {
        eventually(&format!("the daemon logs {text:?}"), || {
            let log = self.host.read_file("/run/cni/dhcp.sock.log").unwrap_or_default();
            if log.contains(text) { Ok(()) } else { Err(log) }
        });
    }

    #[track_caller]
    pub(super) fn wait_until_intact(&self, conf: &Conf, sandbox: &Sandbox) {
        let Self { host, .. } = self;
        eventually("CHECK succeeds", || match host.check(conf, sandbox) {
            outcome if outcome.status.success() => Ok(()),
            outcome => Err(outcome.stdout),
        });
    }
}

/// Waits until the IPv4 routes of a table are these lines of `ip route`.
#[track_caller]
pub(super) fn wait_for_routes(sandbox: &Sandbox, table: &str, expected: &[&str]) {
    eventually(&format!("the table {table} has the routes {expected:?}"), || {
        let routes = sandbox.try_run(&format!("ip -4 route show table {table}")).text();
        if routes.lines().map(str::trim).eq(expected.iter().copied()) { Ok(()) } else { Err(routes) }
    });
}
