//! The isolation between the networks of cnm's drivers and podman's own `bridge` networks.

use std::{fs, thread};

use cnm_tests::{Finished, Lan, Plugins, Sandbox, eventually};

use super::engine::Engine;
use super::mixed::start_agent;

const OPTIONS: [&str; 3] = ["false", "true", "strict"];
const MISSING: &str = "from podman's own networks are missing";

/// A network with one container, which publishes its port 80 at 8000 + `number`.
struct Peer {
    name: String,
    number: u8,
    container: Sandbox,
}

struct Site {
    _lan: Lan,
    podman: Engine,
}

impl Site {
    /// `firewall` is netavark's driver. An empty string selects its default.
    fn new(podman: Engine, firewall: &str) -> Self {
        let lan = Lan::new(&podman);
        if let Engine::Root(_) = podman {
            let path = podman.path("containers.conf");
            let settings = fs::read_to_string(&path).expect("read containers.conf");
            fs::write(path, format!("{settings}[network]\nfirewall_driver = \"{firewall}\"\n"))
                .expect("write containers.conf");
        }
        Self { _lan: lan, podman }
    }

    fn start(&self, driver: &str, option: &str, number: u8) -> Peer {
        let name = format!("{driver}-{option}");
        let option = if option == "none" { String::new() } else { format!("-o isolate={option}") };
        let subnets = format!("--subnet 10.{number}.0.0/16 --subnet fd77:{number}::/48");
        self.podman.command(&format!("network create -d {driver} --disable-dns {option} {subnets} {name}"));
        let container = self.podman.start_container(&name, &format!("--network {name} -p 80{number}:80"));
        Peer { name, number, container }
    }

    fn start_all(&self, driver: &str, options: &[&str], first_number: u8) -> Vec<Peer> {
        options.iter().zip(first_number..).map(|(option, number)| self.start(driver, option, number)).collect()
    }

    fn try_cnm(&self, line: &str) -> Finished {
        match &self.podman {
            Engine::Root(podman) => podman.try_cnm(&[("CONTAINERS_CONF", &podman.file("containers.conf"))], line),
            Engine::Rootless(podman) => podman.try_run_as_user(&format!("/opt/cni/bin/cnm {line}")),
        }
    }

    /// Runs a command in the network namespace that has the bridges.
    fn run(&self, line: &str) -> String {
        match &self.podman {
            Engine::Root(podman) => podman.shell(line),
            Engine::Rootless(podman) => podman.command(&format!("unshare --rootless-netns {line}")),
        }
    }

    /// Checks the connections from each of `clients` to each of `servers`, which have podman's driver.
    #[track_caller]
    fn assert_isolation(&self, clients: &[Peer], servers: &[Peer]) {
        let _servers = Vec::from_iter(clients.iter().chain(servers).map(|peer| peer.container.echo_on(80)));
        let pairs = clients.iter().flat_map(|client| servers.iter().map(move |server| (client, server)));
        // Each dropped connection takes a timeout.
        let mistakes = thread::scope(|scope| {
            let threads = Vec::from_iter(pairs.map(|(client, server)| scope.spawn(|| find_mistakes(client, server))));
            Vec::from_iter(threads.into_iter().flat_map(|thread| thread.join().expect("a probe")))
        });
        assert_eq!(mistakes, [""; 0]);
    }

    #[track_caller]
    fn assert_repaired(&self, damage: &str) {
        self.run(damage);
        let status = self.try_cnm("status");
        let text = Vec::from_iter((status.text() + &status.error_text()).split_whitespace()).join(" ");
        assert!(!status.status.success() && text.contains(MISSING), "{damage}: {text}");
        let _ = self.try_cnm("repair").expect_success();
        let _ = self.try_cnm("status").expect_success();
    }

    fn remove(&self, peers: Vec<Peer>) {
        for Peer { name, container, .. } in peers {
            drop(container);
            self.podman.command(&format!("rm --force --time 0 {name}"));
        }
    }
}

impl Peer {
    fn has(&self, option: &str) -> bool {
        self.name.ends_with(option)
    }

    /// Returns how many of the server's two addresses answer.
    fn count_answers(&self, server: &Self) -> usize {
        let addresses = server.container.addresses("eth0").into_iter().map(|one| one.address.addr());
        let routable = addresses.filter(|address| !address.to_string().starts_with("fe80"));
        routable.filter(|address| self.container.query_tcp((*address, 80)).is_some()).count()
    }

    fn reaches_port_of(&self, server: &Self) -> bool {
        self.container.query_tcp(format!("10.1.2.10:80{}", server.number)).is_some()
    }
}

