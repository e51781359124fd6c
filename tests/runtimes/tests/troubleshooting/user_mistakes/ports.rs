//! Wrong ports, wrong addresses, and servers that listen elsewhere.

use super::Engine::{Docker, Podman};
use super::{Mistake, with_both_engines};

with_both_engines!(from_containers, from_the_host, from_other_machines);

const IN_SHOP: &str = "--network shop";

fn in_shop(from: &'static str, to: &'static str) -> Mistake {
    Mistake::connecting(from, to).network("shop", "--subnet 10.70.0.0/24")
}

fn from_containers() -> Vec<Mistake> {
    let from_app = |to| in_shop("app", to).app(IN_SHOP);
    vec![
        from_app("web:5433").web("--network shop -p 5433:5432", "5432").says(&["publishes its port 5432 as 5433"]),
        from_app("web:80").web(IN_SHOP, "127.0.0.1:80").says(&["listens only on 127.0.0.1"]),
        from_app("web:80").web(IN_SHOP, "80").after("engine pause web").says(&["web is paused"]),
        from_app("127.0.0.1:8080").web("-p 8080:80", "80").says(&["the container app itself", "belongs to web"]),
        from_app("localhost:5000").host_server("0.0.0.0:5000").says(&["the container app itself", "the host has"]),
        from_app("10.70.0.1:11434").host_server("127.0.0.1:11434").says(&["on the host listens only on 127.0.0.1"]),
    ]
}

fn from_the_host() -> Vec<Mistake> {
    // cnm finds a podman with its own directories by a running container.
    let from_host = |to| in_shop("host", to).app(IN_SHOP);
    vec![
        from_host("localhost:5432")
            .web("--expose 5432", "5432")
            .says(&["is not published", "web listens on that port"]),
        from_host("localhost:3003").web("-p 3003:3003", "3000").says(&["-p 3003:3003", "web listens on 3000"]),
        from_host("localhost:8080").web("-p 8080:80", "127.0.0.1:80").says(&["in web listens only on 127.0.0.1"]),
        from_host("localhost:8080")
            .web("-p 8080:80", "80")
            .after("engine stop web")
            .says(&["web publishes that port, but is not running"]),
        // podman forgets the option.
        from_host("localhost:9999")
            .web("--network host -p 9999:80", "80")
            .says(&["uses the host's network"])
            .only_with(Docker),
    ]
}

fn from_other_machines() -> Vec<Mistake> {
    let from_outside = |to| in_shop("198.51.100.2", to);
    vec![
        from_outside("198.51.100.1:8080")
            .web("-p 127.0.0.1:8080:80", "80")
            .says(&["web publishes port 8080 only on 127.0.0.1"]),
        from_outside("198.51.100.1:5353/udp").web("-p 5353:53", "80").says(&["web publishes port 5353 only for TCP"]),
        from_outside("198.51.100.1:8080")
            .network("back", "--internal")
            .web("--network back -p 8080:80", "80")
            .says(&["has no effect", "which is internal"]),
        from_outside("IP:81")
            .web("--network shop -p 8080:80", "81")
            .after("ip -n outside route add 10.70.0.0/24 via 198.51.100.1")
            .only_with(Docker)
            .says(&["only by published ports"]),
        // conmon's socket completes the handshake.
        from_outside("198.51.100.1:8080")
            .web("--network shop -p 8080:80", "80")
            .after("nft flush ruleset")
            .says(&["web publishes port 8080, but no firewall rule redirects"])
            .only_with(Podman),
    ]
}
