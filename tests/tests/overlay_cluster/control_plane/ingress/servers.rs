//! An ingress port beside a host's own server.

use std::net::{SocketAddr, TcpListener};

use cnm_tests::connectivity::{NamedServer, ask};
use cnm_tests::{Namespace, eventually};

use crate::control_plane::members::{Member, two_members};

fn listen(host: &Member, address: &'static str) -> TcpListener {
    let listener = host.enter(|| TcpListener::bind(address)).expect("a free port");
    listener.set_nonblocking(true).expect("a socket");
    listener
}

#[track_caller]
fn wait_for_container(client: &Namespace, address: &str) {
    let address: SocketAddr = address.parse().expect("an address");
    eventually(&format!("the container answers at {address}"), || match ask(client, address, false) {
        answer if answer.starts_with("web") => Ok(()),
        answer => Err(answer),
    });
}

#[track_caller]
fn assert_server_answers(client: &Namespace, address: &'static str, server: &TcpListener) {
    let _connection = client.enter(|| std::net::TcpStream::connect(address)).expect("a connection");
    eventually(&format!("the host's server has the connection to {address}"), || {
        server.accept().map_err(|error| error.to_string())
    });
}

#[test]
fn a_new_port_leaves_a_servers_address_also_through_a_restart() {
    let (first, mut second, lan) = two_members();
    first.cnm("network create -d overlay -o ingress=true shop");
    second.wait_for_network("shop");
    second.cnm("network create -d overlay shop");
    let local = listen(&second, "127.0.0.1:5432");
    let wildcard = listen(&second, "0.0.0.0:5433");
    let web = first.sandbox("web");
    let _server = NamedServer::start(&web, 80, "web");

    first.cnm("connect shop web -p 5432:80 -p 5433:80 -p 5434:80");
    for address in ["10.1.2.11:5432", "10.1.2.11:5434", "10.1.2.10:5433"] {
        wait_for_container(&lan.station, address);
    }
    assert_server_answers(&second, "127.0.0.1:5432", &local);
    assert_server_answers(&lan.station, "10.1.2.11:5433", &wildcard);
    second.wait_for_output("status", "listens at 127.0.0.1 on the ingress port 5432/tcp");

    let _late = listen(&second, "0.0.0.0:5434");
    second.wait_for_output("overlay", "port 5434/tcp, and gets no connections");
    wait_for_container(&lan.station, "10.1.2.11:5434");

    // At a boot, the agent may start before the server.
    drop(local);
    second.kill_agent();
    second.run("nft flush ruleset");
    second.start_agent();
    second.cnm("repair");
    wait_for_container(&lan.station, "10.1.2.11:5432");
    assert_server_answers(&second, "127.0.0.1:5432", &listen(&second, "127.0.0.1:5432"));
}

#[test]
fn an_engines_reservation_is_no_server() {
    let (mut first, second, lan) = two_members();
    first.cnm("network create -d overlay -o ingress=true shop");
    let (local, _) = first.connect("shop", "local");
    first.cnm("disconnect shop local");
    second.wait_for_network("shop");
    let web = second.sandbox("web");
    let _server = NamedServer::start(&web, 80, "web");

    // The agent finds the port only after it is reserved, as with podman.
    first.kill_agent();
    first.cnm(&format!("connect shop {} -p 8080:80", local.name()));
    let _reservation = listen(&first, "0.0.0.0:8080");
    second.cnm("connect shop web -p 8080:80");
    first.start_agent();

    wait_for_container(&lan.station, "10.1.2.10:8080");
    assert!(!first.cnm("overlay").contains("a server of this host"));
}
