//! The fast path on a kernel with flowtables.

use cnm_tests::connectivity::allow_lists::assert_refused;
use cnm_tests::connectivity::fast_path::{Conversation, table_handle, wait_until_emptied};
use cnm_tests::{Feature, Lan, Sandbox, Watcher, eventually, require_features};

use super::SETTINGS;
use crate::test_host::TestHost;

/// A host in a LAN, with the container `web` at 10.94.0.2, which publishes its port 80 at 8080.
struct Site {
    web: Sandbox,
    lan: Lan,
    host: TestHost,
}

impl Site {
    fn new() -> Self {
        require_features(&[Feature::Flowtable]);
        let host = TestHost::new();
        let lan = Lan::new(&host);
        host.write_file(SETTINGS, r#"{"fastPath": true}"#);
        host.cnm("create --disable-dns --subnet 10.94.0.0/24 --ipv6 --subnet fd00:94::/64 -o bridge=br-web web");
        let web = host.sandbox("web");
        host.cnm("connect web web -p 8080:80");
        Self { web, lan, host }
    }

    fn watch(&self) -> Watcher<'_> {
        Watcher::start(&self.host, "/run/conf")
    }

    fn connect_station(&self) -> Conversation {
        Conversation::open(&self.lan.station, "10.1.2.10:8080", &self.web, 80)
    }

    fn connect_router(&self) -> Conversation {
        Conversation::open(&self.lan.router, "10.1.2.10:8080", &self.web, 80)
    }

    fn nft(&self, script: &str) {
        self.host.write_file("/run/script.nft", script);
        self.host.run("nft -f /run/script.nft");
    }

    /// Makes a change, and waits until the cache has been emptied and is in use again.
    fn change(&self, witness: &Conversation, change: impl FnOnce()) {
        let handle = table_handle(&self.host);
        change();
        wait_until_emptied(&self.host, handle);
        witness.wait_until_fast(&self.host);
    }
}

mod main_path {
    use super::*;

    #[test]
    fn ports_and_masquerading_are_fast_until_a_rule_ends_them_and_allow_lists_stay_out() {
        let site = Site::new();
        let host = &site.host;
        host.cnm("create --disable-dns --subnet 10.95.0.0/24 -o allowTo=10.1.2.20:5432 closed");
        let app = host.sandbox("app");
        host.cnm("connect closed app");
        // Count only TCP: in hairpin mode, the router solicitations of a container pass the chain, too.
        let rules = "ct state invalid drop; meta l4proto tcp counter";
        site.nft(&format!("table inet own {{ chain forward {{ type filter hook forward priority 0; {rules}; }}; }}"));
        let watcher = site.watch();

        let published = site.connect_station();
        let masqueraded = Conversation::open(&site.web, "[2001:db8:51::2]:81", &site.lan.router, 81);
        published.wait_until_fast(host);
        masqueraded.wait_until_fast(host);
        let counted = host.run("nft list chain inet own forward");
        published.talk();
        masqueraded.talk();
        assert_eq!(host.run("nft list chain inet own forward"), counted);

        Conversation::open(&app, "10.1.2.20:5432", &site.lan.station, 5432).assert_slow(host);
        assert_refused(&app, &["10.1.2.20:80"]);

        site.change(&masqueraded, || site.nft("add rule inet own forward ip saddr 10.1.2.20 drop"));
        published.assert_requests_are_dropped();

        drop(watcher);
        assert_eq!(table_handle(host), None);
        masqueraded.talk();
    }
}

#[test]
fn status_and_the_trace_are_right_and_the_setting_is_followed() {
    let site = Site::new();
    let host = &site.host;
    assert!(host.cnm("status").contains("fast path: off: the firewall has just changed, or cnm-repair.service"));
    let watcher = site.watch();
    let published = site.connect_station();
    published.wait_until_fast(host);

    let handle = table_handle(host);
    let status = host.cnm("status");
    assert!(status.contains("fast path: on\n") && status.ends_with("no problems\n"), "{status}");
    let _server = site.lan.router.echo_on(82);
    let trace = host.cnm("trace web 198.51.100.2:82");
    assert!(trace.contains("REACHED") && !trace.contains("fast-path"), "{trace}");
    assert_eq!(table_handle(host), handle);

    // A network that gets allow-lists beside cnm's flowtable still gets the filter that closes it during a flush.
    host.cnm("create --disable-dns --subnet 10.95.0.0/24 -o bridge=br-closed -o allowTo=none closed");
    let _app = host.sandbox("app");
    host.cnm("connect closed app");
    assert!(host.run("tc filter show dev br-closed egress").contains("bpf"));

    published.wait_until_fast(host);
    host.write_file(SETTINGS, "{}");
    published.assert_slow(host);
    assert_eq!(table_handle(host), None);
    assert!(watcher.log().iter().all(|line| line.contains("INFO")), "{:?}", watcher.log());
}

