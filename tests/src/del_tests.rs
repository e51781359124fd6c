//! Tests of DEL for every plugin that creates an interface. Each function is one test; it takes a new host and a
//! configuration.

use crate::{Conf, Host};

/// DEL with the result of ADD removes everything that ADD created.
///
/// # Panics
/// If DEL leaves state behind.
#[track_caller]
pub fn undoes_add(host: &Host, conf: &Conf) {
    host.prepare_network(conf);
    let one = host.sandbox("one");
    let before = host.snapshot();
    let result = host.add(conf, &one).succeeds();
    host.del(&conf.clone().prev_result(&result), &one).succeeds_silently();
    host.assert_unchanged(&before);
}

/// DEL succeeds without an ADD before it, without prevResult, and a second time.
///
/// # Panics
/// If DEL leaves state behind.
#[track_caller]
pub fn is_idempotent(host: &Host, conf: &Conf) {
    host.prepare_network(conf);
    let one = host.sandbox("one");
    let before = host.snapshot();
    host.del(conf, &one).succeeds_silently();
    host.assert_unchanged(&before);
    host.add(conf, &one).succeeds();
    for _ in 0..2 {
        host.del(conf, &one).succeeds_silently();
        host.assert_unchanged(&before);
    }
}

/// DEL succeeds after the network namespace was deleted.
///
/// # Panics
/// If DEL leaves state behind.
#[track_caller]
pub fn works_after_netns_was_deleted(host: &Host, conf: &Conf) {
    host.prepare_network(conf);
    let before = host.snapshot();
    let (one, _) = host.attach(conf, "one");
    let call = host.call("DEL", conf, &one);
    one.delete();
    call.run().succeeds_silently();
    host.assert_unchanged(&before);
}

/// DEL with an empty `CNI_NETNS` releases the address.
///
/// # Panics
/// If the address is still reserved.
#[track_caller]
pub fn releases_address_without_netns(host: &Host, conf: &Conf) {
    let (one, result) = host.attach(conf, "one");
    let directory = format!("/var/lib/cni/networks/{}", conf.name());
    let is_taken = || host.list_directory(&directory).contains(&result.ip().to_string());
    assert!(is_taken());
    host.call("DEL", conf, &one).netns("").run().succeeds_silently();
    assert!(!is_taken());
}
