//! The entry points for the fuzz target in `crates/dns/resolver/fuzz`. The unit tests call them with random input, too.

use std::io;
use std::rc::Rc;
use std::time::Duration;

use tokio::runtime::Builder;
use tokio::task::LocalSet;
use tokio::time::{Instant, sleep};

use crate::forward::{Attempt, Health, TIMEOUT, forward};
use crate::handler::lookup::{Lookup, Sender, look_up};
use crate::message::{Invalid, Query, Rcode, Transport};
use crate::network::NetworkIndex;

/// A query for the address of `web`.
const QUERY: &[u8] = b"\x12\x34\x01\0\0\x01\0\0\0\0\0\0\x03web\0\0\x01\0\x01";
/// The id with which the query is forwarded.
const FORWARDED_ID: [u8; 2] = *b"id";
/// The number of upstream servers.
const SERVERS: usize = 3;

thread_local! {
    /// A network with an alias that has a dot, and a name whose addresses do not fit into a datagram.
    static NETWORK: Rc<NetworkIndex> = {
        let mut network = NetworkIndex::new("shop");
        network.domain = Some("lan".to_owned());
        // Each line is `ID IPV4 IPV6 NAMES`. `@HOST/` marks a remote container. A local container's last name is the
        // hash that identifies its attachment, here `tag`.
        let remote = (0..100).map(|number| format!("@192.0.2.2/c{number} 10.1.3.{number} fd00::{number} a\n"));
        let old_lines = "";
        let new_lines = "c0 10.1.0.2 fd00::2 web,web.lan,a.b,tag\n".to_owned() + &remote.collect::<String>();
        network.replace_containers(old_lines, &new_lines);
        Rc::new(network)
    };
}

/// Handles arbitrary bytes as a container's query, once for UDP and once for TCP.
///
/// # Panics
/// If the response is too long, or does not belong to the query.
pub fn handle_message(message: &[u8]) {
    // 1232 bytes is the usual EDNS limit, which avoids IP fragmentation.
    for (transport, max_length) in [(Transport::Udp, 1232), (Transport::Tcp, 65_535)] {
        let query = match Query::parse(message, transport) {
            Ok(query) => query,
            Err(Invalid::NoQuery) => continue,
            Err(Invalid::Rejected(response)) => {
                assert!(response.len() <= message.len() && response[..2] == message[..2]);
                assert_eq!(Query::parse(&response, transport).err(), Some(Invalid::NoQuery));
                continue;
            }
        };
        let response = match look_up(&query, &[NETWORK.with(Rc::clone)], Sender::AtGateway([10, 0, 0, 1].into())) {
            Lookup::Response(response) => response,
            Lookup::NoName => query.response(Rcode::NXDOMAIN, &[]),
            Lookup::OtherRecords | Lookup::Unknown | Lookup::Pending => query.response(Rcode::SERVFAIL, &[]),
        };
        assert!(response.len() <= max_length);
        assert!(transport == Transport::Tcp || response.len() <= query.udp_size().into());
        assert_eq!(query.accept_response(query.id(), response.clone()), Some(response));
    }
}

/// Forwards queries to servers that send anything at any time, with a simulated clock.
///
/// For each query and server, the input has a delay byte (in units of 40 ms), a length byte, and the message. The upper
/// seven bits of the length byte are the message's length. Its lowest bit adds a valid response header.
///
/// # Panics
/// If a query takes too long, or the client gets a message that is not its response.
pub fn forward_queries(mut input: &[u8]) {
    let Ok(query) = Query::parse(QUERY, Transport::Udp).map(Rc::new) else { unreachable!("the query is valid") };
    let health: [Rc<Health>; SERVERS] = Default::default();
    let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().expect("a runtime");

    LocalSet::new().block_on(&runtime, async {
        while !input.is_empty() {
            let attempts = (0..SERVERS).map(|rank| simulate_server(&mut input, &query, rank, &health[rank])).collect();
            let start = Instant::now();
            let response = forward(attempts).await;
            // The resolver waits at most one second for a server before it also queries the next server.
            assert!(start.elapsed() <= TIMEOUT + Duration::from_secs(SERVERS as u64));
            if let Some(response) = response {
                assert_eq!(query.accept_response(query.id(), response.clone()), Some(response));
            }
        }
    });
}

/// Simulates an upstream server, whose delay and response are taken from the fuzzer's `input`.
fn simulate_server(input: &mut &[u8], query: &Rc<Query>, rank: usize, health: &Rc<Health>) -> Attempt {
    let [delay, length] = [(); 2].map(|()| input.split_off_first().copied().unwrap_or_default());
    let message = input.split_off(..input.len().min(usize::from(length / 2))).unwrap_or_default();
    // Half of the messages begin like a response, so that random input gets past the check of the id.
    let message = match message {
        // 0x81 sets the header flags QR (response) and RD.
        [rcode, rest @ ..] if length % 2 == 1 => [&FORWARDED_ID[..], &[0x81, *rcode], &QUERY[4..], rest].concat(),
        _ => message.to_vec(),
    };

    assert!(crate::message::answer_addresses(&message).len() * 15 <= message.len());
    let query = Rc::clone(query);
    let exchange = Box::pin(async move {
        sleep(Duration::from_millis(40) * delay.into()).await;
        query.accept_response(FORWARDED_ID, message).ok_or(io::ErrorKind::InvalidData.into())
    });
    Attempt { rank, exchange, health: Rc::clone(health) }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn arbitrary_client_messages_are_handled(random in vec(any::<u8>(), 0..80), at in 0..QUERY.len(), byte in any::<u8>()) {
            let mut changed = [QUERY, &random].concat();
            changed[at] = byte;
            [&random, &changed, &changed[..at]].into_iter().for_each(handle_message);
        }

        #[test]
        fn arbitrary_upstream_responses_are_handled(input in vec(any::<u8>(), 0..2000)) {
            forward_queries(&input);
        }
    }
}
