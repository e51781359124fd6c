//! `cnm trace` resolves a name exactly if the client's real C library does.

use std::net::Ipv4Addr;
use std::time::Duration;

use cnm_tests::trace::Outage;
use cnm_tests::{DnsReply, Host, eventually};

use super::bridge_site;

/// A program that resolves its argument, or waits forever if it has none.
const CLIENT: &str = "#include <netdb.h>
#include <unistd.h>
int main(int count, char **arguments) {
    struct addrinfo *addresses;
    return count < 2 ? pause() : getaddrinfo(arguments[1], 0, 0, &addresses) != 0;
}";

const SERVER: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 2);

/// The name, the lines of `resolv.conf` before `nameserver 198.51.100.2`, and whether glibc and musl find the name.
/// The DNS server at 10.80.0.3 knows no name, and 10.80.0.9 is an unused address.
const LOOKUPS: [(&str, &str, bool, bool); 13] = [
    ("db.shop.lan", "", true, true),
    ("db", "", false, false),
    ("db", "search other.lan shop.lan", true, true),
    ("db.shop", "search lan", true, false),
    ("db", "search shop.lan\noptions ndots:0", true, false),
    ("db", "search empty.lan shop.lan", true, false),
    ("db", "search failing.lan shop.lan\noptions timeout:1", true, false),
    ("only-ipv4.lan", "", true, false),
    ("db.shop.lan", "nameserver 10.80.0.9\noptions timeout:1", true, true),
    ("late.lan", "nameserver 10.80.0.3", false, false),
    ("slow.lan", "", true, true),
    ("slow.lan", "options timeout:1 attempts:1", false, false),
    ("slow.lan", "options timeout:1 attempts:5", true, false),
];

fn reply(name: &str, is_ipv4: bool) -> DnsReply {
    let address = || if is_ipv4 { DnsReply::Address(SERVER) } else { DnsReply::Empty };
    match name {
        "db.shop.lan" => address(),
        "only-ipv4.lan" if is_ipv4 => address(),
        "late.lan" => DnsReply::After(Duration::from_secs(1), Box::new(address())),
        "slow.lan" => DnsReply::After(Duration::from_millis(2200), Box::new(address())),
        "db.empty.lan" => DnsReply::Empty,
        "db.failing.lan" => DnsReply::Failure,
        _ => DnsReply::NoName,
    }
}

/// Compares the trace with a client that `compiler` has built. `is_found` selects the library's column of the table.
fn compare(compiler: &str, is_found: fn(bool, bool) -> bool) {
    let host = Host::new();
    let site = bridge_site(&host);
    let _servers =
        [site.outside.start_dns_server_with(reply), site.server.start_dns_server_with(|_, _| DnsReply::NoName)];
    host.write_file("/run/client.c", CLIENT);
    host.write_file("/etc/netns/client/nsswitch.conf", "hosts: files dns\n");
    host.run(&format!("{compiler} -o /run/client /run/client.c"));
    let process = host.start("ip", &["netns", "exec", "client", "/run/client"]);
    eventually("the client waits", || match host.read_file(&format!("/proc/{}/stat", process.pid())) {
        Some(status) if status.contains("(client) S") => Ok(()),
        status => Err(format!("{status:?}")),
    });

    for (name, settings, by_glibc, by_musl) in LOOKUPS {
        site.shell.run(&format!("printf '{settings}\\nnameserver {SERVER}\\n' >/etc/netns/client/resolv.conf"));
        let real = host.try_run(&format!("ip netns exec client /run/client {name}"));
        assert_eq!(real.status.success(), is_found(by_glibc, by_musl), "the real lookup of {name} with {settings:?}");

        let report = site.shell.trace(&format!("cnm trace /proc/{}/ns/net {name}:443", process.pid()));
        let expected = if real.status.success() { None } else { Some("name") };
        assert_eq!(report["cause"]["kind"].as_str(), expected, "{name} with {settings:?}: {report}");
    }
}

#[test]
fn names_resolve_as_with_glibc() {
    compare("cc", |by_glibc, _| by_glibc);
}

#[test]
fn names_resolve_as_with_musl() {
    compare("musl-gcc", |_, by_musl| by_musl);
}

#[test]
fn the_report_counts_all_addresses_of_a_name_that_were_not_probed() {
    let host = Host::new();
    let site = bridge_site(&host);
    let hosts = Vec::from_iter((2..22).map(|last| format!("198.51.100.{last} many.lan\n")));
    host.write_file("/etc/netns/client/hosts", hosts.concat());

    let report = site.shell.trace("cnm trace client many.lan:443");
    assert_eq!(report["verdict"], "reached", "{report}");
    assert!(report["blind"].to_string().contains("198.51.100.19 and 2 more, which a client may try first"), "{report}");
    for command in ["which fails; see: cnm trace client 198.51.100.3:443", "run: cnm trace client 198.51.100.4:443"] {
        assert!(report["caveat"].to_string().contains(command), "{report}");
    }

    site.shell.run("for last in $(seq 3 21); do ip -n outside address add 198.51.100.$last/24 dev eth0; done");
    let report = site.shell.trace("cnm trace client many.lan:443");
    assert!(report["caveat"].to_string().ends_with("run: cnm trace client 198.51.100.18:443\""), "{report}");

    host.write_file("/etc/netns/client/hosts", hosts[..16].concat());
    assert_eq!(site.shell.trace("cnm trace client many.lan:443").get("caveat"), None);
}

#[test]
fn the_verdict_is_unknown_where_the_libraries_differ() {
    let host = Host::new();
    let site = bridge_site(&host);
    let _servers =
        [site.outside.start_dns_server_with(reply), site.server.start_dns_server_with(|_, _| DnsReply::NoName)];
    let long_search = format!("search shop.lan{}", " other.lan".repeat(30));

    // Any program may enter the client's namespace, so its library is not known.
    for (name, settings, words) in [
        ("db", "search shop.lan\noptions ndots:0", "musl"),
        ("db.shop.lan", "nameserver 10.80.0.3\noptions rotate", "the option rotate"),
        ("db.shop.lan", "  nameserver 10.80.0.3", "the line"),
        ("db.shop.lan", "nameserver 10.80.0.3\r", "the line"),
        ("db", &long_search, "more than 254 characters"),
    ] {
        host.write_file("/etc/netns/client/resolv.conf", format!("{settings}\nnameserver {SERVER}\n"));
        let report = site.shell.trace(&format!("cnm trace client {name}:443"));
        Outage::default().cause("unknown", &[words]).assert_named_in(&report);
    }
}
