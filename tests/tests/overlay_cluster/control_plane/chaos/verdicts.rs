//! Compares what `cnm trace` and `cnm status` say with the containers' real connections.

use std::net::{IpAddr, SocketAddr};

use cnm_tests::connectivity::ask_patiently;
use cnm_tests::trace::check_fault_is_shown;

use super::world::{Container, PORT, System, World};

/// A connection between two containers of one network.
struct Connection<'a> {
    client: &'a Container,
    server: &'a Container,
    address: IpAddr,
}

impl Connection<'_> {
    fn works(&self) -> bool {
        let answer = ask_patiently(&self.client.sandbox, SocketAddr::new(self.address, PORT), false);
        answer.split(' ').next() == Some(&self.server.endpoints.name)
    }
}

/// Checks on each host that cnm shows a fault, if a connection of the host's containers is broken.
pub(super) fn compare(world: &World) {
    for (machine, system) in world.systems() {
        let Some(broken) = find_broken(world, system) else { continue };
        let trace = format!("trace {} {}:{PORT}", broken.client.endpoints.name, broken.address);
        eprintln!("broken on {}: {trace}", machine.name);
        let outcome = check_fault_is_shown(&system.try_cnm(&trace), || system.try_cnm("status"), || broken.works());
        outcome.unwrap_or_else(|error| panic!("{}: {error}", machine.name));
    }
}

fn find_broken<'a>(world: &'a World, system: &'a System) -> Option<Connection<'a>> {
    let mut connections = Vec::new();
    for client in &system.containers {
        for server in world.containers().filter(|server| server.endpoints.name != client.endpoints.name) {
            for (network, addresses) in &server.endpoints.addresses {
                if client.endpoints.addresses.contains_key(network) {
                    connections.push(Connection { client, server, address: addresses[0] });
                }
            }
        }
    }
    connections.into_iter().find(|connection| !connection.works())
}
