//! Leases that the last release's daemon has acquired.

use cnm_tests::Plugins;

use super::kill_daemon;
use super::scripted::{Scripted, T1, wait_for_routes};
use crate::dhcp::network;
use crate::dhcp::server::{DISCOVER, REQUEST};

#[test]
fn a_lease_of_the_last_release_is_renewed_and_follows_a_new_address() {
    let site = Scripted::new();
    site.server.change(|server| server.set_seconds(T1, 5));
    let (one, conf) = (site.host.sandbox("one"), network().version("1.1.0").ipam("priority", 7));
    let result = site.host.call("ADD", &conf, &one).with_plugins(&Plugins::last_release()).run().result();
    let conf = conf.prev_result(&result);
    site.host.check(&conf, &one).succeeds_silently();
    kill_daemon(&site.host);

    site.server.change(|_| {});
    site.host.check(&conf, &one).succeeds_silently();
    site.server.wait_for(REQUEST, 1);
    assert!(site.server.received(DISCOVER).is_empty());

    site.server.change(|server| server.address = [10, 1, 2, 150]);
    let subnet = "10.1.2.0/24 dev eth0 proto kernel scope link src 10.1.2.150";
    wait_for_routes(&one, "main", &["default via 10.1.2.1 dev eth0 metric 7", subnet]);
}
