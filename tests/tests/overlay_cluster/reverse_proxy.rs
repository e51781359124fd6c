//! The proxy configurations of `docs/services.md`, with nginx and Caddy on two hosts.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use cnm_tests::cluster::{Agents, Cluster, Family, Node};
use cnm_tests::{Running, eventually};

const PAGE: &str = include_str!("../../../docs/services.md");
/// The published port of nginx when it chooses the replica itself.
const NGINX: u16 = 8080;
/// The published port of Caddy with the page's configuration.
const CADDY: u16 = 8090;
/// The published port of nginx when its upstream is the virtual address.
const UPSTREAM: u16 = 8100;
/// Like `UPSTREAM`, but without the page's header `Connection`, so that nginx keeps its connection.
const KEEPING: u16 = 8110;

/// Returns the page's code blocks in this language.
fn code_blocks(language: &str) -> Vec<&'static str> {
    PAGE.split("```").filter_map(|block| block.strip_prefix(language)).collect()
}

/// Starts nginx as a single process in a sandbox. `servers` is the content of the block `http`.
fn start_nginx(host: &Node, sandbox: &str, servers: &str) -> Running {
    host.require_program("nginx");
    let file = format!("/run/{sandbox}.conf");
    let directories = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|module| format!("{module}_temp_path /run/{sandbox}.tmp;"))
        .concat();
    let process = format!("daemon off; master_process off; pid /run/{sandbox}.pid; events {{}}");
    host.write_file(&file, format!("{process} http {{ access_log off; {directories} {servers} }}"));
    host.start("ip", &["netns", "exec", sandbox, "nginx", "-e", "stderr", "-c", &file])
}

/// Starts a web server that responds with this status, and with the name of its sandbox.
fn start_replica(host: &Node, sandbox: &str, status: u16) -> Running {
    start_nginx(host, sandbox, &format!("server {{ listen 8000; return {status} {sandbox}; }}"))
}

