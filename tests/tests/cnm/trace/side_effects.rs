//! Traces and probes leave no state, and disturb neither other machines, nor containers, nor each other.

use std::thread;

use cnm_tests::trace::site::{INBOUND, INBOUND6, OUTBOUND, PEER, Site, TO_HOST};
use cnm_tests::{Capture, Frame, Host, OUTSIDE, Watcher};

use super::{ALL_PROBES, bridge_site, nft};
use crate::test_host::cnm_program;

/// Hides `/dev/net/tun` from the test's host. A pod lacks it, too.
const HIDE_TUN: &str = "mount --no-mtab -t tmpfs none /dev/net";

/// Rules that let a probe pass, or answer it with an ICMP error or a TCP reset: the family, the hook, the rule, and how
/// many probes of `cnm status` it closes.
const RULES: [(&str, &str, &str, usize); 5] = [
    ("inet", "forward", "accept", 0),
    ("inet", "forward", "ct state new reject", 6),
    ("inet", "forward", "ct state new reject with tcp reset", 4),
    ("inet", "forward", "ct direction reply reject", 2),
    ("netdev", "ingress device eth0", "tcp dport 8080 reject with tcp reset", 2),
];

/// Whether a frame has an IP packet other than IGMP, MLD and neighbour discovery, which the kernel sends at any time.
fn is_traffic(frame: &Frame) -> bool {
    const HOP_BY_HOP: u8 = 0;
    const IGMP: u8 = 2;
    const ICMPV6: u8 = 58;
    const ECHO_REPLY: u8 = 129;
    let packet = &frame.bytes[14..];
    match frame.bytes[12..14] {
        [0x08, 0x00] => packet[9] != IGMP,
        [0x86, 0xdd] if packet[6] == ICMPV6 => packet[40] <= ECHO_REPLY,
        [0x86, 0xdd] => packet[6] != HOP_BY_HOP,
        _ => false,
    }
}

#[track_caller]
fn assert_no_traffic(capture: &mut Capture, context: &str) {
    let traffic = Vec::from_iter(capture.frames().iter().filter(|frame| is_traffic(frame)));
    assert!(traffic.is_empty(), "{context}: {traffic:02x?}");
}

#[track_caller]
fn assert_no_tracked_connections(host: &Host) {
    assert_eq!(host.run("conntrack -L -p tcp") + &host.run("conntrack -L -p udp"), "");
}

/// Creates a site whose host knows its neighbours, so that a stray packet would be sent at once.
fn site_with_neighbours(host: &Host) -> Site<'_> {
    let site = bridge_site(host);
    for address in OUTSIDE {
        site.client.assert_reaches(address);
        site.server.assert_reaches(address);
    }
    site
}

#[test]
fn the_probes_of_status_stay_inside_the_host() {
    let host = Host::new();
    let site = site_with_neighbours(&host);
    let mut captures = [&site.outside, &site.client, &site.server].map(|sandbox| sandbox.capture());
    for (family, hook, rule, closed) in RULES {
        site.shell.run(&nft(family, hook, rule));
        let status = site.shell.status();
        assert_eq!(status.probes.len(), ALL_PROBES.len(), "{rule}: {status}");
        assert_eq!(status.probes_in_state("closed").len(), closed, "{rule}: {status}");

        captures.iter_mut().for_each(|capture| assert_no_traffic(capture, rule));
        assert_no_tracked_connections(&host);
        host.run(&format!("nft delete table {family} guard"));
    }
}

#[test]
fn a_trace_from_elsewhere_sends_nothing_to_that_machine() {
    let host = Host::new();
    let site = site_with_neighbours(&host);
    let mut capture = site.outside.capture();
    let to_host = ["198.51.100.2 host", "198.51.100.2 host:5432", "198.51.100.2 host:9", "2001:db8:51::2 host:9/udp"];
    for arguments in to_host {
        let report = site.shell.trace(&format!("cnm trace {arguments}"));
        assert_no_traffic(&mut capture, &report.to_string());
    }
    for (family, hook, rule, _) in RULES {
        site.shell.run(&nft(family, hook, rule));
        for arguments in [INBOUND, INBOUND6] {
            let report = site.shell.trace(&format!("cnm trace {arguments}"));
            assert_no_traffic(&mut capture, &report.to_string());
        }
        host.run(&format!("nft delete table {family} guard"));
    }

    // A half-open connection would repeat its SYN-ACK later.
    assert_eq!(site.server.run("ss -Ht state syn-recv") + &host.run("ss -Ht state syn-recv"), "");
    site.assert_works(INBOUND);
    capture.wait_for("a real connection", is_traffic);
}

#[test]
fn several_run_at_once_and_leave_nothing_with_and_without_tun() {
    let host = Host::new();
    let site = site_with_neighbours(&host);
    site.shell.run(&nft("inet", "input", "tcp dport 5432 drop"));
    let before = host.snapshot();
    for script in ["", HIDE_TUN] {
        site.shell.run(script);
        thread::scope(|scope| {
            for arguments in [INBOUND, INBOUND, INBOUND6, OUTBOUND, PEER, TO_HOST] {
                let shell = &site.shell;
                scope.spawn(move || {
                    let report = shell.trace(&format!("cnm trace --verbose {arguments}"));
                    assert_eq!(report["verdict"], if arguments == TO_HOST { "dropped" } else { "reached" }, "{report}");
                    assert!(!report.to_string().contains("cnm-trace"), "{report}");
                });
            }
            for _ in 0..2 {
                scope.spawn(|| {
                    let status = site.shell.status();
                    assert!(status.is_success && status.probes_in_state("open") == ALL_PROBES, "{status}");
                });
            }
        });
        host.assert_unchanged(&before);
        assert_no_tracked_connections(&host);
    }
}

#[test]
fn sigkill_leaves_nothing() {
    let host = Host::new();
    let site = site_with_neighbours(&host);
    let before = host.snapshot();
    let trace = format!("trace {INBOUND}");
    for (script, filter, arguments, file) in [
        ("", "-P /dev/net/tun", "status", "</dev/net/tun"),
        ("", "-P /dev/net/tun", &trace, "</dev/net/tun"),
        (HIDE_TUN, "", &trace, "<socket:"),
    ] {
        site.shell.run(script);
        // Kill cnm when it injects its second packet. Its tables and its link exist then.
        let strace = format!("strace -y {filter} -e trace=write -e inject=write:signal=KILL:when=2");
        let log = site.shell.try_run(&format!("{strace} {} {arguments}", cnm_program())).error_text();
        assert!(log.matches(file).count() == 2 && log.contains("killed by SIGKILL"), "{arguments}: {log}");
        host.assert_unchanged(&before);
    }
    site.assert_works(INBOUND);
}

#[test]
fn the_watcher_is_not_woken() {
    let host = Host::new();
    let site = site_with_neighbours(&host);
    let watcher = Watcher::start(&host, "/etc/cni/net.d");
    let old_lines = watcher.log().len();
    // No event reports this damage, but any round of the watcher would repair and log it.
    host.run("rm /run/cnm-dns/networks/web");
    assert_eq!(site.shell.status().probes_in_state("open"), ALL_PROBES);
    site.assert_works(INBOUND);
    site.assert_works(PEER);

    // The watcher handles events in order, and logs all causes of a round.
    host.set_sysctl("net/ipv4/ip_forward", "0");
    let line = watcher.wait_for_after(old_lines, "repaired");
    assert!(line.contains("after forwarding was switched off") && !line.contains("off and"), "{:?}", watcher.log());
}
