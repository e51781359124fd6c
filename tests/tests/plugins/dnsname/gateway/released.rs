//! Containers that a release has connected.

use std::net::UdpSocket;
use std::time::Duration;

use cnm_tests::{Conf, Host, Plugins, eventually};
use serde_json::json;

use super::{Container, Network, assert_finds, query, start_dnsmasq};

#[test]
fn containers_of_the_last_release_keep_their_names_and_port_53_stays_free() {
    let (host, web, released) = (Host::new(), Network::new("web", 1), Plugins::last_release());
    let sandbox = host.sandbox("old");
    let attached = host.call("ADD", &web.bridge, &sandbox).with_plugins(&released).run().result();
    let dns: Conf = web.dns.clone().prev_result(&attached).with("runtimeConfig", json!({ "gatewayOnly": true }));
    let result = web.call(&host, "ADD", &dns, &sandbox).with_plugins(&released).run().result();
    let old = Container { dns: dns.prev_result(&result), sandbox, result };

    // Reuse one UDP socket across the upgrade, as nginx does.
    let client = old.sandbox.enter(|| UdpSocket::bind("0.0.0.0:0")).expect("a socket");
    client.connect((web.servers[0], 53)).expect("connect");
    client.set_read_timeout(Some(Duration::from_millis(500))).expect("a timeout");
    let ask = |label: &str| {
        eventually(&format!("a response for {label}"), || {
            let mut buffer = [0; 512];
            let received = client.send(&query(label)).and_then(|_| client.recv(&mut buffer));
            let length = received.map_err(|error| error.to_string())?;
            let has_record = buffer[7] == 1 && buffer[13..length].starts_with(label.as_bytes());
            if has_record { Ok(()) } else { Err(format!("{:?}", &buffer[..length])) }
        });
    };
    ask("old");

    let new = web.attach(&host, "new", &[]);
    eventually("port 53 is free", || match host.run("ss -Hlntu sport = :53") {
        sockets if sockets.is_empty() => Ok(()),
        sockets => Err(sockets),
    });
    let _dnsmasq = start_dnsmasq(&host);
    ask("new");
    assert_finds(&old.sandbox, &web, &new);
    web.check(&host, &old).succeeds_silently();
}
