//! The arguments of `cnm trace`, and what it prints for people.

use cnm_tests::trace::Shell;
use cnm_tests::trace::site::Site;
use cnm_tests::trace::site::{INBOUND, OUTBOUND, PEER, PEER6};
use cnm_tests::{Host, eventually};

use super::{bridge_site, nft};

#[track_caller]
fn assert_contains_in_order(text: &str, parts: &[&str]) {
    let mut rest = text;
    for part in parts {
        (_, rest) = rest.split_once(part).unwrap_or_else(|| panic!("{part:?} is missing or misplaced in:\n{text}"));
    }
}

mod smoke {
    use super::*;

    #[test]
    fn working_connections_are_reached() {
        let host = Host::new();
        let site = bridge_site(&host);
        for arguments in [OUTBOUND, PEER, PEER6] {
            site.assert_works(arguments);
        }
    }

    /// In a user namespace, `cnm connect` writes no `resolv.conf` for a sandbox.
    mod real_root {
        use super::*;

        #[test]
        fn the_steps_and_the_verdict_are_printed() {
            let host = Host::new();
            let site = bridge_site(&host);
            for (arguments, steps) in [
                (OUTBOUND, ["sent by client", "routed on the host", "masqueraded as 198.51.100.1"]),
                ("client server:80", ["resolves server", "crosses the network web", "delivered to server"]),
                (
                    "-6 /run/netns/client server",
                    ["fd00:80::2 → fd00:80::3/icmp", "server replies", "delivered to client"],
                ),
                (
                    "198.51.100.2 host:8080",
                    ["arrives at eth0", "published port: redirected to server", "would leave by"],
                ),
            ] {
                let text = site.shell.run(&format!("cnm trace {arguments}"));
                assert_contains_in_order(&text, &[&steps[..], &["REACHED"]].concat());
            }

            site.shell.run(&nft("ip", "forward", "meta mark set 5; tcp dport 80 drop"));
            let text = site.shell.try_run(&format!("cnm trace {INBOUND}")).text();
            assert!(text.contains("DROPPED by") && !text.contains("mark set"), "{text}");
            let text = site.shell.try_run(&format!("cnm trace --verbose {INBOUND}")).text();
            assert_contains_in_order(&text, &["mark set", "DROPPED by", "tcp dport 80 drop"]);
            assert_contains_in_order(
                &site.shell.run("cnm status"),
                &["198.51.100.1:8080/tcp", "closed", "tcp dport 80 drop"],
            );
        }
    }
}

#[test]
fn a_name_that_does_not_resolve_is_the_verdict_but_an_id_selects_the_container() {
    let host = Host::new();
    let site = bridge_site(&host);
    site.shell.run("cnm disconnect web server; cnm connect web server --id c0ffee01");
    host.write_file("/etc/netns/client/resolv.conf", "nameserver 10.80.0.2\n");
    let output = site.shell.try_run("cnm trace client server:80");
    assert!(!output.status.success());
    assert_contains_in_order(&output.text(), &["delivered to server", "DROPPED: client cannot resolve server"]);
    let text = site.shell.try_run("cnm trace client server:81").text();
    assert_contains_in_order(&text, &["hint: the probe to the address", "81", "DROPPED: client cannot resolve server"]);
    assert!(site.shell.run("cnm trace client c0ffee:80").ends_with("REACHED\n"));
}

#[test]
fn only_the_verbose_output_has_bridges_and_cnms_chains() {
    let host = Host::new();
    let site = bridge_site(&host);
    site.shell.run("cnm disconnect web client; cnm network create other; cnm connect other client");
    let text = site.shell.try_run("cnm trace client 10.80.0.3:80").text();
    assert!(
        text.ends_with("remedy: cnm network connect web client\n") && !text.contains("chain") && !text.contains("web0"),
        "{text}"
    );
    let text = site.shell.try_run("cnm trace --verbose client 10.80.0.3:80").text();
    assert_contains_in_order(&text, &["dev web0", "observed:", "chain", "DROPPED: server is in the network web"]);
}

