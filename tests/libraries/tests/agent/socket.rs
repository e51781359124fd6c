//! The socket for the plugin and `cnm overlay`, and the metrics.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::thread;

use agent_protocol::status::{Encryption, EndpointStatus, Host, Network, Status};
use agent_protocol::{Request, Response};
use model::Problem;
use overlay_agent::api::metrics;
use overlay_agent::api::socket::Server;
use overlay_agent::networks::{self, LinkSettings};
use serde_json::{Value, json};

use crate::block_on;
use crate::overlay::mac_of;

const CHECK: &str = r#"{"check": {"name": "web", "vni": 94, "port": 4789, "mtu": 1450, "subnets": ["10.94.0.0/16"],
                       "local": "192.0.2.7", "parts": ["10.94.7.0/24"]}}"#;

/// Sends a request as the plugin does, and returns the response.
fn send(path: &Path, request: &str) -> String {
    let mut socket = UnixStream::connect(path).expect("the agent accepts connections");
    socket.write_all((request.replace('\n', " ") + "\n").as_bytes()).expect("the agent reads the request");
    let mut response = String::new();
    BufReader::new(socket).read_line(&mut response).expect("the agent responds");
    response
}

#[test]
fn a_check_is_answered_by_the_layout_or_an_error() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("agent.sock");
    block_on(async {
        let mut server = Server::open(&path).unwrap();
        let client = thread::spawn(move || [send(&path, CHECK), send(&path, CHECK)]);
        let first = server.next().await;
        let Request::Admit(check) = &first.request else { panic!("{first:?}") };
        assert_eq!((check.vni, check.definition.name.as_str(), check.definition.mtu), (94, "web", 1450));
        assert_eq!(
            (check.local.to_string(), check.host_subnets[0].to_string()),
            ("192.0.2.7".into(), "10.94.7.0/24".into())
        );
        first.respond(Response::Accepted { firewall_layout: 2, host_subnets: None });
        let error = Problem { vni: Some(94), ..Problem::error("other MTU", "set mtu to 1400") };
        server.next().await.respond(Response::refused(error));
        let [accepted, refused] = tokio::task::spawn_blocking(|| client.join().unwrap()).await.unwrap();
        assert_eq!(accepted, "{\"firewallLayout\":2}\n");
        assert!(
            refused.starts_with(r#"{"error":{"#)
                && refused.contains(r#""msg":"other MTU","details":"set mtu to 1400""#)
        );
    });
}

#[test]
fn an_invalid_request_is_an_error() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("agent.sock");
    block_on(async {
        let _server = Server::open(&path).unwrap();
        for request in ["", "{", r#"{"forget": {}}"#, r#"{"check": {"vni": 94}}"#] {
            let path = path.clone();
            let response = tokio::task::spawn_blocking(move || send(&path, request)).await.unwrap();
            assert!(response.contains("does not understand the request"), "{request}: {response}");
        }
    });
}

#[test]
fn a_second_agent_ends_and_a_killed_one_is_replaced() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("agent.sock");
    block_on(async {
        let first = Server::open(&path).unwrap();
        let error = Server::open(&path).unwrap_err().to_string();
        assert!(error.contains("already running") && error.contains("systemctl stop"), "{error}");
        // The kernel releases the lock of a killed process, but the file of the socket stays.
        drop(first);
        assert!(path.exists());
        Server::open(&path).unwrap();
    });
}

/// Two hosts with one container each.
fn status() -> Status {
    let endpoint = |host: &str, address: [u8; 4]| EndpointStatus {
        host: host.into(),
        mac: mac_of(address.into()).to_string(),
        endpoint: networks::EndpointDetails {
            addresses: [address.into()].into(),
            names: vec!["web".into()],
            ..networks::EndpointDetails::default()
        },
    };
    let definition = LinkSettings {
        name: "web".into(),
        port: 4789,
        mtu: 1450,
        subnets: ["10.94.0.0/16".parse().expect("a subnet")].into(),
        encrypted: false,
    };
    Status {
        version: Some("0.2.0".into()),
        name: Some("one".into()),
        address: Some(([192, 0, 2, 7], 4794).into()),
        firewall_layout: 2,
        hosts: vec![Host {
            idle_networks: Default::default(),
            unacknowledged: false,
            key: None,
            name: "two".into(),
            address: ([192, 0, 2, 8], 4794).into(),
            alive: true,
            down: false,
            version: Some("0.2.0".into()),
            silence_seconds: 0.1,
            round_trip_seconds: Some(0.002),
            encryption: Some(Encryption::All),
            tunnel_addresses: [(94, [192, 0, 2, 8].into())].into(),
            subnets: ["10.94.8.0/24".parse().expect("a subnet")].into(),
            ports: Vec::new(),
        }],
        networks: vec![Network {
            vni: 94,
            definition,
            services: Vec::new(),
            free_addresses: None,
            endpoints: vec![endpoint("one", [10, 94, 7, 3]), endpoint("two", [10, 94, 8, 3])],
        }],
        refused_datagrams: [("WrongKey".to_owned(), 3)].into(),
        ..Status::default()
    }
}

