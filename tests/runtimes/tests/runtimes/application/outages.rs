//! Breaks the application's connections, and compares them with what `cnm trace` and `cnm status` say.

use std::net::SocketAddr;

use cnm_tests::Namespace;
use cnm_tests::trace::check_fault_is_shown;

use super::checks::{PUBLISHED, connects};
use super::site::{INTERNET, Site};

pub(super) fn compare_verdicts_with_outages(site: &Site) {
    let containers = site.inspect();
    let [proxy, first, second, db] = &containers.sandboxes;
    let [proxy_name, first_name, _, db_name] = site.containers();
    let db_address = SocketAddr::new(containers.address(3, "back"), 5432);

    // What the application's networks forbid.
    assert_shown(site, db, SocketAddr::from((INTERNET, 443)), &format!("{db_name} 198.51.100.2:443"));
    assert_shown(site, proxy, db_address, &format!("{proxy_name} {db_address}"));

    // The name `app.front` has both replicas, in any order.
    for (index, replica) in [(1, first), (2, second)] {
        let address = SocketAddr::new(containers.address(index, "front"), 8000);
        for rule in ["tcp dport 8000 drop", "tcp dport 8000 reject with tcp reset"] {
            with_rule(replica, "input", rule, || {
                assert_shown(site, proxy, address, &format!("{proxy_name} app.front:8000"));
            });
        }
    }
    with_rule(db, "output", "tcp sport 5432 drop", || {
        assert_shown(site, first, db_address, &format!("{first_name} db:5432"));
    });

    // The office's packets are lost on their way, or in the host.
    let office: &Namespace = &site.lan.station;
    for (place, hook) in [(office, "output"), (site.host.machine(), "prerouting")] {
        with_rule(place, hook, "tcp dport 8080 drop", || {
            assert_shown(site, office, PUBLISHED.into(), "10.1.2.20 host:8080");
        });
    }
    site.check("outages");
}

/// Runs `test` while a firewall in `place` has a `rule` that comes before NAT.
fn with_rule(place: &Namespace, hook: &str, rule: &str, test: impl FnOnce()) {
    place.run(&format!(
        "nft add table inet outage ; add chain inet outage gate {{ type filter hook {hook} priority -300 ; }} ; \
         add rule inet outage gate {rule}"
    ));
    test();
    place.run("nft delete table inet outage");
}

/// Checks that `client` does not reach `server`, and that cnm shows it. `cnm trace` gets the `arguments`.
#[track_caller]
fn assert_shown(site: &Site, client: &Namespace, server: SocketAddr, arguments: &str) {
    assert!(!connects(client, server), "{arguments}: the connection works");
    let trace = site.try_run(&format!("cnm trace {arguments}"));
    assert!(!trace.text().is_empty(), "{arguments}: {}", trace.error_text());
    let outcome = check_fault_is_shown(&trace, || site.try_run("cnm status"), || false);
    outcome.unwrap_or_else(|error| panic!("{arguments}: {error}"));
}
