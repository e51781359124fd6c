//! SIGKILL at every system call of ADD: the next DEL gives the address back.

use cnm_tests::{Host, KillTest, Lan, eventually, tests_in_parts};

use crate::dhcp::{dnsmasq, network};

tests_in_parts!(del_releases_the_lease_of_a_killed_add);

fn del_releases_the_lease_of_a_killed_add(part: usize) {
    let host = Host::new();
    let lan = Lan::new(&host);
    let server = dnsmasq(&lan, &[]);
    // This container keeps the DHCP daemon running during the whole test.
    let (one, _) = host.attach(&network(), "one");
    host.prepare_network(&network());
    let sandbox = host.sandbox("two");
    let test = KillTest::with_sandbox(host, network(), sandbox);
    test.kill_add(part, |test| {
        test.del();
        // A server does not acknowledge DHCPRELEASE, so DEL cannot wait for it.
        eventually("the server has only the other lease", || {
            let leases = lan.router.read_file("/run/dnsmasq.leases").unwrap_or_default();
            if leases.lines().count() == 1 { Ok(()) } else { Err(leases) }
        });
    });
    drop(one);
    // Stop the server before the host, which `test` owns.
    drop(server);
}