/// Gives a configuration the defaults of nginx 1.29.7 and later, which keeps its connections to an upstream.
fn with_keepalive(servers: &str) -> String {
    let servers = servers.replace("max_fails=0;", "max_fails=0; keepalive 32;");
    format!(r#"proxy_http_version 1.1; proxy_set_header Connection ""; {servers}"#)
}

fn start_caddy(host: &Node, sandbox: &str) -> Running {
    host.require_program("caddy");
    host.write_file("/run/Caddyfile", format!("{{\nadmin off\nauto_https off\n}}\n{}", code_blocks("caddyfile")[0]));
    let directories = "XDG_CONFIG_HOME=/run/caddy XDG_DATA_HOME=/run/caddy";
    let line = format!("netns exec {sandbox} env {directories} caddy run --config /run/Caddyfile");
    host.start("ip", &line.split(' ').collect::<Vec<_>>())
}

/// Sends 16 requests from outside of the cluster to the first host. Returns the distinct bodies with their statuses.
fn responses(cluster: &Cluster, family: Family, port: u16) -> BTreeSet<String> {
    let target = SocketAddr::new(cluster.host(1).address(family, 0), port);
    let urls = format!("http://{target}/ ").repeat(16);
    let line = format!(r"curl -qsg --noproxy * --fail-early --max-time 15 -w :%{{http_code}}\n {urls}");
    cluster.outside().try_run(&line).text().lines().map(str::to_owned).collect()
}

#[track_caller]
fn wait_for_responses(cluster: &Cluster, family: Family, port: u16, expected: &[&str]) {
    eventually(&format!("port {port} responds with {expected:?}"), || match responses(cluster, family, port) {
        responses if responses.iter().eq(expected) => Ok(()),
        responses => Err(format!("{responses:?}")),
    });
}

#[track_caller]
fn assert_only_api1(cluster: &Cluster, port: u16) {
    assert_eq!(Vec::from_iter(responses(cluster, Family::V4, port)), ["api1:200"]);
}

#[test]
fn nginx_and_caddy_follow_the_replicas_on_two_hosts() {
    let cluster = Cluster::with_hosts(2);
    let _agents = Agents::start(&cluster);
    let [first, second] = [1, 2].map(|number| cluster.host(number));
    let _sandboxes = [(first, "proxy"), (first, "caddy"), (first, "api1"), (second, "api2"), (second, "other")]
        .map(|(host, name)| host.sandbox(name));
    for (host, replica) in [(first, "api1"), (second, "api2")] {
        host.cnm("network create -d overlay --subnet 10.94.0.0/16 shop");
        host.cnm(&format!("connect shop {replica} --alias api"));
    }
    first.cnm(&format!("connect shop proxy -p {NGINX}:80 -p {UPSTREAM}:81 -p {KEEPING}:82"));
    first.cnm(&format!("connect shop caddy -p {CADDY}:80"));
    eventually("the first host knows api2", || {
        let lookup = first.try_run("ip netns exec proxy getent hosts api2.dns.podman.");
        if lookup.status.success() { Ok(()) } else { Err(lookup.error_text()) }
    });

    let _api1 = start_replica(first, "api1", 200);
    let api2 = start_replica(second, "api2", 200);
    let [upstream, resolving] = code_blocks("nginx")[..] else { panic!("two configurations of nginx") };
    let keeping = upstream.replace("80;", "82;").replace("proxy_set_header", "#");
    let keeping = keeping.replace("upstream api", "upstream kept").replace("//api", "//kept");
    let servers = [&upstream.replace("80;", "81;"), &keeping, resolving].concat();
    let _nginx = start_nginx(first, "proxy", &with_keepalive(&servers));
    let _caddy = start_caddy(first, "caddy");
    let wait_for_both_replicas = || {
        for port in [NGINX, CADDY, UPSTREAM] {
            wait_for_responses(&cluster, Family::V4, port, &["api1:200", "api2:200"]);
        }
    };
    wait_for_both_replicas();

    // A kept connection stays with its replica, whereas the page's configuration follows a drain.
    let [kept] = &Vec::from_iter(responses(&cluster, Family::V4, KEEPING))[..] else { panic!("one connection") };
    let (host, drained, other) = if kept == "api1:200" { (first, "api1", "api2") } else { (second, "api2", "api1") };
    host.cnm(&format!("drain {drained}"));
    assert_eq!(Vec::from_iter(responses(&cluster, Family::V4, UPSTREAM)), [format!("{other}:200")]);
    assert_eq!(Vec::from_iter(responses(&cluster, Family::V4, KEEPING)), [kept.as_str()]);
    host.cnm(&format!("drain --undo {drained}"));
    wait_for_both_replicas();

    // A replica is restarted, and another container starts in between.
    // Caddy has just resolved the name, so it still tries the replica's address.
    wait_for_responses(&cluster, Family::V4, CADDY, &["api1:200", "api2:200"]);
    second.cnm("disconnect shop api2");
    assert_only_api1(&cluster, CADDY);
    assert_only_api1(&cluster, NGINX);
    assert_only_api1(&cluster, UPSTREAM);
    second.cnm("connect shop other");
    second.cnm("connect shop api2 --alias api");
    wait_for_both_replicas();

    // A replica refuses connections, and then responds with errors.
    drop(api2);
    assert_only_api1(&cluster, NGINX);
    assert_only_api1(&cluster, CADDY);
    let _api2 = start_replica(second, "api2", 503);
    wait_for_responses(&cluster, Family::V4, CADDY, &["api1:200", "api2:503"]);
    assert_only_api1(&cluster, NGINX);

    // IPv6 clients need a network with IPv6. curl prints the status 000 if it cannot connect.
    assert_eq!(Vec::from_iter(responses(&cluster, Family::V6, NGINX)), [":000"]);
    for command in PAGE.lines().filter_map(|line| line.strip_prefix("cnm ")).filter(|line| line.contains("edge")) {
        first.cnm(command);
    }
    wait_for_responses(&cluster, Family::V6, 8081, &["api1:200"]);
}
