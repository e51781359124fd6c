//! Mistakes in configurations and calls must cause clear errors.

use cnm_tests::{Conf, Host};

use super::V4;

#[test]
fn add_fails_when_the_bridge_is_full() {
    let host = Host::new();
    let web = Conf::bridge("web").subnet("10.1.0.0/16").with_nat();
    host.prepare_network(&web);
    let pair = |number: usize| {
        let port = |name: &str| format!("link set {name}{number} master br-web");
        [format!("link add a{number} type veth peer name b{number}"), port("a"), port("b")]
    };
    // Leave room for only one more port than the pairs have: a bridge has at most 1023.
    let mut lines: Vec<String> = (0..512).flat_map(pair).collect();
    lines.pop();
    host.ip_batch(&lines);
    let sandbox = host.sandbox("one");
    let before = host.snapshot();
    host.add(&web, &sandbox).fails_with(999, &["bridge br-web is full", "at most 1,023 ports"]);
    host.assert_unchanged(&before);
}

#[test]
fn a_fifo_or_kmsg_as_cni_netns_is_refused_and_not_read() {
    let host = Host::new();
    let web = Conf::bridge("web").subnet(V4);
    host.run("mkfifo /run/fifo");
    for path in ["/run/fifo", "/proc/kmsg"] {
        let call = || host.call_plugin("bridge", "ADD").conf(&web).container("one").ifname("eth0").netns(path);
        call().run().fails_with(8, &[path, "not a network namespace"]);
    }
}

#[test]
fn a_fifo_or_kmsg_as_resolv_conf_is_refused_and_not_read() {
    let host = Host::new();
    host.run("mkfifo /run/fifo");
    for path in ["/run/fifo", "/proc/kmsg"] {
        let sandbox = host.sandbox(path.rsplit('/').next().unwrap());
        let web = Conf::bridge("web").subnet(V4).ipam("resolvConf", path);
        host.add(&web, &sandbox).fails_with(103, &[path, "must be an ordinary file"]);
    }
}

#[test]
fn a_network_plugin_as_ipam_type_is_refused() {
    let host = Host::new();
    for kind in ["bridge", "macvlan", "portmap"] {
        let sandbox = host.sandbox(kind);
        let web = Conf::bridge("web").version("1.1.0").ipam("type", kind);
        let before = host.snapshot();
        let words = [&format!("ipam.type: {kind} is not an IPAM plugin")[..]];
        host.add(&web, &sandbox).fails_with(7, &words);
        host.status(&web).fails_with(7, &words);
        host.gc(&web).fails_with(7, &words);
        host.assert_unchanged(&before);
    }
}
