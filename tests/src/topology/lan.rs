//! A LAN: a switch that connects the host's interface `eth0` with a router and another machine.

use std::cell::Cell;

use crate::{Host, Namespace, Sandbox};

/// A switch with three machines. Each has an `eth0` with an address in 10.1.2.0/24 and fd00:1:2::/64: the router (.1),
/// the test's host (.10) and another machine, the station (.20). The host's default routes lead to the router, on which
/// there are also the addresses 198.51.100.2 and 2001:db8:51::2.
#[derive(Debug)]
pub struct Lan {
    /// The switch; its bridge is `sw`.
    pub switch: Sandbox,
    /// The router.
    pub router: Sandbox,
    /// Another machine.
    pub station: Sandbox,
    cables: Cell<usize>,
}

/// Returns the addresses in both subnets whose last part is `last`.
fn addresses(last: u8) -> [String; 2] {
    [format!("10.1.2.{last}/24"), format!("fd00:1:2::{last}/64")]
}

impl Lan {
    /// Creates the LAN and connects the host to it.
    #[must_use]
    #[track_caller]
    pub fn new(host: &Host) -> Self {
        let [switch, router, station] = ["switch", "router", "station"].map(|name| host.sandbox(name));
        switch.run("ip link add sw type bridge forward_delay 0");
        switch.run("ip link set sw up");
        let lan = Self { switch, router, station, cables: Cell::new(0) };
        lan.connect(host, 10);
        lan.connect(&lan.router, 1);
        lan.connect(&lan.station, 20);
        for place in [&lan.router, &lan.station] {
            place.run("ip link set lo up");
        }
        for (address, gateway) in [("198.51.100.2/32", "10.1.2.1"), ("2001:db8:51::2/128", "fd00:1:2::1")] {
            let (family, flag) = if address.contains(':') { ("-6", "nodad") } else { ("-4", "") };
            lan.router.run(&format!("ip addr add {address} dev lo {flag}"));
            for place in [host as &Namespace, &lan.station] {
                place.run(&format!("ip {family} route add default via {gateway} dev eth0"));
            }
        }
        lan
    }

    /// Connects a namespace to the switch by a new interface `eth0`, whose addresses end in `last`.
    #[track_caller]
    pub fn connect(&self, place: &Namespace, last: u8) {
        let number = self.cables.get() + 1;
        self.cables.set(number);
        self.switch.run(&format!("ip link add port{number} type veth peer name eth0 netns {}", place.net_path()));
        self.switch.run(&format!("ip link set port{number} master sw up"));
        // While its link-local address is tentative, a machine cannot find neighbours for the packets that it forwards.
        place.set_sysctl("net/ipv6/conf/eth0/accept_dad", "0");
        place.run("ip link set eth0 up");
        self.switch.wait_until_up(&format!("port{number}"));
        for address in addresses(last) {
            let nodad = if address.contains(':') { "nodad" } else { "" };
            place.run(&format!("ip addr add {address} dev eth0 {nodad}"));
        }
    }
}
