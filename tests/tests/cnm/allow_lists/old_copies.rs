//! A runtime that keeps a copy of the network's file, as Nomad does.

use cnm_tests::connectivity::allow_lists::{assert_open, assert_refused};

use super::{DRIVERS, FILE, Site};

#[test]
fn a_container_with_the_networks_old_file_does_not_widen_a_narrowed_list() {
    for driver in DRIVERS {
        let site = Site::with_driver(driver);
        site.set_list("allowTo", "internet,10.1.2.20");
        let running = site.app();
        let old_file = site.read_file(FILE).unwrap();
        site.cnm("network update box --remove allowTo=10.1.2.20");

        site.write_file(FILE, &old_file);
        let new = site.connect("box", "new", "");
        for container in [&running, &new] {
            assert_refused(container, &["10.1.2.20:80"]);
            assert_open(container, &["198.51.100.2:80"]);
        }
        // A repair reads the file itself.
        site.cnm("repair");
        assert_open(&running, &["10.1.2.20:80"]);

        // A list that allows less applies at once, even if it has been replaced before.
        site.set_list("allowTo", "internet");
        let _third = site.connect("box", "third", "");
        assert_refused(&running, &["10.1.2.20:80"]);
    }
}
