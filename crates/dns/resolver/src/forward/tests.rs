//! Tests of the choice between upstream servers. tokio's clock is paused, so times are exact, and waiting is instant.

use tokio::task::LocalSet;
use tokio::time::sleep;

use super::*;

const NOERROR: u8 = 0;
const SERVFAIL: u8 = 2;
const NXDOMAIN: u8 = 3;
const REFUSED: u8 = 5;

/// What a server does with a query.
#[derive(Clone, Copy)]
enum Server {
    /// The server responds with this code after this many milliseconds.
    Responds(u8, u64),
    /// The server's port is closed.
    Closed,
    Dead,
}
use Server::{Closed, Dead, Responds};

/// Two upstream servers.
#[derive(Default)]
struct Servers([Rc<Health>; 2]);

impl Servers {
    /// Forwards a query. Returns the number of the server whose response counts, and the time in tenths of a second.
    async fn ask(&self, servers: [Server; 2]) -> (Option<u8>, u128) {
        let attempt = |(number, (server, health)): (u8, (Server, &Rc<Health>))| {
            let exchange = Box::pin(async move {
                match server {
                    Responds(rcode, delay) => {
                        sleep(Duration::from_millis(delay)).await;
                        Ok(vec![number, 0, 0x80, rcode])
                    }
                    Closed => Err(io::ErrorKind::ConnectionRefused.into()),
                    Dead => std::future::pending().await,
                }
            });
            Attempt { rank: number.into(), exchange, health: Rc::clone(health) }
        };
        let start = Instant::now();
        let response = forward((1..).zip(servers.into_iter().zip(&self.0)).map(attempt).collect()).await;
        (response.map(|response| response[0]), start.elapsed().as_millis() / 100)
    }
}

/// Forwards one query to servers that were never asked.
async fn ask(servers: [Server; 2]) -> (Option<u8>, u128) {
    LocalSet::new().run_until(Servers::default().ask(servers)).await
}

#[tokio::test(start_paused = true)]
async fn the_first_server_decides_if_it_responds() {
    assert_eq!(ask([Responds(NOERROR, 500), Responds(NOERROR, 1)]).await, (Some(1), 5));
    assert_eq!(ask([Responds(NXDOMAIN, 500), Responds(NOERROR, 1)]).await, (Some(1), 5));
}

#[tokio::test(start_paused = true)]
async fn the_response_of_a_slow_server_counts() {
    assert_eq!(ask([Responds(NOERROR, 4900), Closed]).await, (Some(1), 49));
    assert_eq!(ask([Dead, Responds(NOERROR, 4900)]).await, (Some(2), 59));
    for other in [Dead, Responds(NXDOMAIN, 1), Responds(REFUSED, 1)] {
        assert_eq!(ask([Responds(NOERROR, 3000), other]).await, (Some(1), 30));
    }
}

#[tokio::test(start_paused = true)]
async fn a_failure_leads_to_the_next_server_at_once() {
    for first in [Closed, Responds(SERVFAIL, 1), Responds(REFUSED, 1)] {
        assert_eq!(ask([first, Responds(NOERROR, 1)]).await, (Some(2), 0));
        assert_eq!(ask([first, Responds(NXDOMAIN, 1)]).await, (Some(2), 0));
    }
    assert_eq!(ask([Responds(REFUSED, 1), Closed]).await, (Some(1), 0));
    assert_eq!(ask([Closed, Closed]).await, (None, 0));
    assert_eq!(ask([Dead, Dead]).await, (None, 60));
}

#[tokio::test(start_paused = true)]
async fn only_the_first_queries_wait_for_a_dead_server() {
    let servers = Servers::default();
    let test = async {
        assert_eq!(servers.ask([Dead, Responds(NOERROR, 1)]).await, (Some(2), 10));
        assert_eq!(servers.ask([Dead, Responds(NOERROR, 1)]).await, (Some(2), 0));
        assert_eq!(servers.ask([Dead, Responds(NXDOMAIN, 1)]).await, (Some(2), 29));
        sleep(Duration::from_secs(600)).await;
        assert_eq!(servers.ask([Dead, Responds(NXDOMAIN, 1)]).await, (Some(2), 1));
        assert_eq!(servers.ask([Dead, Responds(NOERROR, 1)]).await, (Some(2), 0));
    };
    LocalSet::new().run_until(test).await;
}

#[tokio::test(start_paused = true)]
async fn a_server_that_works_again_is_first_again_even_if_it_is_slower() {
    let (servers, both) = (Servers::default(), [Responds(NOERROR, 300), Responds(NOERROR, 1)]);
    let test = async {
        assert_eq!(servers.ask([Dead, Responds(NOERROR, 1)]).await, (Some(2), 10));
        sleep(TIMEOUT * 2).await;
        assert_eq!(servers.ask(both).await, (Some(2), 0));
        sleep(NEXT_SERVER_DELAY).await;
        assert_eq!(servers.ask(both).await, (Some(1), 3));
    };
    LocalSet::new().run_until(test).await;
}
