//! Who reaches whom behind real firewalls: with cnm, the reference plugins and netavark.

use std::thread;

use cnm_runtime_tests::Machine;
use cnm_tests::connectivity::{NamedServer, ask_patiently, outside_with_routes};
use cnm_tests::{Firewalld, Host, Namespace, OUTSIDE, Root, Sandbox, UPLINK, Watcher, eventually};
use serde_json::json;

const FRIEND: &str = "198.51.100.20";
const STRANGER: &str = "198.51.100.30";
const BANNED: &str = "198.51.100.66";
const CONTAINER: &str = "10.88.0.2";
const ALLOW_ACCEPT_RULES: &str = r#"mkdir -p /etc/cni; echo '{"acceptPublishedPorts": true, "allowedTables": ["inet filter"]}' >/etc/cni/cnm-firewall.json"#;

/// A firewall, and the connections that work behind it.
///
/// `friend`, `stranger` and `banned` connect to the published port, `direct` is the stranger's connection to the
/// container's own address, and `out` is the container's outbound connection.
struct Row {
    start: fn(&Machine) -> Option<Firewalld>,
    cnm: &'static str,
    reference: &'static str,
    netavark: &'static str,
    /// The reference plugins and netavark lose `out` if the firewall is started after the container.
    must_be_first: bool,
    /// Commands that the administrator runs one after the other, each with the connections that work then with cnm.
    changes: &'static [(&'static str, &'static str)],
}

#[test]
fn ufw_with_a_ban() {
    assert_row(&Row {
        start: |host| start_ufw(host, &format!("deny from {BANNED}")),
        cnm: "out",
        reference: "out",
        netavark: "",
        changes: &[
            ("ufw route allow to any port 80 proto tcp", "friend stranger direct out"),
            ("ufw route delete allow to any port 80 proto tcp", "out"),
            ("ufw disable; iptables -P FORWARD DROP", "out"),
            ("iptables -N DOCKER-USER; iptables -I FORWARD -j DOCKER-USER", "friend stranger banned out"),
        ],
        must_be_first: false,
    });
}

#[test]
fn ufw_with_a_source_restriction() {
    assert_row(&Row {
        start: |host| start_ufw(host, &format!("allow from {FRIEND} to any port 80 proto tcp")),
        cnm: "friend out",
        reference: "friend out",
        netavark: "friend",
        changes: &[("iptables -A FORWARD -i wg0 -j ACCEPT; ufw reload", "friend out"), ("ufw --force delete 1", "out")],
        must_be_first: false,
    });
}

/// firewalld accepts all redirected connections itself.
#[test]
fn firewalld() {
    let all = "friend stranger banned out";
    assert_row(&Row {
        start: |host| Some(Firewalld::start(host)),
        cnm: all,
        reference: all,
        netavark: all,
        changes: &[],
        must_be_first: true,
    });
}

#[test]
fn fail2ban() {
    let others = "friend stranger direct out";
    assert_row(&Row {
        start: start_fail2ban,
        cnm: others,
        reference: others,
        netavark: others,
        changes: &[
            ("iptables -P FORWARD DROP", "out"),
            (ALLOW_ACCEPT_RULES, "friend stranger out"),
            ("iptables -F f2b-web", "friend stranger banned out"),
        ],
        must_be_first: false,
    });
}

#[test]
fn nftables_conf() {
    let start =
        |host: &Machine| load(host, &format!("chain forward {{ {} ip saddr {BANNED} drop; }}", base("forward")));
    assert_row(&Row {
        start,
        cnm: "",
        reference: "",
        netavark: "",
        changes: &[
            (ALLOW_ACCEPT_RULES, "friend stranger out"),
            ("nft add rule inet filter forward ip saddr 198.51.100.30 drop", "friend out"),
            ("nft 'add rule inet filter forward reject; add rule inet filter forward accept'", "friend out"),
            ("nft flush chain inet filter forward", "friend stranger banned out"),
        ],
        must_be_first: false,
    });
}

/// The default of iptables-services. wg-quick appends a rule to it.
#[test]
fn iptables_with_a_final_reject() {
    assert_row(&Row {
        start: |host| {
            host.run(&format!("iptables -A FORWARD -s {BANNED} -j DROP"));
            host.run("iptables -A FORWARD -j REJECT --reject-with icmp-host-prohibited");
            None
        },
        cnm: "out",
        reference: "out",
        netavark: "",
        changes: &[
            (ALLOW_ACCEPT_RULES, "friend stranger out"),
            ("iptables -A FORWARD -i wg0 -j ACCEPT", "friend stranger out"),
            ("iptables -D FORWARD -s 198.51.100.66 -j DROP", "friend stranger banned out"),
        ],
        must_be_first: false,
    });
}

