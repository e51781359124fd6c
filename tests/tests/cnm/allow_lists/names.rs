//! Domain names in `allowTo`, and `cnm refused`.

use std::net::{IpAddr, UdpSocket};
use std::thread;

use cnm_tests::connectivity::allow_lists::{Surroundings, assert_open, assert_refused};
use cnm_tests::connectivity::listed_names::{
    Engine, RESOLVER, assert_names_open, assert_names_refused, assert_names_work, start_internet,
};
use cnm_tests::dns_messages::{Transport, UpstreamServer, assert_response, describe, exchange, query};
use cnm_tests::{Finished, Sandbox};
use serde_json::json;
use simple_dns::TYPE;

use super::Site;
use crate::test_host::TestHost;

/// The command `cnm`, with the options that select a driver.
struct Command<'a>(&'a TestHost, &'static str);

impl Engine for Command<'_> {
    fn create(&self, arguments: &str) -> Finished {
        self.cnm(&format!("create {} {arguments}", self.1))
    }

    fn start(&self, network: &str, name: &str) -> Sandbox {
        let sandbox = self.0.sandbox(name);
        self.0.cnm(&format!("connect {network} {name}"));
        sandbox
    }

    fn remove(&self, network: &str, name: &str) {
        self.0.cnm(&format!("disconnect {network} {name}"));
    }

    fn cnm(&self, arguments: &str) -> Finished {
        self.0.run_cnm(arguments)
    }

    fn flush(&self) {
        self.0.run("nft flush ruleset");
    }
}

fn assert_names_work_with(driver: &'static str) {
    let host = TestHost::new();
    let site = Site { around: Surroundings::new(&host), host };
    assert_names_work(&site, &site.around, &Command(&site, driver));
    site.assert_no_lists();
    site.cnm("rm box mixed");
    assert_eq!(site.list_directory("/run/cnm-refused"), [""; 0]);
}

/// Returns a site whose network `box` has this `list`, its DNS server, and its container `app`.
pub(super) fn site_with(list: &str) -> (Site, UpstreamServer, Sandbox) {
    let site = Site::new();
    let server = start_internet(&site, &site.around);
    site.set_list("allowTo", list);
    let app = site.connect("box", "app", "");
    (site, server, app)
}

#[test]
fn names_work_with_a_bridge() {
    assert_names_work_with("-d bridge");
}

#[test]
fn names_work_with_ptp() {
    assert_names_work_with("-d ptp -o ipMasq=true");
}

#[test]
fn a_list_of_addresses_forwards_no_query_and_refused_lists_the_name() {
    let (site, server, app) = site_with("198.51.100.5:80,host:11434");
    assert_response(&app, "app", TYPE::A, "10.94.0.2");
    assert_response(&app, "h5.test", TYPE::A, "NameError");
    assert!(!server.was_asked_for("h5"));
    assert!(site.cnm("refused box").contains(" h5.test "), "{}", site.cnm("refused box"));
    site.assert_reports("trace app h5.test:80", "allowTo of the network box has no entry for that name");

    for list in ["internet:443", "0.0.0.0/0:443", "198.51.100.5,::/0"] {
        site.apply_list("allowTo", list);
        assert_response(&app, "h5.test", TYPE::A, "198.51.100.5");
    }
}

#[test]
fn musl_finds_a_listed_name_after_its_search_domain() {
    let (site, _server, _app) = site_with("code.test");
    site.write_file("/run/client.c", "#include <netdb.h>\nint main() { return !gethostbyname(\"code.test\"); }");
    site.run("musl-gcc -static -o /run/client /run/client.c");
    site.write_file("/etc/netns/app/resolv.conf", "nameserver 127.0.0.11\nsearch lan.test\noptions ndots:5\n");
    site.run("ip netns exec app /run/client");
}

#[test]
fn each_network_that_lists_a_name_learns_it_and_any_network_forwards() {
    let (site, server, app) = site_with("h5.test");
    site.cnm("create -o allowTo=h5.test,h6.test Second");
    site.cnm("connect Second app");
    let neighbour = site.connect("Second", "neighbour", "");
    assert_response(&app, "h7.test", TYPE::A, "NameError");
    assert!(!server.was_asked_for("h7"));
    assert_names_open(&app, &["h5.test:80"]);
    assert_response(&app, "h6.test", TYPE::A, "198.51.100.6");
    assert_open(&neighbour, &["198.51.100.5:80", "198.51.100.6:80"]);

    // The default route is in the network that lacks the name.
    assert_refused(&app, &["198.51.100.6:80"]);
    assert!(site.cnm("refused box").contains(" h6.test:80 "));
    site.assert_reports("trace app h6.test:80", "allowTo of the network box has no entry for h6.test:80");

    site.cnm("connect other app");
    assert_response(&app, "h7.test", TYPE::A, "198.51.100.7");
    assert_refused(&neighbour, &["198.51.100.7:80"]);
}

