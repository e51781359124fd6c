//! Containers with thousands of ports or names.

use std::net::SocketAddr;
use std::ops::Range;

use cnm_tests::cluster::{Agents, Family, Node};
use cnm_tests::connectivity::{NamedServer, ask};
use cnm_tests::{Conf, eventually};
use serde_json::{Value, json};

use super::ingress::portmap;
use super::{Container, Fabric};

/// Publishes a range of UDP ports on the hosts. Each container port is the host port minus 5,000.
fn range(ports: Range<u16>) -> Conf {
    let mapping = |port| json!({"hostPort": port, "containerPort": port - 5_000, "protocol": "udp"});
    portmap("overlay").with("runtimeConfig", json!({"portMappings": ports.map(mapping).collect::<Value>()}))
}

fn aliases(count: usize) -> Conf {
    let aliases: Value = (0..count).map(|number| format!("tenant-{number}.shop.example.com")).collect();
    Conf::new("dnsname", "overlay").with("runtimeConfig", json!({"aliases": aliases}))
}

#[test]
fn more_ports_than_fit_into_a_message_answer_on_another_host_and_hide_no_container() {
    assert_range_answers(11_499);
}

mod scale {
    #[test]
    fn ten_thousand_ports_answer_on_another_host_and_hide_no_container() {
        super::assert_range_answers(19_999);
    }
}

/// Publishes the ports from 10,000 to `last`, and connects another container afterwards.
fn assert_range_answers(last: u16) {
    let mut fabric = Fabric::<Agents>::with_hosts(2);
    fabric.conf = fabric.conf.clone().with("ingress", true);
    let containers = fabric.attach_everywhere();
    let (media, entry) = (&containers[0], fabric.host(2));
    fabric.host(1).add(&range(10_000..last + 1).prev_result(&media.result), &media.sandbox).succeeds();
    let later = fabric.attach(1, "later");

    eventually("the other host knows the range", || match entry.try_cnm("overlay").text() {
        text if text.contains(&format!("10000-{last}/udp")) => Ok(()),
        text => Err(text),
    });
    for port in [10_000, last] {
        let _server = NamedServer::start(&media.sandbox, port - 5_000, "media");
        let target = SocketAddr::new(entry.address(Family::V4, 0), port);
        eventually(&format!("port {port} answers"), || match ask(fabric.cluster.outside(), target, true) {
            answer if answer.starts_with("media") => Ok(()),
            answer => Err(answer),
        });
    }
    containers[1].sandbox.assert_reaches(later.ip);

    let refused = fabric.host(1).add(&range(30_000..50_001).prev_result(&later.result), &later.sandbox).fails();
    refused.assert_contains(&["20001 ports", "at most 20000"]);
}

#[test]
fn thousands_of_aliases_hide_no_container() {
    let fabric = Fabric::<Agents>::with_hosts(2);
    let containers = fabric.attach_everywhere();
    assert_aliases_hide_no_container(&fabric, &containers[0]);
}

/// Gives a container of the first host more aliases than fit into a message, and connects another one there.
pub(super) fn assert_aliases_hide_no_container(fabric: &Fabric<Agents>, large: &Container) {
    let named = aliases(3_000).prev_result(&large.result);
    fabric.host(1).add(&named, &large.sandbox).succeeds();
    eventually("the last alias arrives", || {
        let status = fabric.plane.status(fabric.host(2)).to_string();
        if status.contains("tenant-2999.") { Ok(()) } else { Err(format!("{} bytes", status.len())) }
    });

    let later = fabric.attach(1, "later");
    fabric.assert_tables_exact(&Vec::from_iter(fabric.cluster.hosts().map(Node::number)));
    let refused = fabric.host(1).add(&aliases(5_001).prev_result(&later.result), &later.sandbox).fails();
    refused.assert_contains(&["5001 aliases", "at most 5000"]);
    fabric.host(1).del(&named, &large.sandbox).succeeds_silently();
}