#[test]
fn kill_switch() {
    let start = |host: &Machine| {
        let chain = |hook| format!("chain {hook} {{ {} oifname {{ lo, wg0 }} accept; }}\n", base(hook));
        load(host, &(chain("output") + &chain("forward")))
    };
    assert_row(&Row {
        start,
        cnm: "",
        reference: "",
        netavark: "",
        changes: &[("nft 'flush chain inet filter forward; add rule inet filter forward reject'", "")],
        must_be_first: false,
    });
}

fn base(hook: &str) -> String {
    format!("type filter hook {hook} priority 0; policy drop;")
}

fn load(host: &Machine, chains: &str) -> Option<Firewalld> {
    host.write_file("/etc/nftables.conf", format!("table inet filter {{\n{chains}\n}}\n"));
    host.run("nft -f /etc/nftables.conf");
    None
}

fn start_ufw(host: &Machine, rule: &str) -> Option<Firewalld> {
    // Otherwise ufw would change sysctls of the whole machine.
    host.run("sed -i s/^IPT_SYSCTL=.*/IPT_SYSCTL=/ /etc/default/ufw");
    host.run(&format!("ufw route {rule}"));
    host.run("ufw --force enable");
    None
}

/// Starts fail2ban, which ends with the PID namespace.
fn start_fail2ban(host: &Machine) -> Option<Firewalld> {
    let jails = "[sshd]\nenabled = false\n[web]\nenabled = true\nfilter =\nbackend = polling\nlogpath = /run/web.log\n\
                 usedns = no\nignoreself = false\nbanaction = iptables-allports\nchain = FORWARD\n";
    host.write_file("/etc/fail2ban/jail.local", jails);
    host.write_file("/etc/fail2ban/fail2ban.local", "[Definition]\ndbfile = None\n");
    host.write_file("/run/web.log", "");
    let script = format!("mkdir -p /run/fail2ban; fail2ban-client start; fail2ban-client set web banip {BANNED}");
    let _ = host.run_with_env(&[], "sh", &["-ec", &script]).expect_success();
    eventually("the address is banned", || {
        let rules = host.run("iptables -S");
        if rules.contains(BANNED) { Ok(None) } else { Err(rules) }
    })
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Implementation {
    Cnm,
    Reference,
    Netavark,
}

/// Checks the row with a firewall that is started before the container, and with one that is started after it.
#[track_caller]
fn assert_row(row: &Row) {
    use Implementation::*;
    let cases = [(Cnm, row.cnm), (Reference, row.reference), (Netavark, row.netavark)];
    let differences: Vec<String> = thread::scope(|scope| {
        let all = cases.into_iter().flat_map(|(implementation, expected)| {
            [true, false].map(|is_first| {
                scope.spawn(move || {
                    let found = observe(row, implementation, is_first);
                    let loses_out = row.must_be_first && !is_first && matches!(implementation, Reference | Netavark);
                    let expected = if loses_out { expected.trim_end_matches(" out") } else { expected };
                    (found != expected).then(|| format!("{implementation:?}, firewall first: {is_first}: {found:?}"))
                })
            })
        });
        all.collect::<Vec<_>>().into_iter().filter_map(|one| one.join().expect("a host")).collect()
    });
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

/// Returns the connections that work. With cnm behind a firewall that was started first, it also checks the row's
/// changes.
fn observe(row: &Row, implementation: Implementation, is_firewall_first: bool) -> String {
    let host = Machine::new(Box::new(Host::with_root(&Root::debian_13())), &[]);
    let (outside, _server) = outside_with_routes(&host);
    let [friend, stranger, banned] = [("friend", FRIEND), ("stranger", STRANGER), ("banned", BANNED)]
        .map(|(name, address)| add_client(&host, &outside, name, address));
    let container = host.sandbox("web");
    let _web = NamedServer::start(&container, 80, "web");

    let _firewalld = is_firewall_first.then(|| (row.start)(&host));
    connect(&host, implementation, &container);
    let _watcher = (implementation == Implementation::Cnm).then(|| Watcher::start(&host, "/run/conf"));
    let _later = (!is_firewall_first).then(|| (row.start)(&host));
    if implementation == Implementation::Cnm {
        wait_for_watcher(&host);
    }

    let questions: Questions<'_> = [
        ("friend", &friend, UPLINK[0], 8080),
        ("stranger", &stranger, UPLINK[0], 8080),
        ("banned", &banned, UPLINK[0], 8080),
        ("direct", &stranger, CONTAINER, 80),
        ("out", &container, OUTSIDE[0], 80),
    ];
    let working = ask_all(questions);
    if implementation == Implementation::Cnm && is_firewall_first {
        for (command, expected) in row.changes {
            let _ = host.try_shell(command).expect_success();
            wait_for_watcher(&host);
            assert_eq!(ask_all(questions), *expected, "after {command}");
        }
    }
    working
}

fn wait_for_watcher(host: &Machine) {
    eventually("the watcher has followed the firewall", || {
        let text = host.try_cnm(&[("CNI_PATH", host.plugins().directory())], "repair --dry-run").expect_success();
        if text.contains("1 connection is intact") { Ok(()) } else { Err(text) }
    });
}

/// Name, client, address and port of each connection.
type Questions<'a> = [(&'a str, &'a Namespace, &'a str, u16); 5];

