//! Which traffic passes in which configuration.
//!
//! A row of [`Site::expect`] has a client, the address and port to which it connects, and the result: `closed`, or the
//! server that answers and the client address that the server sees. Each row holds for TCP and UDP, and for IPv4 and
//! IPv6. A row that ends with a backend's name holds only if `web`'s `portmap` uses that backend.
//!
//! | name | address |
//! |---|---|
//! | `host`, `host2` | the host's two addresses on its interface `eth0` |
//! | `outside`, `stranger` | two addresses of a machine behind `eth0`, which has routes to the containers |
//! | `front`, `back` | the gateways of the two networks |
//! | `web`, `web.eth1`, … | the container `web`'s interfaces `eth0` and `eth1`, and so on |

use serde_json::json;

use super::site::{Site, back, front};

pub(super) fn masquerading_and_published_ports(site: &mut Site) {
    site.connect(front("web").ports(&["8080:80", "host2:8081:81", "127.0.0.1:8082:81"]));
    site.connect(front("neighbour"));
    let traffic = "
        web        outside:80       outside:80    host
        web        neighbour:80     neighbour:80  web
        outside    host:8080        web:80        outside
        host       host:8080        web:80        host
        neighbour  host:8080        web:80        front
        neighbour  front:8080       web:80        front
        web        host:8080        web:80        front
        host       127.0.0.1:8080   web:80        front
        host       127.0.0.53:8080  127.0.0.53:8080  127.0.0.1
        neighbour  outside:8080     outside:8080  host
        outside    host2:8081       web:81        outside
        neighbour  host2:8081       web:81        front
        outside    host:8081        closed
        host       127.0.0.1:8082   web:81        front
        outside    host:8082        closed
        outside    web:81           web:81        outside";
    site.expect(traffic);

    site.filter_bridged_frames();
    site.expect_traffic(traffic);
}

pub(super) fn outbound_address(site: &mut Site) {
    let keys =
        json!({ "outboundAddressIPv4": site.address("host2", 0), "outboundAddressIPv6": site.address("host2", 1) });
    site.connect(front("web").keys(&keys));
    site.connect(back("db"));
    site.expect(
        "web  outside:80  outside:80  host2
         db   outside:80  outside:80  host",
    );
}

pub(super) fn masq_all_and_no_snat(site: &mut Site) {
    site.connect(front("web").ports(&["8080:80"]).keys(&json!({ "masqAll": true })));
    site.connect(back("db").ports(&["8081:80"]).keys(&json!({ "snat": false })));
    site.expect(
        "outside  host:8080       web:80  front
         web      host:8080       web:80  front
         host     127.0.0.1:8080  web:80  front
         outside  host:8081       db:80   outside
         host     127.0.0.1:8081  closed",
    );
}

pub(super) fn conditions(site: &mut Site) {
    site.connect(front("web").ports(&["8080:80"]).not_from("stranger"));
    site.expect(
        "outside   host:8080        web:80  outside
         stranger  host:8080        closed
         web       host:8080        web:80  front
         host      127.0.0.1:8080   web:80  front
         host      127.0.0.53:8080  127.0.0.53:8080  127.0.0.1",
    );
}

/// A client in one of the networks gets the container's address there. Other clients get the first network.
pub(super) fn two_networks(site: &mut Site) {
    site.connect(front("web").ports(&["8080:80"]));
    site.connect(back("web.eth1").ports(&["8080:80"]));
    site.connect(back("db"));
    site.expect(
        "outside  host:8080       web:80       outside
         host     127.0.0.1:8080  web:80       front
         db       host:8080       web.eth1:80  back
         web      outside:80      outside:80   host",
    );
}

pub(super) fn two_interfaces(site: &mut Site) {
    site.connect(front("web").ports(&["8080:80", "8081:80"]));
    site.connect(front("web.eth1").ports(&["8080:80", "8082:81"]));
    site.expect(
        "web       outside:80      outside:80   host
         web.eth1  outside:80      outside:80   host
         outside   host:8080       web:80       outside
         host      127.0.0.1:8080  web:80       front
         outside   host:8081       web:80       outside
         outside   host:8082       web.eth1:81  outside",
    );
}

