//! GC deletes attachments that are not listed as valid.

use cnm_tests::{Conf, Host, Lan};

use super::{host_access_network, links, network};

#[test]
fn gc_keeps_the_valid_attachments() {
    for conf in [network(), host_access_network()] {
        let host = Host::new();
        let lan = Lan::new(&host);
        let all: Vec<_> = (0..4).map(|n| host.attach(&conf, &format!("s{n}"))).collect();
        host.gc(&conf.clone().valid_attachments(&[("s1", "eth0"), ("s3", "eth0")])).succeeds_silently();
        for (n, (sandbox, result)) in all.iter().enumerate() {
            let kept = n % 2 == 1;
            assert_eq!(sandbox.has_link("eth0"), kept, "s{n}");
            let reserved = host.reserved_addresses("lan").contains(&result.ip().to_string());
            assert_eq!(reserved, kept, "address of s{n}");
            let route = host.has_route(&result.ip().to_string(), "");
            assert_eq!(route, kept && conf == host_access_network(), "route to s{n}");
            if kept {
                lan.station.assert_reaches(result.ip());
                host.check(&conf.clone().prev_result(result), sandbox).succeeds_silently();
            }
        }
    }
}

#[test]
fn without_a_list_gc_deletes_all_attachments() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    host.prepare_network(&network());
    let sandboxes = host.sandboxes(3);
    let before = host.snapshot();
    for sandbox in &sandboxes {
        host.add(&host_access_network(), sandbox).succeeds();
    }
    assert_eq!(links(&host, "mv-").len(), 1);
    host.gc(&host_access_network()).succeeds_silently();
    host.assert_unchanged(&before);
}

#[test]
fn gc_keeps_other_networks_and_unknown_links() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    let (_one, _) = host.attach(&network(), "one");
    let other = Conf::macvlan("other").version("1.1.0").subnet("10.9.9.0/24");
    let (two, _) = host.attach(&other, "two");
    let three = host.sandbox("three");
    host.run("ip link add link eth0 name eth0 netns three type macvlan");
    host.run("ip link add link eth0 name mine type macvlan");
    host.gc(&network()).succeeds_silently();
    assert!(two.has_link("eth0") && three.has_link("eth0") && host.has_link("mine"));
}

#[test]
fn gc_distinguishes_interfaces_of_one_container() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    let (one, _) = host.attach(&network(), "one");
    host.call("ADD", &network().ipam("routes", serde_json::json!([])), &one).ifname("net1").run().succeeds();
    host.gc(&network().valid_attachments(&[("one", "net1")])).succeeds_silently();
    assert!(!one.has_link("eth0") && one.has_link("net1"));
}

#[test]
fn gc_releases_addresses_and_routes_of_deleted_sandboxes() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    host.prepare_network(&host_access_network());
    let before = host.snapshot();
    for n in 0..3 {
        let (sandbox, _) = host.attach(&host_access_network(), &format!("s{n}"));
        sandbox.delete();
    }
    host.gc(&host_access_network()).succeeds_silently();
    host.assert_unchanged(&before);
}
