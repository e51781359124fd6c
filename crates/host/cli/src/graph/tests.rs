//! Compares both pictures with files. With `UPDATE_GOLDEN=1`, the test writes the files instead.

use std::fs;
use std::path::Path;

use agent_protocol::status::Status;
use diagnosis::services::{Service, find_services};
use serde_json::json;

use super::{Container, GraphNetwork, cluster, svg, text};
use crate::output::{Length, Style};

fn texts(list: &[&str]) -> Vec<String> {
    list.iter().map(|text| (*text).to_owned()).collect()
}

fn container(name: &str, addresses: &[&str], ports: &[&str], problems: &[&str]) -> Container {
    let (addresses, ports, problems) = (texts(addresses), texts(ports), texts(problems));
    Container { name: name.into(), display_name: None, ifname: "eth0".into(), addresses, ports, problems }
}

/// Returns the services of containers that are given as lines of the DNS files.
fn services(lines: impl IntoIterator<Item = String>) -> Vec<Service> {
    find_services("shop", &Vec::from_iter(lines.into_iter().map(|line| resolver_client::Container::parse(&line))))
}

/// Returns sample networks: one with ports, services and problems, one whose file was deleted, one with many
/// containers, and two without containers.
fn networks() -> Vec<GraphNetwork> {
    let many = (0..30).map(|number| container(&format!("job{number:02}"), &[&format!("10.9.0.{number}")], &[], &[]));
    let mut many: Vec<Container> = many.collect();
    many[27].problems = texts(&["link vethabc on the host is down"]);
    let mut networks = vec![
        GraphNetwork {
            name: "shop".into(),
            driver: "bridge".into(),
            subnets: texts(&["10.80.0.0/24", "fd00:1234:5678:9abc::/64"]),
            containers: vec![
                container(
                    "web",
                    &["10.80.0.2", "fd00:1234:5678:9abc:1234:5678:9abc:def0"],
                    &["8080→80/tcp", "8443→443/tcp", "127.0.0.1:9000→9000/udp"],
                    &[
                        "portmap (CHECK): the published port 8080/tcp is missing, because another program has deleted the rules",
                    ],
                ),
                container("<b>&\"\u{1b}[31m", &["10.80.0.3"], &[], &[]),
                container("a-container-with-a-name-that-is-much-too-long", &["10.80.0.4"], &[], &[]),
            ],
            services: services(texts(&[
                "c1!starting 10.80.0.2 fd00::2 web,www,api,c1,hash",
                "@192.0.2.2/c2 10.80.0.9 fd00::9 web2,www,c2",
            ])),
            ..GraphNetwork::default()
        },
        GraphNetwork {
            name: "old".into(),
            containers: vec![container(
                "db",
                &["10.7.0.2"],
                &[],
                &["its network namespace was deleted: cnm prune old"],
            )],
            problems: texts(&["its file was deleted"]),
            ..GraphNetwork::default()
        },
        GraphNetwork { name: "jobs".into(), driver: "macvlan".into(), containers: many, ..GraphNetwork::default() },
        GraphNetwork {
            name: "empty".into(),
            driver: "overlay".into(),
            ports: texts(&["8080/tcp of all hosts → web1 (host1), web2 (host2)"]),
            ..GraphNetwork::default()
        },
        GraphNetwork {
            name: "new".into(),
            driver: "bridge".into(),
            subnets: texts(&["10.80.1.0/24"]),
            ..GraphNetwork::default()
        },
    ];
    networks.iter_mut().for_each(GraphNetwork::sort);
    networks.iter_mut().for_each(GraphNetwork::shorten);
    networks
}

#[track_caller]
fn assert_golden(file: &str, actual: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/graph/golden").join(file);
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        fs::write(&path, actual).unwrap();
    }
    assert_eq!(actual, fs::read_to_string(&path).unwrap_or_default(), "{file}; to accept the change: UPDATE_GOLDEN=1");
}