/// Returns the names of the connections that work.
fn ask_all(questions: Questions<'_>) -> String {
    thread::scope(|scope| {
        let asked = questions.map(|(name, from, address, port)| {
            let target = (address.parse::<std::net::IpAddr>().expect("an address"), port).into();
            (name, scope.spawn(move || ask_patiently(from, target, false)))
        });
        let is_answer = |answer: String| answer.starts_with("web ") || answer.starts_with("outside ");
        let working = asked.into_iter().filter_map(|(name, answer)| is_answer(answer.join().ok()?).then_some(name));
        working.collect::<Vec<_>>().join(" ")
    })
}

/// Another machine in the host's LAN, with a route to the container.
fn add_client(host: &Machine, outside: &Sandbox, name: &str, address: &str) -> Sandbox {
    let client = host.sandbox(name);
    outside.run(&format!("ip link add link eth0 name lan netns {name} type macvlan"));
    client.ip_batch(&[
        "link set lan up".into(),
        format!("addr add {address}/24 dev lan"),
        format!("route add {CONTAINER} via {}", UPLINK[0]),
    ]);
    client
}

/// Connects the container to the network of podman, and publishes its port 80 as 8080.
fn connect(host: &Machine, implementation: Implementation, container: &Sandbox) {
    if implementation == Implementation::Netavark {
        let port = json!({"host_ip": "", "container_port": 80, "host_port": 8080, "range": 1, "protocol": "tcp"});
        let network = json!({
            "name": "podman", "id": "ab".repeat(32), "driver": "bridge", "network_interface": "podman0",
            "subnets": [{"subnet": "10.88.0.0/16", "gateway": "10.88.0.1"}],
            "ipv6_enabled": false, "internal": false, "dns_enabled": false,
        });
        let request = json!({
            "container_id": "cd".repeat(32), "container_name": "web", "port_mappings": [port],
            "networks": {"podman": {"interface_name": "eth0", "static_ips": [CONTAINER]}},
            "network_info": {"podman": network},
        });
        host.write_file("/run/netavark/request", request.to_string());
        let options = "--firewall-driver nftables --config /run/netavark --file /run/netavark/request";
        host.run(&format!("/usr/lib/podman/netavark {options} setup {}", container.path()));
        return;
    }

    let ipam = json!({"type": "host-local", "subnet": "10.88.0.0/16", "routes": [{"dst": "0.0.0.0/0"}]});
    let plugins = json!([
        {"type": "bridge", "bridge": "cni-podman0", "isGateway": true, "ipMasq": true, "ipam": ipam},
        {"type": "portmap", "capabilities": {"portMappings": true}},
        {"type": "firewall"},
    ]);
    host.write_file(
        "/run/conf/podman.conflist",
        json!({"cniVersion": "0.4.0", "name": "podman", "plugins": plugins}).to_string(),
    );
    let path = match implementation {
        Implementation::Cnm => host.plugins().directory(),
        Implementation::Reference | Implementation::Netavark => "/usr/lib/cni",
    };
    let port = json!({"portMappings": [{"hostPort": 8080, "containerPort": 80, "protocol": "tcp"}]});
    let environment = [("NETCONFPATH", "/run/conf"), ("CNI_PATH", path)];
    let _ = host.try_cnm(&environment, &format!("connect podman web --cap {port}")).expect_success();
}
