//! Clients that are harder to serve: they try IPv6 first, or route through a VPN.

use std::net::TcpListener;

use super::*;

/// Returns how often a client has repeated a SYN, which it does after a second.
fn repeated_syns(client: &Namespace) -> String {
    let counter = client.run("nstat --ignore --noupdate --zeros TcpExtTCPSynRetrans");
    counter.split_whitespace().nth(2).expect("a counter").to_owned()
}

#[test]
fn a_server_without_ipv6_refuses_a_dual_stack_client_at_once() {
    let (host, shop) = (Host::new(), Network::new("shop", 1));
    let replicas = ["a", "b"].map(|name| shop.attach(&host, name, &["api"]));
    let _listeners = replicas.each_ref().map(|one| one.sandbox.enter(|| TcpListener::bind(("0.0.0.0", PORT))).unwrap());
    let client = shop.attach(&host, "client", &[]);
    let [v4, v6] = resolve(&client.sandbox, "api.vip.internal").map(|address| SocketAddr::new(address, PORT));

    for _ in 0..5 {
        let stream = client.sandbox.enter(|| TcpStream::connect(&[v6, v4][..])).expect("a connection");
        assert_eq!(stream.peer_addr().unwrap(), v4);
    }
    assert_eq!(repeated_syns(&client.sandbox), "0");
}

#[test]
fn an_ipv6_connection_that_a_stopping_replica_refuses_reaches_another() {
    assert_refusal_is_retried(1);
}

#[test]
fn a_client_whose_rules_send_all_but_its_subnet_into_a_tunnel_reaches_the_service() {
    let (host, shop) = (Host::new(), Network::new("shop", 1));
    let _a = start_replica(&host, &shop, "a");
    let client = shop.attach(&host, "client", &[]);
    let before = resolve(&client.sandbox, "api.vip.internal");

    client.sandbox.run("ip link add tunnel up type veth peer name far");
    client.sandbox.run("ip link set far up");
    for (family, address, subnet) in
        [("-4", "10.2.0.2/32", "10.1.1.0/24"), ("-6", "fd00:2::2/128 nodad", "fd00:1:1::/64")]
    {
        client.sandbox.run(&format!("ip {family} address add dev tunnel {address}"));
        client.sandbox.run(&format!("ip {family} route add default dev tunnel table 51820"));
        client.sandbox.run(&format!("ip {family} rule add not fwmark 51820 lookup 51820"));
        client.sandbox.run(&format!("ip {family} rule add to {subnet} lookup main"));
    }

    for addresses in [before, resolve(&client.sandbox, "a.vip.internal")] {
        for (address, own) in addresses.into_iter().zip(client.addresses()) {
            for udp in [false, true] {
                assert_eq!(ask(&client.sandbox, SocketAddr::new(address, PORT), udp), format!("a {own}"));
            }
        }
    }
    shop.check(&host, &client).succeeds_silently();
}
