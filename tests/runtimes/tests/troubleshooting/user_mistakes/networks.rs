//! Networks that are separate, closed, broken, or in the way.

use super::Engine::{Docker, Podman};
use super::{Mistake, with_both_engines};

with_both_engines!(isolation, host_settings);

const IN_SHOP: &str = "--network shop";
const OFFICE_ROUTE: &str = "ip route add 172.28.0.0/15 via 198.51.100.2";

fn shop(from: &'static str, to: &'static str, options: &'static str) -> Mistake {
    Mistake::connecting(from, to).network("shop", options)
}

fn isolation() -> Vec<Mistake> {
    let two_networks =
        |options| shop("app", "IP:80", options).network("zone", options).app(IN_SHOP).web("--network zone", "80");
    let both_networks = ["web is in the network zone", "app is in the network shop"];
    vec![
        two_networks("").says(&both_networks).only_with(Docker),
        two_networks("-o isolate=true").says(&both_networks).only_with(Podman),
        shop("app", "IP:80", "--internal")
            .network("zone", "")
            .app(IN_SHOP)
            .web("--network zone", "80")
            .says(&both_networks),
        shop("app", "198.51.100.2:80", "--internal").app(IN_SHOP).says(&["the network shop is internal"]),
        shop("app", "198.51.100.2:80", "").app("--network none").says(&["app is in no network"]),
        shop("app", "web:80", "-o com.docker.network.bridge.enable_icc=false")
            .app(IN_SHOP)
            .web(IN_SHOP, "80")
            .after("sysctl net.bridge.bridge-nf-call-iptables=1")
            .says(&["icc=false"])
            .only_with(Docker),
        shop(
            "host",
            "IP:80",
            "-d macvlan -o parent=eth0 --subnet 198.51.100.0/24 --ip-range 198.51.100.128/25 --gateway 198.51.100.2",
        )
        .web(IN_SHOP, "80")
        .says(&["macvlan network shop"]),
    ]
}

fn host_settings() -> Vec<Mistake> {
    vec![
        shop("app", "172.28.5.5:80", "--subnet 172.28.0.0/16")
            .app(IN_SHOP)
            .after(OFFICE_ROUTE)
            .clean_up("ip route delete 172.28.0.0/15")
            .says(&["172.28.0.0/16 of the network shop overlaps with 172.28.0.0/15 on eth0"]),
        shop("172.28.5.5", "198.51.100.1:8080", "--subnet 172.28.0.0/16")
            .web("--network shop -p 8080:80", "80")
            .says(&["172.28.0.0/16 of the network shop overlaps", "172.28.5.5"]),
        shop("host", "localhost:8080", "--subnet 10.70.0.0/24")
            .web("--network shop -p 8080:80", "80")
            .after("ip route add 10.70.0.0/25 via 198.51.100.2")
            .clean_up("ip route delete 10.70.0.0/25")
            .says(&["10.70.0.0/24 of the network shop overlaps with 10.70.0.0/25 on eth0"]),
        shop("app", "198.51.100.2:80", "").app(IN_SHOP).after("sysctl net.ipv4.ip_forward=0").says(&["forwarding=0"]),
        shop("app", "198.51.100.2:80", "")
            .app(IN_SHOP)
            .after("nft flush ruleset")
            .says(&["should masquerade"])
            .only_with(Podman),
        shop("app", "10.70.0.1:5000", "--subnet 10.70.0.0/24")
            .app(IN_SHOP)
            .host_server("0.0.0.0:5000")
            .after("iptables -A INPUT -i lo -j ACCEPT; iptables -P INPUT DROP")
            .clean_up("iptables -P INPUT ACCEPT")
            .says(&["chain INPUT", "policy drop"]),
        shop("app", "198.51.100.2:80", "")
            .app(IN_SHOP)
            .after("nft 'add table inet guard; add chain inet guard gate { type filter hook forward priority 0; policy drop; }'")
            .clean_up("nft delete table inet guard")
            .says(&["table inet guard: policy drop"]),
        // The root file system with Docker 28 has no ufw.
        shop("app", "10.70.0.1:5001", "--subnet 10.70.0.0/24")
            .app(IN_SHOP)
            .host_server("0.0.0.0:5001")
            .after("ufw --force enable")
            .says(&["ufw on the host"])
            .only_with(Podman),
    ]
}