#[test]
fn a_container_cannot_answer_in_place_of_the_networks_server() {
    let (site, _server, _app) = site_with("none");
    site.cnm("create --dns 10.1.2.1 -o allowTo=h5.test own");
    let job = site.connect("own", "job", "");
    job.ip_batch(&["link set lo up", "address add 10.1.2.1 dev lo"]);
    let _forger = UpstreamServer::start(&job, "10.1.2.1");
    assert_response(&job, "h5.test", TYPE::A, "198.51.100.5");
}

#[test]
fn a_busy_entry_loses_its_oldest_addresses_and_a_quiet_one_none() {
    let (site, _server, app) = site_with("h5.test,*.pkg.test");
    assert_names_open(&app, &["h5.test:80"]);
    for number in [1, 2, 3, 4, 1, 5] {
        let response = exchange(&app, RESOLVER, Transport::Tcp, &query(&format!("store{number}.pkg.test"), TYPE::AAAA));
        assert_ne!(describe(&response.unwrap()), "ServerFailure");
    }
    let rules = site.run("nft list table inet cnm");
    assert_eq!(
        [1, 2, 3, 4, 5].map(|number| rules.matches(&format!("2001:db8:700{number}:")).count()),
        [2000, 0, 0, 2000, 2000]
    );
    assert_open(&app, &["198.51.100.5:80"]);
    site.cnm("check box app");
}

#[test]
fn names_stay_open_while_the_list_changes() {
    let (site, _server, app) = site_with("*.pkg.test");
    thread::scope(|scope| {
        let client = scope.spawn(|| {
            for number in 100..205 {
                assert_names_open(&app, &[&format!("h{number}.pkg.test:80"), "h5.pkg.test:80"]);
            }
        });
        for port in (1..20).take_while(|_| !client.is_finished()) {
            site.cnm(&format!("network update box --add allowTo=code.test:{port}"));
            site.cnm("check box app");
        }
    });
}

#[test]
fn a_full_disk_opens_nothing_new() {
    let site = Site::new();
    let _server = start_internet(&site, &site.around);
    site.set_list("allowTo", "*.pkg.test");
    site.run("mount --mkdir -t tmpfs -o size=8k none /run/cnm-allow-lists");
    let app = site.app();
    assert_names_open(&app, &["h5.pkg.test:80"]);
    let long_name = format!("pool.{0}.{0}.pkg.test", "x".repeat(60));
    assert_eq!(app.resolve_by_tcp(RESOLVER, &long_name), Ok(Vec::new()));
    site.cnm("check box app");
    assert_refused(&app, &["198.51.100.200:80"]);
    assert_names_open(&app, &["h5.pkg.test:80", "h6.pkg.test:80"]);
}

#[test]
fn a_saved_ruleset_loads_and_its_repair_restores_the_later_addresses() {
    let (site, _server, app) = site_with("code.test:80,*.pkg.test:1-99");
    assert_names_refused(&app, &["code.test:5432"]);
    app.assert_cannot_reach(IpAddr::from([198, 51, 100, 9]));
    assert!(site.cnm("refused").contains(" 198.51.100.9 "));
    site.write_file("/run/saved.nft", format!("flush ruleset\n{}", site.run("nft list ruleset")));
    assert_names_open(&app, &["h5.pkg.test:80"]);

    site.run("nft -f /run/saved.nft");
    site.assert_reports("check box app", "allowTo");
    site.cnm("repair");
    assert_open(&app, &["198.51.100.5:80"]);
    assert_names_open(&app, &["h6.pkg.test:80"]);
}

#[test]
fn the_records_are_bounded_and_a_full_set_opens_nothing() {
    let (site, _server, app) = site_with("none");
    let socket = app.enter(|| UdpSocket::bind("0.0.0.0:0")).unwrap();
    assert_refused(&app, &["198.51.100.2:80"]);
    for port in 1..=1100 {
        socket.send_to(b"", ("198.51.100.2", port)).unwrap();
    }
    thread::scope(|scope| {
        for client in 0..55 {
            let app = &app;
            scope.spawn(move || {
                (0..20).for_each(|number| drop(app.resolve_in_order(RESOLVER, &format!("n{client}-{number}.test"))))
            });
        }
    });
    assert_refused(&app, &["198.51.100.2:5432"]);
    site.cnm("disconnect box app");
    assert_eq!(site.cnm_json("refused box").as_array().unwrap().len(), 2048);
}

#[test]
fn names_without_container_dns_are_reported() {
    let site = Site::new();
    site.edit("dnsname", |plugin| *plugin = json!({"type": "tuning"}));
    site.assert_reports("network update box --add allowTo=code.test", "need container DNS");
    site.set_list("allowTo", "code.test");
    site.assert_reports("status", "need container DNS");
}
