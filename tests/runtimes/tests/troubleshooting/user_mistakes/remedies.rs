//! Each cause whose remedy is a command. The test makes the fault, runs the printed command, and restarts the
//! containers in the opposite order. Both times, the connection must work, and a `bystander` must be refused.

#![expect(unreachable_patterns, reason = "a cause may have several rows")]

use diagnosis::trace::Correctable;
use netfilter::refusal::RefusalKind;
use packet_trace::WrongSetting;

use super::lab::{Engine, HostKind, Lab};
use super::{Container, Mistake};

const OUTSIDE: &str = "198.51.100.2:80";
const IN_SHOP: &str = "--network shop";
const OF_CNM: &str = "-d cnm-bridge --subnet 10.70.0.0/24";
const OF_PODMAN: &str = "-o isolate=true --disable-dns --subnet 10.70.0.0/24 --interface-name shop0";
const WEB_PID: &str = "$(engine inspect --format '{{.State.Pid}}' web)";

/// Makes a test of each row: `name: cause => remedy, mistake;`. It does not compile unless each cause has a row.
macro_rules! rows {
    ($causes:ty: $($name:ident: $cause:pat => $remedy:literal, $mistake:expr;)*) => {
        const _: fn($causes) = |cause| match cause { $($cause => {})* };

        $(#[test]
        fn $name() {
            check($remedy, &$mistake);
        })*
    };
}

rows! { WrongSetting<'_>:
    link_down: WrongSetting::LinkDown(..) => "ip link set shop0 up",
        to_web("app", "10.70.0.9:80", OF_PODMAN).after("ip link set shop0 down");
    stale_neighbour: WrongSetting::StaleNeighbour(..) => "ip neighbour delete",
        to_web("host", "10.70.0.9:80", OF_PODMAN).after("ip neighbour replace 10.70.0.9 lladdr 2:0:0:0:0:9 dev shop0");
    no_forwarding: WrongSetting::NoForwarding(..) => "forwarding=1",
        to_outside(OUTSIDE, OF_PODMAN).after("sysctl net.ipv4.ip_forward=0");
    ignored_pings: WrongSetting::IgnoredPings(..) => "icmp_echo_ignore_all=0",
        to_web("host", "10.70.0.9", OF_PODMAN)
            .after(&format!("nsenter -t {WEB_PID} -n sysctl net.ipv4.icmp_echo_ignore_all=1"));
    a_vpn_diverts_replies_into_a_forward_policy: WrongSetting::DivertedSubnet(..) => "ip rule add to 10.70.0.0/24",
        to_outside(OUTSIDE, OF_CNM).says(&["5270"]).after(
            "iptables -P FORWARD DROP; cnm repair
             ip route add default via 198.51.100.2 table 52; ip rule add priority 5270 lookup 52",
        );
}

rows! { Correctable<'_>:
    changed_setup: Correctable::ChangedSetup(..) => "cnm repair shop",
        to_outside(OUTSIDE, OF_CNM).after("nsenter -t $(engine inspect -f '{{.State.Pid}}' app) -n ip route delete default");
    stopped: Correctable::Stopped(..) => "podman start web", to_web("app", "web:80", OF_CNM).after("engine stop web");
    paused: Correctable::Paused(..) => "podman unpause web", to_web("app", "web:80", OF_CNM).after("engine pause web");
    suspended: Correctable::Suspended(..) => "kill -CONT",
        to_web("app", "web:80", OF_CNM).after(&format!("kill -STOP {WEB_PID}"));
    outdated_dns_servers: Correctable::OutdatedStart(..) => "podman restart app",
        to_outside("www.example.com:80", OF_PODMAN).after(
            "echo nameserver 198.51.100.9 >/etc/resolv.conf; engine restart app
             echo nameserver 198.51.100.2 >/etc/resolv.conf",
        );
    lost_by_netavark: Correctable::LostByNetavark(..) => "podman network reload app",
        to_outside(OUTSIDE, OF_PODMAN).after("nft delete table inet netavark");
    reloaded_firewalld: Correctable::ReloadedFirewalld => "podman network reload --all",
        to_outside(OUTSIDE, OF_PODMAN).on(HostKind::Firewalld).after("firewall-cmd --reload");
    failing_replica: Correctable::FailingReplica(..) => "cnm drain web", to_replicas("");
    drained_replica: Correctable::Drained(..) => "cnm drain --undo spare", to_replicas("cnm drain web; cnm drain spare");
    missing_entry: Correctable::MissingEntry(..) => "cnm network update shop",
        Mistake::connecting("app", OUTSIDE).network("shop", "-d cnm-bridge -o allowTo=192.0.2.7").app(IN_SHOP)
            .bystander_in("-d cnm-bridge -o allowTo=192.0.2.7");
    no_shared_network: Correctable::NoSharedNetwork(..) => "podman network connect shop app", from_front("web:80");
    outside_of_network: Correctable::OutsideOfNetwork(..) => "podman network connect shop app",
        from_front("10.70.0.9:80");
    outside_of_names: Correctable::OutsideOfNames(..) => "podman network connect shop app",
        from_front("web.vip.internal:80");
    no_way_out: Correctable::NoWayOut(..) => "podman network create",
        beside_bystander(OUTSIDE, "-d cnm-bridge --internal");
}

