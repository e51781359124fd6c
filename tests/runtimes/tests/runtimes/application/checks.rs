//! What must hold after each step of the application's life.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream};
use std::time::Duration;

use cnm_tests::{Namespace, Sandbox, try_eventually};
use serde_json::Value;

use super::site::{INTERNET, Setup, Site};
use crate::services::client::RESOLVER;

pub(super) const PUBLISHED: ([u8; 4], u16) = ([10, 1, 2, 10], 8080);

/// The number of requests in a check. They miss one of two replicas once in half a million checks.
const REQUESTS: usize = 20;

/// The running containers: the proxy, the two replicas and the database.
pub(super) struct Containers {
    inspections: Value,
    pub(super) sandboxes: [Sandbox; 4],
}

impl Containers {
    pub(super) fn address(&self, index: usize, network: &str) -> IpAddr {
        let address = &self.inspections[index]["NetworkSettings"]["Networks"][network]["IPAddress"];
        address.as_str().and_then(|address| address.parse().ok()).expect("an address")
    }
}

pub(super) fn connects(client: &Namespace, server: impl Into<SocketAddr>) -> bool {
    let server = server.into();
    client.enter(|| TcpStream::connect_timeout(&server, Duration::from_millis(300)).is_ok())
}

impl Site {
    pub(super) fn inspect(&self) -> Containers {
        let names = self.containers();
        let inspections: Value =
            serde_json::from_str(&self.engine(&format!("inspect {}", names.join(" ")))).expect("JSON");
        let open = |index: usize| {
            let state = &inspections[index]["State"];
            assert_eq!(state["Running"], true, "{}: {state}", names[index]);
            self.host.sandbox_of_process(names[index], state["Pid"].as_i64().expect("a process"))
        };
        Containers { sandboxes: [0, 1, 2, 3].map(open), inspections }
    }

    /// Sends requests from the office. Returns how many replicas have answered them with the database's row.
    pub(super) fn count_serving(&self) -> Result<usize, String> {
        let urls = format!("http://{}/cgi-bin/order ", SocketAddr::from(PUBLISHED)).repeat(REQUESTS);
        let finished = self.lan.station.try_run(&format!("timeout 25 busybox wget -Y off -qO- {urls}"));
        let text = finished.text();
        let replicas = Vec::from_iter(text.lines().filter_map(|line| line.strip_prefix("row ")));
        if replicas.len() < REQUESTS {
            return Err(text + &finished.error_text());
        }
        Ok(BTreeSet::from_iter(replicas).len())
    }

    /// Waits until the servers listen and both replicas are ready.
    pub(super) fn wait_for_replicas(&self) {
        let outcome = try_eventually(|| match self.count_serving()? {
            2 => Ok(()),
            _ => Err("only one replica answers".into()),
        });
        if let Err(reason) = outcome {
            let state = self.try_run("cnm graph; journalctl -n 40 -o cat -u docker -u 'cnm*' _TRANSPORT=stdout");
            panic!("{reason}\n{}{}", self.engine("ps --all"), state.text());
        }
    }

    pub(super) fn check(&self, step: &str) {
        eprintln!("checking after: {step}");
        self.wait_for_replicas();
        let containers = self.inspect();
        Self::check_front_names(&containers);
        self.check_routes_and_refusals(&containers);

        let status = self.try_run("cnm status");
        assert!(status.status.success(), "{}{}", status.text(), status.error_text());
    }

    pub(super) fn check_front_names(containers: &Containers) {
        let mut replicas = [1, 2].map(|index| containers.address(index, "front"));
        replicas.sort();
        for client in &containers.sandboxes[..3] {
            client.assert_resolves(RESOLVER, "app.front", &replicas);
        }
    }

    fn check_routes_and_refusals(&self, containers: &Containers) {
        let [proxy, first, second, db] = &containers.sandboxes;
        let internet = Ipv4Addr::from(INTERNET);
        let db_address = containers.address(3, "back");
        for replica in [first, second] {
            assert_eq!(replica.resolve(RESOLVER, "db"), Ok(vec![db_address]));
            assert_eq!(replica.resolve_in_order(RESOLVER, "www.example"), Ok(vec![internet.into()]));
            assert!(replica.query_tcp((internet, 443)).is_some(), "no way out: {}", replica.run("ip route"));
        }

        assert!(!connects(db, (internet, 443)), "the database has a way out");
        assert!(!connects(proxy, (db_address, 5432)), "the proxy reaches the database");
        assert_ne!(proxy.resolve(RESOLVER, "db"), Ok(vec![db_address]));
        if matches!(self.setup, Setup::Compose | Setup::Quadlets) {
            assert!(!connects(&self.lan.router, PUBLISHED), "a client outside the office reaches the proxy");
        }
    }
}