#[test]
fn the_text_fits_into_80_columns() {
    let text = text::draw(&networks(), Length::Short, Style::PLAIN);
    assert_golden("graph.txt", &text);
    let too_long: Vec<&str> = text.lines().filter(|line| line.chars().count() > 80).collect();
    assert!(too_long.is_empty(), "{too_long:?}");
    assert!(!text.contains('\u{1b}'));
}

#[test]
fn the_image_has_no_unescaped_names() {
    let image = svg::draw(&cluster::hosts(&networks(), &Status::default(), Length::Short), &networks(), Length::Short);
    assert_golden("graph.svg", &image);
    assert!(!image.contains("<b>") && !image.contains('\u{1b}'));
}

#[test]
fn a_short_list_of_services_keeps_those_that_are_not_ready() {
    let line = |number| {
        format!("c{number}{} 10.9.0.2  job{number},s{number},c{number},hash", if number == 99 { "!paused" } else { "" })
    };
    let networks = [GraphNetwork { services: services((1..=99).map(line)), ..GraphNetwork::default() }];
    let short = text::draw(&networks, Length::Short, Style::PLAIN);
    assert!(
        short.contains("job99 (paused but still used)") && short.ends_with("… 79 more services (--no-trunc)\n"),
        "{short}"
    );
    assert_eq!(text::draw(&networks, Length::Full, Style::PLAIN).matches("service s").count(), 99);
}

/// The picture in the README.
#[test]
fn the_image_has_all_hosts_and_a_broken_path() {
    let endpoint = |host: &str, name: &str, address: &str, ports: &[u16]| {
        let ports: Vec<_> =
            ports.iter().map(|port| json!({"protocol": 6, "port": port, "target": format!("{address}:80")})).collect();
        json!({"host": host, "mac": "", "addresses": [address], "names": ["id", name], "ports": ports})
    };
    let host = |number: u8| {
        json!({"name": format!("host{number}"), "address": format!("192.0.2.{number}:4794"), "alive": true,
            "silenceSeconds": 0, "roundTripSeconds": 0.0004, "tunnelAddresses": {"94": format!("192.0.2.{number}")}})
    };
    let endpoints = [
        endpoint("host2", "web2", "10.94.2.2", &[8080]),
        endpoint("host2", "db", "10.94.2.3", &[]),
        endpoint("host3", "worker", "10.94.3.2", &[]),
    ];
    let status = json!({
        "name": "host1", "address": "192.0.2.1:4794", "hosts": [host(2), host(3)],
        "networks": [{"name": "shop", "vni": 94, "port": 4789, "mtu": 1450, "subnets": [], "endpoints": endpoints}],
        "problems": [{"vni": 94, "host": "host3", "details": "",
            "msg": "network shop (VNI 94): VXLAN packets do not pass between this host and host3 (192.0.2.3)"}],
    });
    let network = |name: &str, driver: &str, subnet: &str, containers| GraphNetwork {
        name: name.into(),
        driver: driver.into(),
        subnets: texts(&[subnet]),
        containers,
        ..GraphNetwork::default()
    };
    let second = Container { ifname: "eth1".into(), ..container("web1", &["10.80.0.3"], &[], &[]) };
    let mut networks = [
        network("shop", "overlay", "10.94.0.0/16", vec![container("web1", &["10.94.1.2"], &["8080→80/tcp"], &[])]),
        network("cache", "bridge", "10.80.0.0/24", vec![container("redis", &["10.80.0.2"], &[], &[]), second]),
    ];
    networks[0].ports = texts(&["8080/tcp of all hosts → web1 (host1), web2 (host2)"]);

    let image = svg::draw(
        &cluster::hosts(&networks, &serde_json::from_value(status).unwrap(), Length::Short),
        &networks,
        Length::Short,
    );
    assert_golden("../../../../../../docs/cluster.svg", &image);
    assert_eq!(image.matches("<path class=\"broken\"").count(), 1);
    assert_eq!(image.matches("<rect class=\"container").count(), 5);
}