rows! { RefusalKind:
    policy_of_iptables: RefusalKind::Default => "iptables -I INPUT -s 10.70.0.2 ",
        to_host(OF_CNM).after("iptables -A INPUT -i lo -j ACCEPT; iptables -P INPUT DROP");
    jump_to_a_drop_in_nftables: RefusalKind::Default => "nft 'insert rule inet guard gate ip saddr 10.70.0.9 ",
        Mistake::connecting("app", OUTSIDE).network("shop", OF_PODMAN).app("--network shop --ip 10.70.0.9")
            .container("bystander", IN_SHOP, None).after(&guard("forward", "jump refuse", "counter; drop"));
    rejection_with_an_icmp_type: RefusalKind::Default => "nft 'insert rule inet guard gate ip saddr 10.70.0.2 ",
        to_host(OF_CNM).after(&guard("input", "iif lo accept; reject with icmp type admin-prohibited", "drop"));
    policy_of_ufw: RefusalKind::Default => "ufw allow from 10.70.0.2 ", to_host(OF_CNM).after("ufw --force enable");
    zone_of_firewalld: RefusalKind::Default => "--add-rich-rule",
        Mistake::connecting("198.51.100.2", "198.51.100.1:5000").host_server("0.0.0.0:5000").on(HostKind::Firewalld)
            .bystander_in("--internal --disable-dns");
    end_of_a_list_of_exceptions: RefusalKind::CatchAll => "nft 'insert rule inet guard gate ip saddr 10.70.0.2 ",
        to_host(OF_CNM).after(&guard("input", "jump refuse", "iif lo accept; drop"));
    rule_of_ufw: RefusalKind::Explicit => "ufw prepend allow from 10.70.0.2 ",
        to_host(OF_CNM).after("ufw default allow; ufw deny 5000/tcp; ufw --force enable");
    ufw_with_a_static_address_of_docker: RefusalKind::Default => "ufw allow from 10.70.0.9 ",
        Mistake::connecting("app", "10.70.0.1:5000").network("shop", "--subnet 10.70.0.0/24")
            .app("--network shop --ip 10.70.0.9").container("bystander", IN_SHOP, None).host_server("0.0.0.0:5000")
            .after("ufw --force enable").only_with(Engine::Docker);
}

/// Docker and podman give a restarted container's address to the next one that starts.
#[test]
fn no_rule_is_advised_for_an_address_that_a_restart_changes() {
    let overlay = "-d cnm-overlay --ipam-driver cnm-overlay --subnet 10.94.0.0/16";
    let dual_stack = "--ipv6 --subnet 10.70.0.0/24 --subnet fd70::/64";
    for (engine, options, to) in [
        (Engine::Docker, overlay, "198.51.100.1:5000"),
        (Engine::Docker, overlay, "10.94.1.1:5000"),
        (Engine::Docker, "", "198.51.100.1:5000"),
        (Engine::Podman, "--disable-dns", "198.51.100.1:5000"),
        (Engine::Podman, dual_stack, "[fd70::1]:5000"),
    ] {
        let mut mistake = beside_bystander(to, options).host_server("5000");
        if options == dual_stack {
            mistake.containers[0].options += " --ip 10.70.0.9";
        }
        let outcome =
            Lab::start(engine, HostKind::Plain).with_mistake(&mistake.after("ufw --force enable"), |attempt| {
                let advice = attempt.trace()?["cause"]["advice"].to_string();
                let is_warned =
                    advice.starts_with("\"the address of app can change") && advice.contains("for all containers");
                if is_warned { Ok(()) } else { Err(advice) }
            });
        outcome.unwrap();
    }
}