#[test]
fn mistakes_are_explained() {
    let host = Host::new();
    let site = bridge_site(&host);
    for (arguments, message) in [
        ("client", "required"),
        ("nobody server:80", "no container nobody"),
        ("/run/netns/nobody server", "cannot open the network namespace"),
        ("host shop/nobody:80", "no pod shop/nobody"),
        ("client server:http", "not a port"),
        ("client server:65536", "not a port"),
        ("client server/udp", "needs a port"),
        ("client http://server", "instead of a URL"),
        ("client server:80 --size 1000", "does not apply to TCP"),
        ("client server -4 -6", "cannot be used with"),
        ("client 10.80.0.3 -6", "family"),
        ("198.51.100.2 fd00:80::3", "family"),
        ("client 224.0.0.1", "unicast"),
        ("198.51.100.2 198.51.100.3:80", "is on this host"),
        ("198.51.100.2 127.0.0.1:8080", "198.51.100.2 itself"),
        ("client server --interface eth0", "for packets from elsewhere"),
        ("198.51.100.2 host:8080 --interface eth9", "no interface eth9"),
    ] {
        let output = site.shell.try_run(&format!("cnm trace {arguments}"));
        assert!(!output.status.success() && output.text().is_empty(), "{arguments}: {}", output.text());
        assert!(output.error_text().contains(message), "{arguments}: {}", output.error_text());
    }
}

#[test]
fn a_conmon_selects_podmans_storage_but_no_program() {
    let host = Host::new();
    host.run("mount -t tmpfs none /usr/local/sbin");
    host.run("mkdir /run/other");
    for directory in ["/usr/local/sbin", "/run/other"] {
        host.write_file(&format!("{directory}/podman"), "#!/bin/sh\necho \"$0 $*\" >>/run/calls\n");
        host.run(&format!("chmod 755 {directory}/podman"));
    }
    host.run("cp /bin/sh /run/other/conmon");
    host.run("mkfifo /run/other/never");
    let options = "--root /run/store --runtime /run/other/podman --syslog --transient-store=false --storage-opt \
                   overlay.mount_program=/run/other/podman --storage-opt overlay.imagestore=/run/images \
                   --storage-opt overlay.imagestore=/run/x,overlay.mount_program=/run/other/podman \
                   --conmon=/run/other/podman container cleanup --root x";
    let mut arguments =
        vec!["-c", "touch /run/started; read line </run/other/never", "--exit-command", "/run/other/podman"];
    arguments.extend(options.split(' ').flat_map(|word| ["--exit-command-arg", word]));
    let _conmon = host.start("/run/other/conmon", &arguments);
    eventually("conmon runs", || host.read_file("/run/started").ok_or_else(String::new));

    let cnm = host.plugins().program("cnm");
    host.try_run(&format!("env PATH=/run/other {} trace host 127.0.0.1:80", cnm.display()));
    let expected = "/usr/local/sbin/podman --root /run/store --transient-store=false \
                    --storage-opt overlay.imagestore=/run/images ps --all --quiet --no-trunc\n";
    assert_eq!(host.read_file("/run/calls").as_deref(), Some(expected));
}

#[test]
fn status_ends_with_no_problems_only_without_warnings_and_dropped_probes() {
    let host = Host::new();
    let shell = Shell::new(&host);
    let last_line = || shell.run("cnm status").lines().last().unwrap().to_owned();
    assert_eq!(last_line(), "no problems");

    host.write_file("/etc/cni/net.d/zz-broken.conflist", "{");
    assert_eq!(last_line(), "1 warning, see above");

    let _site = bridge_site(&host);
    shell.run(&nft("inet", "forward", "tcp dport 80 drop"));
    assert!(last_line().ends_with(" and 2 dropped probes, see above"), "{}", last_line());
}

#[test]
fn a_drop_by_an_allow_list_is_no_finding() {
    let host = Host::new();
    let site = Site::new(Shell::new(&host), "-o allowTo=none -o allowFrom=192.0.2.7");
    let status = site.shell.run("cnm status -v");
    assert!(status.contains("closed: the network's option allowTo") && !status.contains("dropped probe"), "{status}");
}
