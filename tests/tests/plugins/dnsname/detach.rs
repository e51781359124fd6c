//! DEL and GC.

use cnm_tests::{Host, eventually};

use super::server::assert_no_server;
use super::{DIRECTORY, Network, RESOLVER};

#[test]
fn del_works_after_the_netns_was_deleted_and_can_be_repeated() {
    let (host, web) = (Host::new(), Network::new("web", 1));
    let (one, two) = (web.attach(&host, "one", &[]), web.attach(&host, "two", &[]));
    let call = host.call("DEL", &web.dns, &one.sandbox);
    one.sandbox.delete();
    for _ in 0..2 {
        call.clone().run().succeeds_silently();
    }
    two.sandbox.assert_resolves(RESOLVER, "one.dns.podman", &[]);
    two.sandbox.assert_resolves(RESOLVER, "two", &two.addresses());
    web.detach(&host, &two);
}

#[test]
fn the_names_of_a_deleted_netns_are_removed_without_del() {
    let (host, web) = (Host::new(), Network::new("web", 1));
    let (one, two) = (web.attach(&host, "one", &[]), web.attach(&host, "two", &[]));
    one.sandbox.delete();
    eventually("the name stays", || {
        let names = host.read_file(&format!("{DIRECTORY}/web")).unwrap_or_default();
        if names.contains("one.dns.podman") { Err(names) } else { Ok(()) }
    });
    two.sandbox.assert_resolves(RESOLVER, "one.dns.podman", &[]);
    two.sandbox.assert_resolves(RESOLVER, "two", &two.addresses());

    two.sandbox.delete();
    assert_no_server(&host);
}

#[test]
fn del_without_an_add_changes_nothing() {
    let (host, web) = (Host::new(), Network::new("web", 1));
    let sandbox = host.sandbox("one");
    let before = host.snapshot();
    host.del(&web.dns, &sandbox).succeeds_silently();
    host.assert_unchanged(&before);
}

#[test]
fn gc_writes_nothing_without_a_reason_and_finishes_a_killed_del() {
    const SANDBOXES: &str = "/run/cnm-dns/sandboxes";
    let (host, web) = (Host::new(), Network::new("web", 1));
    let one = web.attach(&host, "one", &[]);
    let file_of_one = format!("{SANDBOXES}/{}", host.list_directory(SANDBOXES)[0]);
    let two = web.attach(&host, "two", &[]);
    let valid = web.dns.clone().valid_attachments(&[("one", "eth0"), ("two", "eth0")]);
    let version = || host.run(&format!("stat --format=%i,%y {DIRECTORY}/web"));
    let before = version();
    for _ in 0..10 {
        host.gc(&valid).succeeds_silently();
        assert_ne!(one.sandbox.run("ss -Hlun"), "");
    }
    assert_eq!(version(), before);

    // DEL deletes this file before its request to the resolver.
    host.run(&format!("rm {file_of_one}"));
    host.gc(&valid).succeeds_silently();
    assert_eq!(one.sandbox.run("ss -Hlun"), "");
    two.sandbox.assert_resolves(RESOLVER, "two", &two.addresses());
}

#[test]
fn gc_removes_the_names_of_other_containers() {
    let (host, web) = (Host::new(), Network::new("web", 1));
    let (one, _two) = (web.attach(&host, "one", &[]), web.attach(&host, "two", &[]));
    host.gc(&web.dns.clone().valid_attachments(&[("one", "eth0")])).succeeds_silently();
    one.sandbox.assert_resolves(RESOLVER, "two.dns.podman", &[]);
    one.sandbox.assert_resolves(RESOLVER, "one", &one.addresses());
    host.gc(&web.dns).succeeds_silently();
    assert_eq!(host.list_directory(DIRECTORY), [""; 0]);
    assert_no_server(&host);
}
