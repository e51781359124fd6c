//! Containers with very many links or link names must not disturb DEL and GC.

use cnm_tests::{Conf, Host, Lan, Sandbox, eventually};

/// Returns a macvlan network on the host's `eth0`.
fn network() -> Conf {
    Conf::macvlan("lan").version("1.1.0").subnet("10.1.2.0/24").ipam("rangeStart", "10.1.2.100")
}

/// Starts adding thousands of macvlans to a namespace, so that its list of links changes all the time.
fn keep_changing_links(sandbox: &Sandbox) -> cnm_tests::Running {
    sandbox.run("ip link add parent type veth peer name other");
    let mut lines: Vec<String> =
        (0..6000).map(|number| format!("link add link parent name m{number} type macvlan mode bridge")).collect();
    // Go on for minutes, without further growth. The process is killed when the test ends.
    for _ in 0..20_000 {
        lines.extend(["link add link parent name last type macvlan", "link delete last"].map(String::from));
    }
    let host_file = format!("/run/batch-{}", sandbox.name());
    sandbox.write_file(&host_file, lines.join("\n"));
    let changing = sandbox.start("ip", &["-batch", &host_file]);
    eventually("there are many links", || {
        let text = sandbox.run("ip -br link");
        if text.lines().count() > 600 { Ok(()) } else { Err(format!("{} links", text.lines().count())) }
    });
    changing
}

#[test]
fn del_and_gc_work_while_another_container_changes_its_links() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    let (attacker, _) = host.attach(&network(), "attacker");
    let (first, _) = host.attach(&network(), "first");
    let (second, _) = host.attach(&network(), "second");
    let changing = keep_changing_links(&attacker);
    // Without CNI_NETNS, DEL searches all namespaces.
    host.call("DEL", &network(), &first).netns("").run().succeeds_silently();
    host.gc(&network().valid_attachments(&[("attacker", "eth0")])).succeeds_silently();
    assert!(changing.is_running(), "the links were changing until here");
    assert!(!first.has_link("eth0") && !second.has_link("eth0") && attacker.has_link("eth0"));
}

#[test]
fn del_finds_a_renamed_link_with_many_alternative_names() {
    // The kernel allows 64 KiB of names, which is too large for one message in a list of links.
    let names = |link: &str| -> Vec<String> {
        (0..480).map(|number| format!("link property add dev {link} altname {number:0>127}")).collect()
    };
    for link in ["eth0", "hidden"] {
        let host = Host::new();
        let _lan = Lan::new(&host);
        let (hiding, _) = host.attach(&network(), "hiding");
        if link != "eth0" {
            hiding.ip_batch(&["link set eth0 down".into(), format!("link set eth0 name {link}")]);
        }
        hiding.ip_batch(&names(link));
        host.del(&network(), &hiding).succeeds_silently();
        assert!(!hiding.has_link(link), "{link}");
    }
}
