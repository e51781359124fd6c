//! Compares both pictures with files. With `UPDATE_GOLDEN=1`, the test writes the files instead.

use std::fs;
use std::path::Path;

use agent_protocol::status::Status;
use diagnosis::services::{Service, find_services};
use serde_json::{Value, json};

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
    networks.iter_mut().for_each(|network| network.arrange(Length::Short));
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
    assert_eq!(count_paths(&image), [0, 0], "a container's problem is no broken path");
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

/// Returns the agent's entry for a host of the overlay `shop`.
fn host(number: u8) -> Value {
    json!({"name": format!("host{number}"), "address": format!("192.0.2.{number}:4794"), "alive": true,
        "silenceSeconds": 0, "roundTripSeconds": 0.0004, "tunnelAddresses": {"94": format!("192.0.2.{number}")}})
}

/// Returns the image that host1 draws if its agent reports these other `hosts` and `problems`.
fn draw_cluster(hosts: &[Value], problems: &[Value]) -> String {
    let endpoint = |host: &str, name: &str, address: &str, ports: &[u16]| {
        let ports: Vec<_> =
            ports.iter().map(|port| json!({"protocol": 6, "port": port, "target": format!("{address}:80")})).collect();
        json!({"host": host, "mac": "", "addresses": [address], "names": ["id", name], "ports": ports})
    };
    let endpoints = [
        endpoint("host2", "web2", "10.94.2.2", &[8080]),
        endpoint("host2", "db", "10.94.2.3", &[]),
        endpoint("host3", "worker", "10.94.3.2", &[]),
    ];
    let status = json!({
        "name": "host1", "address": "192.0.2.1:4794", "hosts": hosts,
        "networks": [{"name": "shop", "vni": 94, "port": 4789, "mtu": 1450, "subnets": [], "endpoints": endpoints}],
        "problems": problems,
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
        network("cache", "bridge", "10.80.0.0/24", vec![container("redis", &["10.80.0.2"], &[], &[]), second]),
        network("shop", "overlay", "10.94.0.0/16", vec![container("web1", &["10.94.1.2"], &["8080→80/tcp"], &[])]),
    ];
    networks[1].ports = texts(&["8080/tcp of all hosts → web1 (host1), web2 (host2)"]);

    let status = serde_json::from_value(status).unwrap();
    svg::draw(&cluster::hosts(&networks, &status, Length::Short), &networks, Length::Short)
}

/// Returns the numbers of working and of broken paths between hosts.
fn count_paths(image: &str) -> [usize; 2] {
    ["working", "broken"].map(|class| image.matches(&format!("<path class=\"{class}\"")).count())
}

/// The picture in the README.
#[test]
fn the_image_marks_this_host_and_has_the_containers_of_all_hosts() {
    let image = draw_cluster(&[host(2)], &[]);
    assert_golden("../../../../../../docs/cluster.svg", &image);
    assert_eq!(count_paths(&image), [1, 0]);
    assert_eq!(image.matches("<rect class=\"host local").count(), 1);
    assert_eq!(image.matches("<rect class=\"container").count(), 4);
}

#[test]
fn only_the_path_to_the_host_with_the_problem_is_broken() {
    let problem = json!({"vni": 94, "host": "host3", "details": "",
        "msg": "network shop (VNI 94): VXLAN packets do not pass between this host and host3 (192.0.2.3)"});
    let image = draw_cluster(&[host(2), host(3), host(4)], &[problem]);
    assert_golden("broken-path.svg", &image);
    assert_eq!(count_paths(&image), [2, 1]);
}

#[test]
fn the_path_to_a_silent_host_is_drawn_only_if_the_host_is_down() {
    for (is_down, paths, text) in [(false, [0, 0], "its agent is unreachable"), (true, [0, 1], "cut off from network")]
    {
        let mut silent = host(2);
        silent["alive"] = false.into();
        silent["down"] = is_down.into();
        let image = draw_cluster(&[silent], &[]);
        assert_eq!(count_paths(&image), paths, "{image}");
        assert!(image.contains(text), "{image}");
    }
}
