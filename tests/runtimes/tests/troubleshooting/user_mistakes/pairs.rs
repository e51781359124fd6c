//! Two mistakes at once, chosen at random. Set `TRACE_SEED` for other pairs.

use cnm_tests::Random;

use super::Mistake;
use super::lab::{Engine, HostKind, Lab};

const PAIRS: usize = 4;

/// The part of a working set-up that a mistake changes. The two mistakes of a pair change different parts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Change {
    /// The second argument of `cnm trace`.
    To(&'static str),
    /// The options of the container `app`.
    App(&'static str),
    /// The options of the container `web`.
    Web(&'static str),
    ListensOn(&'static str),
    /// A script for the engine.
    State(&'static str),
    /// A script for the host.
    Host(&'static str),
}

/// A connection that works, and the mistakes that break it.
struct Connection {
    from: &'static str,
    to: &'static str,
    web: &'static str,
    mistakes: &'static [Change],
}

const NO_FORWARDING: Change = Change::Host("sysctl net.ipv4.ip_forward=0");
const FIREWALL: Change = Change::Host(
    "nft 'add table inet guard; add chain inet guard gate { type filter hook forward priority 0; policy drop; }'",
);
const CLEAN_UP: &str = "sysctl net.ipv4.ip_forward=1; nft 'add table inet guard; delete table inet guard'";

const CONNECTIONS: [Connection; 3] = [
    Connection {
        from: "app",
        to: "web:80",
        web: "--network shop",
        mistakes: &[
            Change::To("wbe:80"),
            Change::To("localhost:80"),
            Change::App(""),
            Change::App("--network closed"),
            Change::App("--network shop --add-host web:198.51.100.77"),
            Change::Web("--network back"),
            Change::Web(""),
            Change::ListensOn("3000"),
            Change::ListensOn("127.0.0.1:80"),
            Change::State("engine stop web"),
            Change::State("engine pause web"),
        ],
    },
    Connection {
        from: "198.51.100.2",
        to: "198.51.100.1:8080",
        web: "--network shop -p 8080:80",
        mistakes: &[
            Change::Web("--network shop -p 127.0.0.1:8080:80"),
            Change::Web("--network closed -p 8080:80"),
            Change::ListensOn("3000"),
            Change::ListensOn("127.0.0.1:80"),
            Change::State("engine stop web"),
            Change::State("engine pause web"),
            NO_FORWARDING,
            FIREWALL,
        ],
    },
    Connection {
        from: "app",
        to: "www.example.com:80",
        web: "--network shop",
        mistakes: &[
            Change::App("--network closed"),
            Change::App("--network none"),
            Change::App("--network shop --dns 198.51.100.53"),
            NO_FORWARDING,
            FIREWALL,
        ],
    },
];

fn choose_pair(random: &mut Random) -> Mistake {
    let Connection { from, mut to, mut web, mistakes } = CONNECTIONS[random.below(CONNECTIONS.len())];
    let first = random.choose(mistakes);
    let changes_other_part = |other: &Change| std::mem::discriminant(other) != std::mem::discriminant(&first);
    let second = random.choose(&Vec::from_iter(mistakes.iter().copied().filter(changes_other_part)));

    let (mut app, mut listens_on) = ("--network shop", "80");
    let mut scripts = Vec::new();
    for change in [first, second] {
        match change {
            Change::To(other) => to = other,
            Change::App(options) => app = options,
            Change::Web(options) => web = options,
            Change::ListensOn(address) => listens_on = address,
            Change::State(script) | Change::Host(script) => scripts.push(script),
        }
    }
    Mistake::connecting(from, to)
        .network("shop", "")
        .network("back", "")
        .network("closed", "--internal")
        .app(app)
        .web(web, listens_on)
        .after(&scripts.join("\n"))
        .clean_up(CLEAN_UP)
}

#[track_caller]
fn check_pairs(engine: Engine, kind: HostKind) {
    let seed = std::env::var("TRACE_SEED").map_or(0x7ace_5eed, |seed| seed.parse::<u64>().expect("a number"));
    let mut random = Random(seed + 2 * kind as u64 + engine as u64);
    let lab = Lab::start(engine, kind);
    let failures = Vec::from_iter((0..PAIRS).filter_map(|_| lab.follow_remedies(&choose_pair(&mut random)).err()));
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

#[test]
fn docker_on_a_host_with_resolved() {
    check_pairs(Engine::Docker, HostKind::Resolved);
}

#[test]
fn docker_on_a_host_with_resolved_and_ufw() {
    check_pairs(Engine::Docker, HostKind::ResolvedAndUfw);
}

#[test]
fn docker_on_a_plain_host() {
    check_pairs(Engine::Docker, HostKind::Plain);
}

#[test]
fn podman_on_a_host_with_resolved() {
    check_pairs(Engine::Podman, HostKind::Resolved);
}

#[test]
fn podman_on_a_host_with_resolved_and_ufw() {
    check_pairs(Engine::Podman, HostKind::ResolvedAndUfw);
}

#[test]
fn podman_on_a_plain_host() {
    check_pairs(Engine::Podman, HostKind::Plain);
}