#[test]
fn the_status_has_the_keys_that_cnm_reads() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("agent.sock");
    block_on(async {
        let mut server = Server::open(&path).unwrap();
        let client = thread::spawn(move || send(&path, r#"{"status": {}}"#));
        let pending = server.next().await;
        assert_eq!(pending.request, Request::Status {});
        pending.respond(Response::Status(status()));
        let response = tokio::task::spawn_blocking(|| client.join().unwrap()).await.unwrap();
        let container = |host: &str, mac: &str, address: &str| json!({"host": host, "mac": mac, "addresses": [address], "names": ["web"]});
        let expected = json!({
            "name": "one",
            "address": "192.0.2.7:4794",
            "subnets": [],
            "firewallLayout": 2,
            "hosts": [{
                "name": "two",
                "address": "192.0.2.8:4794",
                "alive": true,
                "down": false,
                "version": "0.2.0",
                "encryption": "all",
                "silenceSeconds": 0.1,
                "roundTripSeconds": 0.002,
                "tunnelAddresses": {"94": "192.0.2.8"},
                "subnets": ["10.94.8.0/24"],
            }],
            "networks": [{
                "vni": 94,
                "name": "web",
                "port": 4789,
                "mtu": 1450,
                "subnets": ["10.94.0.0/16"],
                "encrypted": false,
                "endpoints": [
                    container("one", "02:42:0a:5e:07:03", "10.94.7.3"),
                    container("two", "02:42:0a:5e:08:03", "10.94.8.3"),
                ],
            }],
            "problems": [],
            "version": "0.2.0", "sentBytes": 0,
            "receivedBytes": 0,
            "refusedDatagrams": {"WrongKey": 3},
        });
        assert_eq!(serde_json::from_str::<Value>(&response).unwrap(), expected);
    });
}

#[test]
fn metrics_are_served_by_http() {
    let host = cnm_tests::Host::new();
    let response = host.enter(|| {
        block_on(async {
            let directory = tempfile::tempdir().unwrap();
            let mut server = Server::open(&directory.path().join("agent.sock")).unwrap();
            let address = ([127, 0, 0, 1], 9094).into();
            metrics::serve(address, server.client()).unwrap();
            let read = thread::spawn(move || {
                let mut client = TcpStream::connect(address).unwrap();
                client.write_all(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
                let mut response = String::new();
                client.read_to_string(&mut response).unwrap();
                response
            });
            server.next().await.respond(Response::Status(status()));
            tokio::task::spawn_blocking(|| read.join().unwrap()).await.unwrap()
        })
    });
    assert!(response.starts_with("HTTP/1.1 200 OK\r\n"), "{response}");
    for line in [
        r#"overlay_agent_host_alive{host="two"} 1"#,
        r#"overlay_agent_host_round_trip_seconds{host="two"} 0.002"#,
        r#"overlay_agent_endpoints{network="web",host="one"} 1"#,
        r#"overlay_agent_refused_datagrams_total{reason="WrongKey"} 3"#,
        "overlay_agent_problems 0",
        "# EOF",
    ] {
        assert!(response.lines().any(|one| one == line), "{line} in {response}");
    }

    let page = include_str!("../../../../docs/monitoring.md");
    for metric in response.lines().filter_map(|line| line.strip_prefix("# TYPE overlay_agent_")?.split(' ').next()) {
        assert!(page.contains(&format!("`{metric}")), "{metric} is not documented");
    }
}
