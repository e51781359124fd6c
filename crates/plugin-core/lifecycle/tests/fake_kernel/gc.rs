//! GC.

use cni_protocol::AddResult;
use fake_kernel::FakeKernel;
use model::{
    AttachmentId, Change, Kernel, KernelNames, LinkKind, LinkLifetime, LinkSpec, Netns, Peer, SharedResource,
    network_group, shared_group,
};

use crate::described::{Described, calls, eth0};
use crate::{change, exists, name};

#[test]
fn gc_deletes_several_links_by_one_request() {
    let driver = Described::bridge();
    for (count, requests) in [(1, 0), (2, 1), (3, 1)] {
        let mut memory = FakeKernel::new();
        let attachments = ["a", "b", "c"].map(|container| AttachmentId::new("web", container, "eth0"));
        for attachment in &attachments {
            memory.add_sandbox();
            let mut driver = driver.clone();
            driver.join.result = AddResult::default();
            driver.add_as(attachment, &mut memory).unwrap();
        }
        let keep = &attachments[count..];
        let (result, calls) = calls(&mut memory, |kernel| lifecycle::Verbs::new(&driver, None).gc(kernel, "web", keep));
        result.unwrap();
        let by_group = calls.iter().filter(|call| call.starts_with("delete the links of group")).count();
        assert_eq!(by_group, requests, "{count} links: {calls:#?}");
        let left = attachments.map(|attachment| exists(&mut memory, Netns::Host, &attachment.host_link()));
        assert_eq!(left.iter().filter(|exists| !**exists).count(), count);
    }
}

#[test]
fn gc_without_valid_attachments_deletes_only_shared_links_that_add_created() {
    let mut driver = Described::bridge();
    driver.network.resources.push(SharedResource::Link(LinkSpec::new("extra", LinkKind::Dummy)));
    for (created_before, lifetime, is_deleted) in
        [(false, LinkLifetime::UntilGc, true), (true, LinkLifetime::UntilGc, false)]
    {
        driver.network.lifetime = lifetime;
        let mut memory = FakeKernel::new();
        if created_before {
            memory.create(&LinkSpec::new("extra", LinkKind::Dummy)).unwrap();
        }
        driver.add(&mut memory).unwrap();
        lifecycle::Verbs::new(&driver, None).gc(&mut memory, "web", &[eth0()]).unwrap();
        assert!(exists(&mut memory, Netns::Host, "extra") && exists(&mut memory, Netns::Host, "cni0"));
        lifecycle::Verbs::new(&driver, None).gc(&mut memory, "web", &[]).unwrap();
        assert_eq!(!exists(&mut memory, Netns::Host, "extra"), is_deleted, "created before: {created_before}");
        assert!(!exists(&mut memory, Netns::Host, "cni0"));
    }
}

#[test]
fn gc_keeps_links_that_are_no_endpoints_of_the_network() {
    let driver = Described::bridge();
    let mut memory = FakeKernel::new();
    driver.add(&mut memory).unwrap();
    let group = network_group("web");
    let others = [
        ("vethabcdefghijk", 0, String::new()),
        ("vethabcdefghijl", shared_group("web"), String::new()),
        ("vethabcdefghijm", group, AttachmentId::new("db", "c0ffee", "eth0").alias(&[])),
        ("vethshort", group, String::new()),
        ("fifteenletters0", group, String::new()),
    ];
    for (link, group, alias) in &others {
        let peer = Peer { name: format!("p{}", &link[4..]), netns: Netns::Host, mac: None };
        memory.create(&LinkSpec { group: *group, ..LinkSpec::veth(*link, peer) }).unwrap();
        change(&mut memory, Change::Alias(name(link), alias.clone()));
    }
    lifecycle::Verbs::new(&driver, None).gc(&mut memory, "web", &[]).unwrap();
    for (link, ..) in &others {
        assert!(exists(&mut memory, Netns::Host, link), "{link}");
    }
    assert!(!exists(&mut memory, Netns::Host, &eth0().host_link()));
}
