//! A bridge, a macvlan with DHCP and an overlay with `ingress` work again after each disturbance, without a command.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Instant;

use cnm_tests::{Lan, Running, Sandbox, Watcher, eventually};
use nix::sys::signal::Signal;

use crate::control_plane::members::{Member, add_private_link, two_members, wait_until_reached};

const RESOLVER: [u8; 4] = [127, 0, 0, 11];
const LEASES: &str = "/run/dnsmasq.leases";

/// Starts the router's DHCP server. Its clients renew every four seconds.
pub(crate) fn start_dhcp_server(lan: &Lan, first: u8) -> Running {
    let arguments = format!(
        "--no-daemon --log-facility=/dev/null --quiet-dhcp --conf-file=/dev/null --port=0 --interface=eth0 --bind-interfaces --no-ping --user=root \
         --dhcp-range=10.1.2.{first},10.1.2.{},2m --dhcp-leasefile={LEASES} --dhcp-authoritative \
         --dhcp-option=option:T1,4 --dhcp-option=option:T2,8",
        first + 40
    );
    lan.router.start("dnsmasq", &arguments.split(' ').collect::<Vec<_>>())
}

/// The hosts and their containers.
struct Site<'a> {
    hosts: [&'a Member; 2],
    lan: &'a Lan,
    /// The containers in the bridge network, the macvlan network and the overlay.
    containers: [Sandbox; 3],
    /// The container on the second host.
    remote: IpAddr,
}

impl Site<'_> {
    /// Tries each connection once.
    fn check(&self) -> Result<(), String> {
        let [bridged, on_lan, in_overlay] = &self.containers;
        let works =
            |name: &str, is_working: bool| if is_working { Ok(()) } else { Err(format!("{name} does not work")) };
        works("masquerading", bridged.ping("198.51.100.2"))?;
        works("the published port", self.lan.station.query_tcp(("10.1.2.10", 8080)).is_some())?;
        works("DNS", bridged.resolve_in_order(RESOLVER.into(), "web").is_ok_and(|addresses| addresses.len() == 1))?;

        let leases = self.lan.router.read_file(LEASES).unwrap_or_default();
        let leased =
            on_lan.addresses("eth0").iter().any(|address| leases.contains(&format!(" {} ", address.address.addr())));
        works("the lease", leased && on_lan.ping("198.51.100.2"))?;

        works("the overlay", in_overlay.ping(self.remote))?;
        works("DNS in the overlay", in_overlay.resolve_in_order(RESOLVER.into(), "far") == Ok(vec![self.remote]))?;
        ["10.1.2.10", "10.1.2.11"]
            .into_iter()
            .try_for_each(|host| works("ingress", self.lan.station.query_tcp((host, 9090)).is_some()))
    }

    /// Disturbs the first host. `server` is the router's DHCP server.
    fn disturb(&self, disturbance: &str, server: &mut Option<Running>) {
        let [first, second] = self.hosts;
        match disturbance {
            "the router restarts" | "the router gets another range" => {
                let stopped = server.take().expect("a running server");
                stopped.signal(Signal::SIGTERM);
                let _ = stopped.finish();
                self.lan.router.write_file(LEASES, "");
                *server = Some(start_dhcp_server(self.lan, if disturbance.ends_with("range") { 150 } else { 100 }));
            }
            "the underlay is created again" => {
                first.run("ip link delete private0");
                add_private_link(first, second);
            }
            "the underlay loses its address" => {
                first.run("ip address flush dev private0");
                assert!(!self.containers[2].ping(self.remote));
                first.run("ip address add 172.30.0.1/24 dev private0");
            }
            "the resolver is killed" => first.kill_processes("cnm-resolver"),
            "the DHCP daemon is killed" => {
                first.kill_processes("dhcp daemon");
                // Only a renewal brings the lease back.
                self.disturb("the router restarts", server);
            }
            command => drop(first.run(command)),
        }
    }
}

