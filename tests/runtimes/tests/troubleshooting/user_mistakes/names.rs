//! Names that do not resolve.

use super::Engine::{Docker, Podman};
use super::{HostKind, Mistake, check_all, with_both_engines};

with_both_engines!(of_containers, of_services, of_shared_namespaces, of_other_machines);

#[test]
fn docker_with_resolved() {
    check_all(Docker, HostKind::Resolved, with_upstream_servers());
}

#[test]
fn podman_with_resolved() {
    check_all(Podman, HostKind::Resolved, with_upstream_servers());
}

/// Returns the mistakes whose explanation depends on the host's DNS server.
fn with_upstream_servers() -> Vec<Mistake> {
    of_containers().into_iter().filter(|mistake| mistake.to == "wbe:80").chain(of_other_machines()).collect()
}

const IN_SHOP: &str = "--network shop";

fn shop(to: &'static str) -> Mistake {
    Mistake::connecting("app", to).network("shop", "")
}

fn of_containers() -> Vec<Mistake> {
    let service = |project: &str, name: &str| {
        let labels = format!("--label com.docker.compose.project={project} --label com.docker.compose.service={name}");
        format!("{labels} --network {project} --network-alias {name}")
    };
    vec![
        Mistake::connecting("app", "web:80")
            .app("")
            .web("", "80")
            .says(&["has no DNS"])
            .then_check("test $(engine exec app busybox grep -c ^nameserver /etc/resolv.conf) = 1"),
        shop("web:80").app(IN_SHOP).web("", "80").says(&["web is in the network", "network shop"]),
        shop("web:80").app(IN_SHOP).web(IN_SHOP, "80").after("engine stop web").says(&["web is not running"]),
        // The new network has the options of the old one.
        Mistake::connecting("app", "web:80")
            .network("shop", "--disable-dns -o isolate=strict")
            .app(IN_SHOP)
            .web(IN_SHOP, "80")
            .says(&["has no DNS"])
            .then_check("test $(engine network ls --format '{{.Options}}' | grep -c isolate:strict) = 2")
            .only_with(Podman),
        // The server must not join the client's network, which is open to all containers.
        Mistake::connecting("app", "web:80")
            .network("shop", "")
            .network("back", "--disable-dns -o isolate=strict")
            .app(IN_SHOP)
            .web("--network back", "80")
            .then_check("test $(engine network ls --format '{{.Options}}' | grep -c isolate:strict) = 2")
            .only_with(Podman),
        shop("wbe:80").app(IN_SHOP).web(IN_SHOP, "80").says(&["no container in the network shop has that name"]),
        shop("web:80")
            .app("--network host")
            .web("--network shop -p 8080:80", "80")
            .says(&["app uses the host's network"]),
        // podman lists the containers of a namespace in /etc/hosts.
        shop("web:80")
            .app(IN_SHOP)
            .web("--network container:app", "80")
            .says(&["share one network namespace"])
            .only_with(Docker),
        Mistake::connecting("front/proxy", "api:80")
            .network("front", "")
            .network("back", "")
            .container("front-proxy-1", &service("front", "proxy"), None)
            .container("back-api-1", &service("back", "api"), Some("80"))
            .says(&["back-api-1 is in the network back", "network front"]),
        shop("web:80")
            .app("--network shop --add-host web:198.51.100.77")
            .web(IN_SHOP, "80")
            .says(&["/etc/hosts resolves web to 198.51.100.77"]),
    ]
}

fn of_services() -> Vec<Mistake> {
    const REPLICA: &str = "--network shop --network-alias api";
    let in_overlay = |to| {
        Mistake::connecting("app", to)
            .network("shop", "-d cnm-overlay --ipam-driver cnm-overlay --subnet 10.94.0.0/16")
            .app(IN_SHOP)
            .web(REPLICA, "80")
            .only_with(Docker)
    };
    vec![
        shop("api.vip.internal:80")
            .app(IN_SHOP)
            .web(REPLICA, "80")
            .says(&["only cnm's networks with DNS have virtual addresses"]),
        in_overlay("api.vip.internal:80")
            .after("engine stop web")
            .says(&["the service api in the network shop has no replica"]),
        in_overlay("api.vip.internal:80").after("engine pause web").says(&["web is paused"]),
        in_overlay("api.vip.internal:80")
            .container("idle", REPLICA, None)
            .fails_sometimes()
            .says(&["port 80/tcp in idle"]),
    ]
}