fn find_mistakes(cnm: &Peer, podman: &Peer) -> Vec<String> {
    let is_open = !cnm.has("strict") && !podman.has("strict") && (cnm.has("false") || podman.has("false"));
    let mut mistakes = Vec::new();
    // The gateway mode closes cnm's isolated networks even to podman's open ones.
    for (client, server, is_open) in [(cnm, podman, is_open), (podman, cnm, is_open && cnm.has("false"))] {
        let count = client.count_answers(server);
        if count != if is_open { 2 } else { 0 } {
            mistakes.push(format!("{} reaches {count} addresses of {}", client.name, server.name));
        }
        if !client.reaches_port_of(server) {
            mistakes.push(format!("{} does not reach the published port of {}", client.name, server.name));
        }
    }
    mistakes
}

/// netavark starts after cnm, so it parses all of cnm's rules.
fn assert_all_pairs_follow_podmans_rules(site: &Site, damages: &[&str]) {
    let cnm = site.start_all("cnm-bridge", &["false", "true", "strict", "none"], 20);
    let own = site.start_all("bridge", &OPTIONS, 30);
    site.assert_isolation(&cnm, &own);
    let _ = site.try_cnm("status").expect_success();

    damages.iter().for_each(|damage| site.assert_repaired(damage));
    site.podman.command("network reload --all");
    site.assert_isolation(&cnm, &own);

    site.remove(cnm);
    let rules = site.run("nft list ruleset");
    assert!(!rules.contains("CNM-ISOLATION") && !rules.contains("CNM-OPEN") && !rules.contains("cnm_true"), "{rules}");
    let _server = own[1].container.echo_on(80);
    assert_eq!([own[0].count_answers(&own[1]), own[2].count_answers(&own[1])], [2, 0]);
    site.remove(own);
}

const NFTABLES_DAMAGES: [&str; 4] = [
    "nft flush set inet netavark cnm_strict",
    "nft flush chain inet netavark CNM-OPEN",
    "nft flush chain inet netavark NETAVARK-ISOLATION-3",
    "nft delete table inet netavark",
];

mod main_path {
    use super::*;

    #[test]
    fn all_pairs_follow_podmans_rules() {
        assert_all_pairs_follow_podmans_rules(&Site::new(Engine::root(), ""), &NFTABLES_DAMAGES);
    }
}

#[test]
fn all_pairs_follow_podmans_rules_without_root() {
    assert_all_pairs_follow_podmans_rules(&Site::new(Engine::rootless(), ""), &NFTABLES_DAMAGES);
}

#[test]
fn an_overlay_is_isolated_from_earlier_networks() {
    let site = Site::new(Engine::root(), "");
    start_agent(&site.podman);
    let own = site.start_all("bridge", &OPTIONS, 30);
    let overlays = site.start_all("overlay", &["none", "strict"], 20);
    site.assert_isolation(&overlays, &own);
}

#[test]
fn the_watcher_restores_the_rules() {
    let site = Site::new(Engine::root(), "");
    let cnm = [site.start("cnm-bridge", "none", 20)];
    let own = [site.start("bridge", "true", 30)];
    let program = site.podman.plugins().program("cnm");
    site.run(&format!("{} repair --watch >/run/watcher.log 2>&1 &", program.display()));
    let wait_for = |command: &str, text: &str| {
        eventually(text, || {
            let output = site.podman.try_shell(command).text();
            if output.contains(text) { Ok(()) } else { Err(output) }
        });
    };
    wait_for("cat /run/watcher.log", "is watching");

    for damage in NFTABLES_DAMAGES.map(|damage| damage.replace("cnm_strict", "cnm_true")) {
        site.run(&damage);
        wait_for(&format!("{} status", program.display()), "no problems");
    }
    site.podman.command("network reload bridge-true");
    site.assert_isolation(&cnm, &own);
}

#[test]
fn nothing_is_left_where_netavark_has_no_rules() {
    for firewall in ["", "none"] {
        let site = Site::new(Engine::root(), firewall);
        let cnm = site.start_all("cnm-bridge", &["true", "false"], 20);
        assert_eq!(site.run("nft list tables").contains("netavark"), firewall.is_empty());
        site.remove(cnm);
        assert!(!site.run("nft list tables").contains("netavark"));
    }
}

/// netavark 2 has no such driver.
mod iptables_driver {
    use super::*;

    const DAMAGES: [&str; 5] = [
        "iptables-save | sed '/-A CNM-ISOLATION/s/-m comment --comment \"[^\"]*\"//' | iptables-restore",
        "ip6tables -F CNM-OPEN",
        "iptables -F CNM-ISOLATION",
        "iptables -D FORWARD -j CNM-ISOLATION",
        "iptables -D FORWARD -j CNM-ISOLATION; iptables -A FORWARD -j CNM-ISOLATION",
    ];

