//! Runs each test in a thread with network and mount namespaces of its own. Programs that the test starts (nft, ip,
//! iptables) are in the same namespaces.

use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;

use model::{AttachmentId, Backend, Firewall, Intent, PluginRules};
use netfilter::HostFirewall;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};

/// Runs a test in new namespaces.
pub(crate) fn in_namespace<T: Send + 'static>(test: impl FnOnce() -> T + Send + 'static) -> T {
    let test = thread::spawn(move || {
        unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS)
            .expect("these tests need root: run them with sudo, or in a container with --privileged");
        let none: Option<&Path> = None;
        mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none).unwrap();
        // For the lock of iptables and the names of `ip netns`.
        mount(Some("tmpfs"), "/run", Some("tmpfs"), MsFlags::empty(), none).unwrap();
        run("ip link set lo up");
        test()
    });
    match test.join() {
        Ok(value) => value,
        Err(panic) => std::panic::resume_unwind(panic),
    }
}

/// Lets cnm add all its accept rules to iptables and to the nftables `tables`. The namespace shares the machine's
/// `/etc`, so this writes the file that has a cluster's settings.
pub(crate) fn allow_accept_rules(tables: &[&str]) {
    run("mkdir -p /run/cnm");
    let settings = format!(r#"{{"acceptPublishedPorts": true, "allowedTables": {tables:?}}}"#);
    std::fs::write(netfilter::settings::CLUSTER_FILE, settings).unwrap();
}

/// Runs a shell command, which must succeed, and returns its output.
pub(crate) fn run(command: &str) -> String {
    match attempt(command) {
        Ok(output) => output,
        Err(output) => panic!("{command}: {output}"),
    }
}

/// Runs a shell command and returns its output, as `Err` if it failed.
#[expect(clippy::disallowed_methods, reason = "the tests compare the rules with what nft and iptables list")]
pub(crate) fn attempt(command: &str) -> Result<String, String> {
    let output = Command::new("sh").args(["-c", command]).stdin(Stdio::null()).output().unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    if output.status.success() { Ok(stdout) } else { Err(stdout + &String::from_utf8_lossy(&output.stderr)) }
}

/// Returns the ruleset as nft lists it, with the elements of each set in order. The kernel's order differs after each
/// boot.
pub(crate) fn ruleset() -> String {
    sorted(&run("nft list ruleset"))
}

/// Returns a listing of nft(8) with the elements of each set in order.
pub(crate) fn sorted(listed: &str) -> String {
    const NEXT: &str = ",\n\t\t\t     ";
    let mut parts = listed.split("elements = { ");
    let mut sorted = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (elements, rest) = part.split_once(" }\n").unwrap();
        let mut elements: Vec<&str> = elements.split(NEXT).collect();
        elements.sort_unstable();
        sorted += &format!("elements = {{ {} }}\n{rest}", elements.join(NEXT));
    }
    sorted
}

/// Creates two containers, `left` (10.1.2.3) and `right` (10.1.2.4), on the bridge `cni0` (10.1.2.1), and another host
/// `outside` (192.0.2.2), which has no route to the containers. IPv6: fd00:1:: and 2001:db8::. Returns the prefix of
/// the names of their namespaces.
pub(crate) fn topology() -> String {
    static NUMBER: AtomicU32 = AtomicU32::new(0);
    let name = format!("t{}", NUMBER.fetch_add(1, Ordering::Relaxed));
    run("sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1 net.ipv6.conf.default.accept_dad=0");
    run("ip link add cni0 type bridge && ip link set cni0 up && ip addr add 10.1.2.1/24 dev cni0 && \
         ip addr add fd00:1::1/64 dev cni0 nodad");
    for (side, number) in [("left", 3), ("right", 4)] {
        run(&format!(
            "ip netns add {name}{side} && ip link add {side} type veth peer name eth0 netns {name}{side} && \
             ip link set {side} master cni0 up && ip -n {name}{side} link set eth0 up && \
             ip -n {name}{side} addr add 10.1.2.{number}/24 dev eth0 && \
             ip -n {name}{side} addr add fd00:1::{number}/64 dev eth0 nodad && \
             ip -n {name}{side} route add default via 10.1.2.1 && ip -n {name}{side} route add default via fd00:1::1"
        ));
    }
    run(&format!(
        "ip netns add {name}outside && ip link add up0 type veth peer name eth0 netns {name}outside && ip link set up0 up && \
         ip addr add 192.0.2.1/24 dev up0 && ip addr add 2001:db8::1/64 dev up0 nodad && \
         ip -n {name}outside link set eth0 up && ip -n {name}outside addr add 192.0.2.2/24 dev eth0 && \
         ip -n {name}outside addr add 2001:db8::2/64 dev eth0 nodad"
    ));
    name
}