/// Without `snat`, the kernel's own check for such packets is on, but it runs only after DNAT.
pub(super) fn forged_loopback_addresses(site: &mut Site) {
    site.connect(front("web").ports(&["127.0.0.1:8080:80"]).keys(&json!({ "snat": false })));
    site.route_loopback_addresses_to_host("outside", "host");
    site.expect("outside  127.0.0.1:8080  closed");

    site.connect(back("db").ports(&["127.0.0.1:8081:80"]));
    site.route_loopback_addresses_to_host("db", "back");
    site.expect(
        "host     127.0.0.1:8081   db:80  back
         outside  127.0.0.1:8081   closed
         db       127.0.0.1:8081   closed
         db       127.0.0.53:8080  closed",
    );
}

pub(super) fn forward_chain_that_drops(site: &mut Site) {
    site.drop_forwarded_packets();
    site.connect(front("web").ports(&["8080:80"]));
    site.connect(back("db"));
    site.expect(
        "web      outside:80  outside:80  host
         db       web:81      web:81      front
         outside  host:8080   web:80      outside
         outside  web:80      closed",
    );
}

/// The host drops forwarded packets, so that the policies must hold against the complete accept rules.
pub(super) fn ingress_policies(site: &mut Site) {
    site.drop_forwarded_packets();
    site.filter_bridged_frames();
    let same_bridge = json!({ "ingressPolicy": "same-bridge" });
    let isolated = json!({ "ingressPolicy": "isolated" });
    site.connect(front("web").ports(&["8080:80"]).keys(&same_bridge));
    site.connect(back("db").keys(&isolated));
    site.expect(
        "web      db:80       closed
         db       web:80      closed
         db       host:8080   closed
         outside  host:8080   web:80      outside
         db       outside:80  outside:80  host",
    );

    site.connect(front("neighbour").keys(&same_bridge));
    site.connect(back("cache").keys(&isolated));
    site.expect_traffic(
        "web  neighbour:80  neighbour:80  web
         db   cache:80      closed",
    );
}

pub(super) fn gateway_mode_nat(site: &mut Site) {
    site.drop_forwarded_packets();
    site.connect(front("web").ports(&["8080:80"]).gateway_mode("nat"));
    site.connect(back("db").gateway_mode("nat-unprotected"));
    site.expect(
        "web      outside:80  outside:80  host
         outside  host:8080   web:80      outside
         outside  web:80      closed
         db       web:80      closed
         db       host:8080   web:80      front
         outside  db:81       db:81       outside",
    );
}

/// cnm cannot apply conditions in the syntax of iptables at the container's address, so the port stays closed there.
pub(super) fn gateway_mode_routed(site: &mut Site) {
    site.drop_forwarded_packets();
    let routed = |name| front(name).gateway_mode("routed");
    site.connect(routed("web").ports(&["8080:80"]).not_from("stranger"));
    site.connect(routed("plain").ports(&["8081:80", "127.0.0.1:8082:81"]));
    site.connect(routed("no-snat").ports(&["host2:8083:80"]).keys(&json!({ "snat": false })));
    site.connect(routed("masq-all").ports(&["8084:80"]).keys(&json!({ "masqAll": true })));
    site.expect(
        "web       outside:80   outside:80   web
         outside   host:8080    web:80       outside
         outside   web:80       web:80       outside  nftables
         outside   web:80       closed                iptables
         stranger  web:80       closed
         outside   web:81       closed
         outside   plain:80     plain:80     outside
         outside   plain:81     closed
         outside   no-snat:80   no-snat:80   outside
         outside   no-snat:81   closed
         outside   masq-all:80  masq-all:80  outside",
    );
}

pub(super) fn trusted_interfaces(site: &mut Site) {
    let trusting = |name| front(name).gateway_mode("nat").keys(&json!({ "trustedInterfaces": ["eth0"] }));
    site.connect(trusting("web").ports(&["8080:80"]));
    site.connect(trusting("limited").ports(&["8081:80"]).not_from("stranger"));
    site.connect(back("db"));
    site.expect(
        "outside   web:80      web:80  outside
         outside   web:81      closed
         db        web:80      closed
         db        host:8080   web:80  front
         stranger  limited:80  closed
         db        limited:80  closed",
    );
}