#[test]
fn a_rule_that_drops_one_direction_in_any_hook_or_variant_holds() {
    let site = Site::new();
    let host = &site.host;
    let _watcher = site.watch();
    let witness = site.connect_router();

    let late = site.connect_station();
    late.wait_until_fast(host);
    let chain = "chain late { type filter hook postrouting priority 500; ip daddr 10.1.2.20 drop; }";
    site.change(&witness, || site.nft(&format!("table inet own {{\n{chain}\n}}")));
    late.assert_responses_are_dropped();
    site.change(&witness, || site.nft("delete table inet own"));

    let legacy = site.connect_station();
    legacy.wait_until_fast(host);
    site.change(&witness, || drop(host.run("iptables-legacy -A FORWARD -s 10.1.2.20 -j DROP")));
    legacy.assert_requests_are_dropped();
    site.change(&witness, || drop(host.run("iptables-legacy -F FORWARD")));

    let routed = site.connect_station();
    routed.wait_until_fast(host);
    host.run("ip route add blackhole 10.1.2.20/32");
    routed.assert_responses_are_dropped();
}

#[test]
fn a_new_list_ends_a_fast_connection() {
    let site = Site::new();
    let host = &site.host;
    let _watcher = site.watch();
    let kept = Conversation::open(&site.web, "10.1.2.20:5432", &site.lan.station, 5432);
    let refused = Conversation::open(&site.web, "10.1.2.20:81", &site.lan.station, 81);
    kept.wait_until_fast(host);
    refused.wait_until_fast(host);

    host.cnm("network update -o allowTo=10.1.2.20:5432 web");
    eventually("the fast path is back", || table_handle(host).ok_or_else(String::new));
    kept.assert_slow(host);
    refused.assert_ended();
}

#[test]
fn connections_that_need_every_packet_stay_out() {
    let site = Site::new();
    let host = &site.host;
    let peer = host.sandbox("peer");
    host.cnm("connect web peer");
    host.set_sysctl("net/bridge/bridge-nf-call-iptables", "1");
    site.nft(
        "table inet own { chain marks { type filter hook prerouting priority -150;
            tcp dport 91 meta mark set 7; tcp sport 92 meta mark set 7; tcp dport 93 ct mark set 7; }; }",
    );
    let _watcher = site.watch();
    let witness = site.connect_router();
    witness.wait_until_fast(host);

    for port in 91..=93 {
        Conversation::open(&site.web, ("10.1.2.20", port), &site.lan.station, port).assert_slow(host);
    }
    // These frames are bridged, but pass the hook `forward`.
    Conversation::open(&peer, "10.94.0.2:80", &site.web, 80).assert_slow(host);
    Conversation::open(&peer, "10.1.2.10:8080", &site.web, 80).assert_slow(host);
    witness.wait_until_fast(host);

    host.run("tc qdisc add dev br-web root tbf rate 100mbit burst 100kb latency 50ms");
    witness.assert_slow(host);
    eventually("the fast path is back", || table_handle(host).ok_or_else(String::new));
    witness.assert_slow(host);
}

#[test]
fn a_rule_with_an_ipset_keeps_the_fast_path_off() {
    let site = Site::new();
    let host = &site.host;
    host.run("ipset create banned hash:ip");
    let watcher = site.watch();
    for (program, place) in
        [("iptables-nft", "chain FORWARD of table ip filter"), ("iptables-legacy", "iptables-legacy")]
    {
        let published = site.connect_station();
        published.wait_until_fast(host);
        host.run(&format!("{program} -A FORWARD -m comment --comment ban -m set --match-set banned src -j DROP"));
        watcher.wait_for(&format!("{place} uses an ipset"));
        published.assert_slow(host);
        host.run(&format!("{program} -D FORWARD -m comment --comment ban -m set --match-set banned src -j DROP"));
    }
}
