//! How the traffic changes when containers come and go. The module `situations` explains the rows.

use serde_json::json;

use super::site::{Site, back, front};

const ONLY_ETH0: &str = "
    web      outside:80      outside:80  host
    outside  host:8080       web:80      outside
    host     127.0.0.1:8080  web:80      front
    outside  host:8081       closed";

pub(super) fn del_of_one_interface(site: &mut Site) {
    site.connect(front("web").ports(&["8080:80"]));
    let eth1 = || front("web.eth1").ports(&["8080:80", "8081:80"]);
    for second in [eth1(), eth1().only_ipv4(), front("web.eth1")] {
        site.connect(second);
        site.disconnect("web.eth1");
        site.expect_traffic(ONLY_ETH0);
    }

    site.connect(eth1());
    site.disconnect("web");
    site.expect(
        "web.eth1  outside:80      outside:80   host
         outside   host:8080       web.eth1:80  outside
         host      127.0.0.1:8080  web.eth1:80  front",
    );
}

pub(super) fn failed_add_of_one_interface(site: &mut Site) {
    site.connect(front("web").ports(&["8080:80"]));
    site.connect(back("db").ports(&["8082:80"]));

    let taken_address = json!({ "args": { "cni": { "ips": [site.address("web", 0)] } } });
    site.refuse(front("web.eth1").keys(&taken_address), "10.1.2.2");
    site.refuse(front("web.eth1").ports(&["8081:80", "8082:80"]).strict(), "published by another container");
    site.expect_traffic(ONLY_ETH0);
}

pub(super) fn gc(site: &mut Site) {
    site.connect(front("web").ports(&["8080:80"]));
    site.connect(front("web.eth1").ports(&["8081:80"]));
    site.connect(front("neighbour").ports(&["8082:80"]));
    site.connect(back("db").ports(&["8083:80"]).gateway_mode("routed").keys(&json!({ "snat": false })));

    site.collect(&["web.eth1", "neighbour"]);
    site.expect_traffic(ONLY_ETH0);
    site.expect_traffic(
        "outside  host:8082  closed
         outside  host:8083  db:80  outside",
    );
    site.collect(&["web", "db"]);
}

pub(super) fn del_of_one_network(site: &mut Site) {
    site.connect(front("web").ports(&["8080:80"]));
    site.connect(back("web.eth1").ports(&["8080:80"]));
    site.disconnect("web");
    site.expect(
        "outside   host:8080   web.eth1:80  outside
         web.eth1  outside:80  outside:80   host",
    );
}

/// A container waits for a used port, unless the runtime asks for an error.
pub(super) fn port_conflict(site: &mut Site) {
    site.connect(front("web").ports(&["8080:80"]));
    site.connect(front("neighbour").ports(&["host2:8081:80"]));
    site.refuse(front("second").ports(&["8080:80"]).strict(), "8080/tcp");
    site.refuse(front("second").ports(&["host2:8080:80"]).strict(), "8080/tcp");
    site.refuse(front("web.eth1").ports(&["8081:80"]).strict(), "8081/tcp");

    site.connect(front("second").ports(&["8080:80", "host:8081:81"]));
    site.expect(
        "outside  host:8080   web:80        outside
         outside  host:8081   second:81     outside
         outside  host2:8081  neighbour:80  outside",
    );

    site.disconnect("web");
    site.check();
    site.expect_traffic(
        "outside    host:8080  second:80  outside
         neighbour  host:8080  second:80  front",
    );
}

/// Packets pass iptables first, so conditions in nftables cannot take clients away from a port in iptables.
pub(super) fn port_shared_by_conditions(site: &mut Site) {
    site.connect(front("neighbour").ports(&["8080:80"]));
    site.connect(front("web").ports(&["8080:80"]).not_from("stranger").strict());
    if (site.setup.web.portmap, site.setup.others.portmap) == ("nftables", "iptables") {
        return site.expect("outside  host:8080  neighbour:80  outside");
    }
    site.expect(
        "outside   host:8080  web:80        outside
         stranger  host:8080  neighbour:80  stranger",
    );
}

/// A second ADD without a DEL replaces the ports.
pub(super) fn changed_ports(site: &mut Site) {
    let web = || front("web").gateway_mode("routed");
    site.connect(web().ports(&["8080:80"]).keys(&json!({ "snat": false })));
    site.publish_again(web().ports(&["8081:81"]));
    site.expect(
        "outside  host:8080  closed
         outside  web:80     closed
         outside  host:8081  web:81  outside
         outside  web:81     web:81  outside",
    );
}

pub(super) fn changed_backends(site: &mut Site) {
    site.connect(front("web").ports(&["8080:80"]).keys(&json!({ "ingressPolicy": "same-bridge" })));
    site.connect(back("db").ports(&["8081:80"]).gateway_mode("routed"));
    site.swap_backends();
    site.disconnect("web");
    site.expect_traffic(
        "outside  host:8080  closed
         outside  host:8081  db:80  outside",
    );
}