/// Selects the variant that is called `iptables`, as `update-alternatives` does, in this namespace only: `nft`,
/// `legacy`, or `wrapped`, which are scripts that call the first.
pub(crate) fn use_variant(variant: &str) {
    run("mkdir -p /run/alternatives && cp -a /etc/alternatives/. /run/alternatives");
    for family in ["iptables", "ip6tables"] {
        for action in ["", "-save", "-restore"] {
            let mut program = format!("/usr/sbin/{family}-{variant}{action}");
            if variant == "wrapped" {
                program = format!("/run/wrapped-{family}{action}");
                run(&format!(
                    "printf '#!/bin/sh\nexec {family}-nft{action} \"$@\"\n' > {program} && chmod +x {program}"
                ));
            }
            run(&format!("ln -sf {program} /run/alternatives/{family}{action}"));
        }
    }
    run("mount --bind /run/alternatives /etc/alternatives");
    let expected = if variant == "legacy" { "legacy" } else { "nf_tables" };
    assert!(run("iptables --version").contains(expected));
}

/// Whether an address answers one of twenty pings from a namespace. The first ones may be lost: the kernel repeats an
/// ARP request only after a second, and drops the waiting packets after three seconds.
pub(crate) fn pings(namespace: &str, to: &str) -> bool {
    (0..20).any(|_| attempt(&format!("ip netns exec {namespace} ping -c1 -W1 {to}")).is_ok())
}

/// Whether an address answers none of two pings from a namespace.
pub(crate) fn cannot_ping(namespace: &str, to: &str) -> bool {
    attempt(&format!("ip netns exec {namespace} ping -c2 -i0.2 -W1 {to}")).is_err()
}

/// [`pings`] if `answers` is true, otherwise [`cannot_ping`].
pub(crate) fn pings_if(answers: bool, namespace: &str, to: &str) -> bool {
    if answers { pings(namespace, to) } else { cannot_ping(namespace, to) }
}

pub(crate) fn masquerade(address: &str, backend: Backend) -> Intent {
    Intent::Masquerade { device: "cni0".into(), address: address.parse().unwrap(), outbound: None, backend }
}

/// Masquerades by nftables.
pub(crate) fn masquerade_on(device: &str, address: &str) -> Intent {
    let address = address.parse().unwrap();
    Intent::Masquerade { device: device.into(), address, outbound: None, backend: Backend::Nftables }
}

pub(crate) fn isolate(device: &str, internal: bool, isolated: bool) -> Intent {
    Intent::Isolate { device: device.into(), internal, isolated }
}

pub(crate) fn spoof(port: &str, mac: &str) -> Intent {
    Intent::SpoofCheck { port: port.into(), mac: mac.parse().unwrap() }
}

/// Returns the intents of an endpoint in an internal dual-stack network with a source address check.
pub(crate) fn all_intents(last: u8) -> Vec<Intent> {
    vec![
        masquerade_on("cni0", &format!("10.1.2.{last}/24")),
        masquerade_on("cni0", &format!("fd00:1::{last:x}/64")),
        isolate("cni0", true, false),
        spoof(&format!("veth{last}"), &format!("02:00:00:00:00:{last:02x}")),
    ]
}

/// Creates the tables, and returns the ruleset after the last endpoint is deleted.
pub(crate) fn create_empty_tables() -> String {
    let mut firewall = HostFirewall::new(linux::is_own_address);
    firewall.install(&attachment("first"), &all_intents(200)).unwrap();
    firewall.remove(PluginRules::Driver, &attachment("first"), None).unwrap();
    firewall.remove_shared("web").unwrap();
    let empty = ruleset();
    assert!(!empty.contains("elements") && !empty.contains("cni0"), "{empty}");
    empty
}

/// Lists cnm's tables in a fixed order, without the tables of iptables.
pub(crate) fn our_tables() -> String {
    our_tables_by("nft")
}

/// cnm's tables, as another version of nft lists them.
pub(crate) fn our_tables_by(nft: &str) -> String {
    let list = |family: &str| {
        let Ok(table) = attempt(&format!("{nft} list table {family} cnm")) else { return String::new() };
        // The version in the table's comment is no part of the layout: an upgrade cannot change it.
        let table = sorted(&table.replace("cnm 0.4.0 or newer", "cnm"));
        let table = table.strip_suffix("}\n").unwrap_or_default();
        let (head, objects) = table.split_at(table.find("\n\t").map_or(0, |at| at + 1));
        let (comment, objects) = objects.split_once('\n').unwrap_or_default();
        let mut objects: Vec<&str> = objects.split("\n\n").map(str::trim_end).collect();
        objects.sort_unstable();
        format!("{head}{comment}\n{}\n}}\n", objects.join("\n\n"))
    };
    ["inet", "bridge"].map(list).concat()
}

pub(crate) fn attachment(container: &str) -> AttachmentId {
    AttachmentId::new("web", container, "eth0")
}