#[track_caller]
fn check(remedy: &str, mistake: &Mistake) {
    let lab = Lab::start(mistake.only_with.unwrap_or(Engine::Podman), mistake.host_kind);
    let outcome = lab.with_mistake(mistake, |attempt| {
        let advice = attempt.correct(mistake)?;
        if !advice.contains(remedy) {
            return Err(format!("the remedy is {advice:?}"));
        }
        attempt.check_bystander()?;

        let names = Vec::from_iter(attempt.containers.iter().rev().map(|Container { name, .. }| name.as_str()));
        let names = names.join(" ");
        attempt.run(&format!("engine stop {names}; for name in {names}; do engine start $name; done"))?;
        attempt.wait_for_connection().map_err(|error| format!("{advice:?} does not last: {error}"))?;
        attempt.check_bystander()
    });
    assert_eq!(outcome, Ok(()));
}

impl Mistake {
    /// Adds the container `bystander`, in a network of its own with these options.
    fn bystander_in(self, options: &'static str) -> Self {
        self.network("apart", options).container("bystander", "--network apart", None)
    }

    fn on(self, host_kind: HostKind) -> Self {
        Self { host_kind, ..self }
    }
}

/// Connects to `web` in the network `shop`, which has these options, and `app`.
fn to_web(from: &'static str, to: &'static str, options: &'static str) -> Mistake {
    let mistake = Mistake::connecting(from, to).network("shop", options).app(IN_SHOP);
    mistake.web("--network shop --ip 10.70.0.9", "80").bystander_in("-d cnm-bridge")
}

/// Connects to `web` in `shop` from the network `front`, which has the bystander, too.
fn from_front(to: &'static str) -> Mistake {
    let mistake = Mistake::connecting("app", to).network("shop", OF_CNM).network("front", "-d cnm-bridge");
    let mistake = mistake.app("--network front").container("bystander", "--network front", None);
    mistake.web("--network shop --ip 10.70.0.9", "80")
}

/// Connects to a service whose replica `web` hangs. `script` runs first.
fn to_replicas(script: &str) -> Mistake {
    let replica = "--network shop --network-alias api";
    let mistake = Mistake::connecting("app", "api.vip.internal:80").network("shop", OF_CNM).app(IN_SHOP);
    let mistake = mistake.web(replica, "80").container("spare", replica, Some("80")).bystander_in("-d cnm-bridge");
    mistake.fails_sometimes().after(&format!("{script}\nkill -STOP {WEB_PID}"))
}

fn to_outside(to: &'static str, options: &'static str) -> Mistake {
    Mistake::connecting("app", to).network("shop", options).app(IN_SHOP).bystander_in("-d cnm-bridge --internal")
}

fn to_host(options: &'static str) -> Mistake {
    beside_bystander("10.70.0.1:5000", options).host_server("0.0.0.0:5000")
}

/// Connects from `app` in the network `shop`, which has the bystander, too.
fn beside_bystander(to: &'static str, options: &'static str) -> Mistake {
    Mistake::connecting("app", to).network("shop", options).app(IN_SHOP).container("bystander", IN_SHOP, None)
}

/// Returns the command that creates the base chain `gate` and the chain `refuse`, with these rules.
fn guard(hook: &str, gate: &str, refuse: &str) -> String {
    let base_chain = format!("chain gate {{ type filter hook {hook} priority 0; {gate}; }}");
    format!("nft 'table inet guard {{ chain refuse {{ {refuse}; }}; {base_chain}; }}'")
}
