//! Which containers of a port get new connections, and which keep their open ones: during a rolling update, and during
//! an outage.

use std::io::ErrorKind;
use std::net::{Ipv6Addr, SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use cnm_tests::cluster::{Family, Node};
use cnm_tests::connectivity::{NamedServer, ask};
use cnm_tests::eventually;
use serde_json::json;

use crate::control_plane::ingress::PORT;
use crate::control_plane::ingress::faults::{create_network, port_of, start};
use crate::control_plane::ingress::{Service, answer, portmap};

/// Opens a connection. The client may repeat its SYN several times.
fn connect(service: &Service, target: SocketAddr) -> std::io::Result<TcpStream> {
    service.fabric.cluster.outside().enter(|| TcpStream::connect_timeout(&target, Duration::from_secs(20)))
}

/// Waits until the agent of a host knows how many ports are closed. Each container has one in each family.
#[track_caller]
pub(in crate::control_plane) fn wait_for_closed_ports(service: &Service, host: usize, count: usize) {
    eventually(&format!("{count} ports are closed"), || {
        let status = service.fabric.plane.status(service.fabric.host(host)).to_string();
        if status.matches(r#""closed":true"#).count() == count { Ok(()) } else { Err(status) }
    });
}

/// Waits until `cnm overlay` prints some words on a host.
#[track_caller]
fn wait_for_status(host: &Node, words: &str) {
    eventually(words, || match host.cnm("overlay") {
        status if status.contains(words) => Ok(()),
        status => Err(status),
    });
}

#[test]
fn only_containers_that_listen_get_connections_and_a_closing_one_keeps_its_own() {
    let mut service = Service::with_hosts(2);
    service.start(1, "old");
    let new = service.fabric.attach(2, "new");
    service.fabric.host(2).add(&portmap("overlay").prev_result(&new.result), &new.sandbox).succeeds();
    wait_for_closed_ports(&service, 1, 2);
    wait_for_status(service.fabric.host(1), "(h2, not listening)");
    for (host, family) in [(1, Family::V4), (2, Family::V4), (1, Family::V6), (2, Family::V6)] {
        service.assert_answers(host, family, false, &["old"]);
    }

    // The agent's probes of a listening port are not visible to the server.
    let listener = new.sandbox.enter(|| TcpListener::bind((Ipv6Addr::UNSPECIFIED, 80))).expect("a free port");
    listener.set_nonblocking(true).expect("a listener that does not block");
    wait_for_closed_ports(&service, 1, 0);
    assert_eq!(listener.accept().map(drop).map_err(|error| error.kind()), Err(ErrorKind::WouldBlock));

    let (client, server) = eventually("the new container gets a connection", || {
        let client = connect(&service, service.address(1, Family::V4)).map_err(|error| error.to_string())?;
        let (server, peer) = listener.accept().map_err(|error| error.to_string())?;
        if Some(peer.port()) == client.local_addr().ok().map(|address| address.port()) {
            Ok((client, server))
        } else {
            Err("an earlier one".into())
        }
    });
    drop(listener);
    wait_for_closed_ports(&service, 1, 2);
    service.assert_answers(1, Family::V4, false, &["old"]);
    std::io::Write::write_all(&mut &server, b"bye").expect("an open connection");
    client.set_read_timeout(Some(Duration::from_secs(20))).expect("a timeout");
    assert_eq!(answer(&mut { client }).expect("an open connection"), "bye");
}

/// The agent of the closing container is stopped, so that the other host learns nothing until it runs again.
#[test]
fn a_refused_connection_is_tried_again_once() {
    let mut service = Service::with_hosts(2);
    service.start(1, "stays");
    service.start(2, "closes");
    service.assert_answers(1, Family::V4, false, &["stays", "closes"]);
    service.assert_answers(1, Family::V6, false, &["stays", "closes"]);
    service.fabric.plane.kill(service.fabric.cluster.host(2));
    let (_, _container, server) = service.containers.pop().expect("a container");
    drop(server);

    for (family, set) in [(Family::V4, "ingress_retried4"), (Family::V6, "ingress_retried6")] {
        let target = service.address(1, family);
        let refused = (0..60).find_map(|_| connect(&service, target).err()).expect("the second reset arrives");
        assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);
        let retried = service.fabric.host(1).run(&format!("nft list set inet cnm {set}"));
        assert!(retried.contains(&service.fabric.cluster.outside_address(family).to_string()), "{retried}");
    }
}

#[test]
fn a_drained_container_gets_no_new_connections_until_it_is_connected_again() {
    let (mut agents, cluster) = create_network(2, "--subnet 10.94.0.0/16");
    let (entry, other) = (cluster.host(1), cluster.host(2));
    let (_stays, (server, leaves)) = (start(entry, "stays", [PORT]), start(other, "leaves", [PORT]));
    let assert_answers = |udp: bool, expected: &[&str]| {
        eventually(&format!("{expected:?} answer"), || {
            let mut names: Vec<String> = (0..40).map(|_| ask(cluster.outside(), port_of(entry), udp)).collect();
            names.iter_mut().for_each(|answer| answer.truncate(answer.find(' ').unwrap_or(answer.len())));
            names.sort();
            names.dedup();
            if names == expected { Ok(()) } else { Err(format!("{names:?}")) }
        });
    };
    assert_answers(false, &["leaves", "stays"]);
    let mut open = eventually("a connection to the container", || {
        let mut stream = cluster.outside().enter(|| TcpStream::connect(port_of(entry))).expect("a connection");
        stream.set_read_timeout(Some(Duration::from_secs(20))).expect("a timeout");
        let name = answer(&mut stream).expect("an answer");
        if name.starts_with("leaves") { Ok(stream) } else { Err(name) }
    });

    assert!(other.cnm("drain leaves").contains("leaves is drained in shop: it gets no new connections"));
    [false, true].into_iter().for_each(|udp| assert_answers(udp, &["stays"]));
    assert!(answer(&mut open).expect("an open connection").starts_with("leaves"));

    agents.restart(other);
    eventually("the new agent knows the drained container", || match agents.status(other).to_string() {
        status if status.contains(r#""drained":true"#) => Ok(()),
        status => Err(status),
    });
    wait_for_status(entry, "leaves (h2, drained)");

    drop(server);
    other.cnm("disconnect shop leaves");
    other.cnm(&format!(
        "connect shop leaves --cap {}",
        json!({"portMappings": [{"hostPort": PORT, "containerPort": 80}]})
    ));
    let _server = NamedServer::start(&leaves, 80, "leaves");
    assert_answers(false, &["leaves", "stays"]);

    other.cnm("drain leaves");
    assert_answers(false, &["stays"]);
    let warning = entry.try_cnm("drain stays").error_text();
    assert!(warning.contains(&format!("stays still gets connections for the port {PORT}/tcp")), "{warning}");
    entry.cnm("drain --undo stays");
    other.cnm("drain --undo leaves");
    assert_answers(false, &["leaves", "stays"]);

    let failed = entry.try_cnm("drain leaves");
    let words = "not connected to a network on this host";
    assert!(!failed.status.success() && failed.error_text().contains(words), "{failed:?}");
    drop(agents);
}

#[test]
fn open_connections_survive_an_outage_while_new_ones_avoid_the_host() {
    let mut service = Service::with_hosts(2);
    service.start(1, "near");
    service.start(2, "far");
    service.assert_answers(1, Family::V4, false, &["near", "far"]);
    let mut connections = service.open_connections(1);
    connections.retain(|(name, _)| name.starts_with("far"));
    assert!(!connections.is_empty());

    service.fabric.cluster.partition(&[1], &[2]);
    service.assert_answers(1, Family::V4, false, &["near"]);
    service.assert_answers(2, Family::V4, false, &["far"]);
    // Without its entry in connection tracking, this packet would get a reset from the other container.
    for (_, stream) in &mut connections {
        stream.set_read_timeout(Some(Duration::from_millis(50))).expect("a timeout");
        assert_eq!(answer(stream).map_err(|error| error.kind()), Err(ErrorKind::WouldBlock));
    }

    service.fabric.cluster.heal();
    service.assert_answers(1, Family::V4, false, &["near", "far"]);
    for (name, stream) in &mut connections {
        stream.set_read_timeout(Some(Duration::from_secs(60))).expect("a timeout");
        assert!(answer(stream).expect("an open connection").starts_with(&*name));
    }
}