fn of_shared_namespaces() -> Vec<Mistake> {
    let behind_vpn = |from, to| {
        Mistake::connecting(from, to)
            .network("shop", "")
            .container("vpn", "--network shop -p 8080:80", None)
            .web("--network container:vpn", "80")
    };
    let in_pod = |from, to| {
        Mistake::connecting(from, to)
            .network("shop", "")
            .pod("--name mypod --network shop -p 8080:80")
            .app(IN_SHOP)
            .web("--pod mypod", "80")
            .container("db", "--pod mypod", Some("5432"))
            .only_with(Podman)
    };
    vec![
        // podman restarts the dependent container, too.
        behind_vpn("web", "198.51.100.2:80")
            .after("engine restart vpn")
            .says(&["vpn has been restarted"])
            .only_with(Docker),
        behind_vpn("host", "localhost:8080")
            .after("engine restart vpn")
            .says(&["web has lost its network"])
            .only_with(Docker),
        behind_vpn("host", "localhost:8080").after("engine pause web").says(&["web is paused"]),
        behind_vpn("host", "localhost:8080").after("engine stop web").says(&["web is not running"]),
        in_pod("app", "mypod:80").after("engine stop web").says(&["web is not running"]),
        in_pod("app", "mypod:80").after("engine pod stop --time 0 mypod").says(&["mypod is not running"]),
        shop("web:80")
            .app(IN_SHOP)
            .container("one", "--network shop --network-alias web", Some("80"))
            .container("two", "--network shop --network-alias web", Some("80"))
            .after("engine pause two")
            .fails_sometimes()
            .says(&["two is paused"]),
        shop("web.back:80")
            .network("back", "")
            .app(IN_SHOP)
            .web("--network back", "80")
            .says(&["network back"])
            .only_with(Docker),
    ]
}

fn of_other_machines() -> Vec<Mistake> {
    let example = || shop("www.example.com:80");
    vec![
        // podman defines this name by itself.
        shop("host.docker.internal:5000")
            .app(IN_SHOP)
            .host_server("0.0.0.0:5000")
            .says(&["/etc/hosts"])
            .only_with(Docker),
        // podman copies the host's file.
        shop("nas.lan:80")
            .app(IN_SHOP)
            .after("echo 198.51.100.2 nas.lan >>/etc/hosts")
            .says(&["in the host's /etc/hosts"])
            .only_without_resolved()
            .only_with(Docker),
        example().app("--network shop --dns 198.51.100.53").says(&["198.51.100.53 does not respond"]),
        example().app("--dns 127.0.0.53").says(&["127.0.0.53 is the container itself"]),
        Mistake::connecting("app", "www.example.com:80")
            .network("shop", "--dns 198.51.100.53")
            .app(IN_SHOP)
            .says(&["198.51.100.53 of the network shop does not respond"])
            .only_with(Podman),
        // The host has moved to another network since the container has started.
        example()
            .app("")
            .after(
                r#"settings=$(cat /etc/resolv.conf); echo nameserver 198.51.100.53 >/etc/resolv.conf
                   engine restart app; echo "$settings" >/etc/resolv.conf"#,
            )
            .says(&["198.51.100.53 does not respond", "the host resolves the name with 198.51.100.2"])
            .only_without_resolved(),
        Mistake::connecting("app", "www.example.com:80")
            .network("shop", "--internal")
            .app(IN_SHOP)
            .says(&["shop is internal"]),
        example().app("--network none").says(&["app is in no network"]),
        shop("web:80")
            .app(IN_SHOP)
            .web(IN_SHOP, "80")
            .after("iptables -A INPUT -j REJECT")
            .clean_up("iptables -F INPUT")
            .says(&["queries to its DNS server", "-A INPUT -j REJECT"])
            .only_with(Podman),
        shop("web:80")
            .app(IN_SHOP)
            .web(IN_SHOP, "80")
            .after("ufw default allow routed; ufw --force enable")
            .clean_up("ufw --force reset")
            .says(&["queries to its DNS server", "ufw"])
            .only_with(Podman),
    ]
}