    #[test]
    fn all_pairs_follow_podmans_rules() {
        let site = Site::new(Engine::root(), "iptables");
        assert_all_pairs_follow_podmans_rules(&site, &DAMAGES);
        assert!(!site.run("nft list tables").contains("netavark"));
    }

    const SAVE_WITH_NFT: &str = "{ echo flush ruleset; nft list ruleset; } >/run/saved && nft -f /run/saved";
    const SAVE_WITH_IPTABLES: &str = "iptables-save | iptables-restore && ip6tables-save | ip6tables-restore";
    const LIST: &str = "iptables -S && ip6tables -S";

    /// No repair runs, and podman's own networks start after the load.
    fn assert_rules_survive_saving_and_loading(option: &str) {
        let site = Site::new(Engine::root(), "iptables");
        let cnm = site.start_all("cnm-bridge", &[option, "none"], 20);
        let rules = site.run(LIST);
        for save_and_load in [SAVE_WITH_NFT, SAVE_WITH_IPTABLES] {
            site.run(save_and_load);
            assert_eq!(site.run(LIST), rules, "{save_and_load}");
            let _ = site.try_cnm("status").expect_success();
        }

        let own = site.start_all("bridge", &OPTIONS, 30);
        site.assert_isolation(&cnm, &own);
        site.remove(cnm);
        assert!(!site.run("nft list tables").contains("cnm-isolation"));
    }

    #[test]
    fn all_pairs_follow_podmans_rules_if_netavark_starts_first() {
        let site = Site::new(Engine::root(), "iptables");
        let own = site.start_all("bridge", &OPTIONS, 30);
        site.assert_isolation(&site.start_all("cnm-bridge", &OPTIONS, 20), &own);
        assert!(!site.run("nft list tables").contains("cnm-isolation"));
    }

    #[test]
    fn the_rules_of_an_open_network_survive_saving_and_loading() {
        assert_rules_survive_saving_and_loading("false");
    }

    #[test]
    fn the_rules_of_an_isolated_network_survive_saving_and_loading() {
        assert_rules_survive_saving_and_loading("true");
    }

    #[test]
    fn the_rules_of_a_strict_network_survive_saving_and_loading() {
        assert_rules_survive_saving_and_loading("strict");
    }

    #[test]
    fn packets_with_another_programs_mark_are_isolated_and_reach_published_ports() {
        let site = Site::new(Engine::root(), "iptables");
        let cnm = site.start_all("cnm-bridge", &["true"], 20);
        let own = site.start_all("bridge", &["true"], 30);
        site.run("nft 'table inet own { chain early { type filter hook prerouting priority 0; meta mark set 1; }; }'");
        site.assert_isolation(&cnm, &own);
    }

    #[test]
    fn the_upgrade_from_0_9_0_replaces_the_rules_that_iptables_cannot_read() {
        let site = Site::new(Engine::root(), "iptables");
        site.run("rm -r /usr/local/libexec/netavark");
        Plugins::last_release().copy_to(&site.podman, "/root/old");
        site.podman.plugins().copy_to(&site.podman, "/root/new");
        site.run("/root/old/cnm install");
        let cnm = site.start_all("cnm-bridge", &["true"], 20);
        site.run(SAVE_WITH_NFT);
        assert!(!site.podman.try_shell(LIST).status.success());

        site.run(&format!("CONTAINERS_CONF={} /root/new/cnm install", site.podman.file("containers.conf")));

        site.run(LIST);
        site.assert_isolation(&cnm, &site.start_all("bridge", &["true"], 30));
    }

    #[test]
    fn all_pairs_follow_podmans_rules_with_the_legacy_variant() {
        let site = Site::new(Engine::root(), "iptables");
        site.run("for name in iptables ip6tables; do update-alternatives --set $name /usr/sbin/$name-legacy; done");
        assert_all_pairs_follow_podmans_rules(&site, &DAMAGES);
        assert!(!site.run("iptables-save; ip6tables-save").contains("CNM-OPEN"));
    }

    #[test]
    fn nothing_is_left_where_netavark_has_no_rules() {
        let site = Site::new(Engine::root(), "iptables");
        let cnm = site.start_all("cnm-bridge", &["true", "false"], 20);
        site.remove(cnm);
        let rules = site.run("iptables-save; ip6tables-save");
        assert!(!rules.contains("ISOLATION") && !rules.contains("CNM-OPEN"), "{rules}");
    }
}