/// `CNM_TEST_SEED` selects another order of the disturbances. The test prints how long each outage lasted.
#[test]
fn every_connection_works_again_after_each_disturbance() {
    let (first, second, lan) = two_members();
    add_private_link(&first, &second);
    let mut server = Some(start_dhcp_server(&lan, 100));
    first.cnm("network create --subnet 10.80.0.0/24 -o bridge=web0 web");
    first.cnm("network create -d macvlan --ipam-driver dhcp -o parent=eth0 office");
    first.cnm("network create -d overlay --subnet 10.94.0.0/16 -o vni=94 -o underlay=private0 -o ingress shop");
    second.wait_for_network("shop");

    let publish = |host: &Member, network: &str, name: &str, port: u16| {
        let sandbox = host.sandbox(name);
        host.cnm(&format!(
            r#"connect {network} {name} --cap {{"portMappings":[{{"hostPort":{port},"containerPort":80}}]}}"#
        ));
        sandbox
    };
    let (web, far) = (publish(&first, "web", "web", 8080), publish(&second, "shop", "far", 9090));
    let _servers = [&web, &far].map(|container| container.echo_on(80));
    let containers = [web, first.connect("office", "desk").0, first.connect("shop", "near").0];
    let site =
        Site { hosts: [&first, &second], lan: &lan, containers, remote: far.addresses("eth0")[0].address.addr() };
    first.allow_accept_rules(&[]);
    let watchers = [&first, &second].map(|host| Watcher::start(host, "/etc/cni/net.d"));
    eventually("all works at first", || site.check());

    let mut disturbances = vec![
        "nft flush ruleset",
        "iptables -F",
        "iptables -P FORWARD DROP",
        "sysctl -w net.ipv4.ip_forward=0",
        "ip link delete web0",
        "ip link delete ov94",
        "ip link delete vx94",
        "truncate -s 0 /var/lib/cni/overlay-agent/hosts.json /var/lib/cni/overlay-agent/94.json",
        "the router restarts",
        "the router gets another range",
        "the underlay is created again",
        "the underlay loses its address",
        "the resolver is killed",
        "the DHCP daemon is killed",
    ];
    let mut random: u64 = std::env::var("CNM_TEST_SEED").map_or(1, |seed| seed.parse().expect("a number"));
    while !disturbances.is_empty() {
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        let disturbance = disturbances.remove((random >> 33) as usize % disturbances.len());
        site.disturb(disturbance, &mut server);
        let start = Instant::now();
        eventually(disturbance, || {
            site.check().map_err(|error| format!("{error}: {:#?}", watchers.each_ref().map(Watcher::log)))
        });
        eprintln!("{:4.1} s: {disturbance}", start.elapsed().as_secs_f64());
    }

    drop(watchers);
    first.cnm("network rm --force web office shop");
    second.cnm("network rm --force shop");
}

#[test]
fn the_agent_restores_the_check_of_senders_without_the_watcher() {
    let (first, second, _lan) = two_members();
    first.cnm("network create -d overlay --disable-dns -o vni=94 shop");
    let (web, _) = first.connect("shop", "web");
    let (_db, db) = second.connect("shop", "db");
    wait_until_reached(&web, db, "at first");
    let filter = || {
        let ruleset = first.run("nft --stateless list ruleset");
        let lines = ruleset.lines().filter(|line| line.contains("4789") || line.contains("10.1.2.11"));
        lines.map(str::to_owned).collect::<BTreeSet<String>>()
    };
    let before = filter();
    assert!(before.iter().any(|line| line.contains("10.1.2.11")), "{before:?}");

    for command in ["nft flush table inet cnm", "nft flush ruleset"] {
        first.run(command);
        eventually(command, || if filter() == before { Ok(()) } else { Err(format!("{:#?}", filter())) });
        wait_until_reached(&web, db, command);
    }

    first.cnm("disconnect shop web");
    second.wait_for("h1", "tunnelAddresses", serde_json::json!({}));
    assert_eq!(filter(), BTreeSet::new());
}
