//! The table of ways to break a connection. The rows with real firewall programs and container engines are in the test
//! program `neighbours`, and the rows with several hosts are in `overlay_cluster`.

mod iptables;
mod links;
mod nftables;
mod options;
mod routing;
mod servers;

use cnm_tests::Host;
use cnm_tests::trace::site::{BRIDGE, Site};
use cnm_tests::trace::{Outage, Shell};

const PTP: &str = "-d ptp -o ipMasq=true";
const MACVLAN: &str = "-d macvlan -o parent=eth0";

/// The host's end of the server's veth pair, in a shell script.
const SERVER_VETH: &str = r"$(ip -o link | sed -n 's/^[0-9]*: \([^@]*\)@.*link-netns server.*/\1/p')";

/// Makes a test of each row: `name: connection => outage;`. Fields of [`Setup`] may follow the connection.
macro_rules! rows {
    ($($name:ident: $connection:expr $(, $field:ident = $value:expr)* => $outage:expr;)*) => {
        $(#[test]
        fn $name() {
            super::Setup { $($field: $value,)* ..super::Setup::of($connection) }.check(&$outage);
        })*
    };
}
use rows;

/// The state of the host before an outage.
struct Setup<'a> {
    /// The arguments of `cnm trace`.
    connection: &'a str,
    /// The options of `cnm network create`.
    network: &'a str,
    /// A script that runs after the containers are connected.
    prepare: &'a str,
}

impl<'a> Setup<'a> {
    fn of(connection: &'a str) -> Self {
        Self { connection, network: BRIDGE, prepare: "" }
    }

    fn check(&self, outage: &Outage) {
        let host = Host::new();
        let site = Site::new(Shell::new(&host), self.network);
        site.shell.run(self.prepare);
        site.check(self.connection, outage);
    }
}

/// Returns the command line that runs `command` in a sandbox.
fn inside(sandbox: &str, command: &str) -> String {
    format!("ip netns exec {sandbox} {command}")
}
