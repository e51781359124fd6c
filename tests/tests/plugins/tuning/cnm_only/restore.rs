//! DEL restores the original values and deletes the file in which they were saved.

use cnm_tests::Host;

use crate::tuning::{DIRECTORY, network, tuning};

#[test]
fn after_several_adds_the_original_values_are_restored() {
    let (host, one, attached) = Host::with_container(&network());
    let original = one.link("eth0");
    let first = tuning().with("mtu", 1400).with("mac", "02:00:00:00:00:01");
    let second = tuning().with("mtu", 1300).with("promisc", true);
    for conf in [&first, &second, &second] {
        host.add_chained(conf, &one, &attached).succeeds();
    }
    assert_eq!(one.link("eth0").mtu, 1300);
    host.del(&second, &one).succeeds_silently();
    let link = one.link("eth0");
    assert_eq!((link.mac, link.mtu, link.promiscuous), (original.mac, 1500, false));
    assert_eq!(host.list_directory(DIRECTORY), Vec::<String>::new());
}

#[test]
fn del_deletes_the_file_if_the_sandbox_or_the_interface_is_missing() {
    let (host, one, attached) = Host::with_container(&network());
    let conf = tuning().with("mtu", 1400);
    for how in 0..3 {
        host.add_chained(&conf, &one, &attached).succeeds();
        assert_eq!(host.list_directory(DIRECTORY), ["one_eth0.json"]);
        match how {
            0 => host.call("DEL", &conf, &one).netns("").run(),
            1 => host.call("DEL", &conf, &one).netns("/run/netns/missing").run(),
            _ => {
                one.run("ip link del eth0");
                host.del(&conf, &one)
            }
        }
        .succeeds_silently();
        assert_eq!(host.list_directory(DIRECTORY), Vec::<String>::new(), "{how}");
    }
}

#[test]
fn a_failed_add_changes_nothing() {
    let (host, one, attached) = Host::with_container(&network());
    host.enter(|| std::fs::create_dir_all(DIRECTORY).expect("a directory"));
    let before = host.snapshot();
    // The MTU is set before the sysctl fails.
    let conf = tuning().with("mtu", 1400).with("sysctl", serde_json::json!({ "net.ipv4.no_such_variable": "1" }));
    host.add_chained(&conf, &one, &attached).fails().assert_contains(&["net/ipv4/no_such_variable"]);
    host.assert_unchanged(&before);
    host.write_file("/run/file", "not a directory");
    let before = host.snapshot();
    let conf = tuning().with("mtu", 1400).with("dataDir", "/run/file");
    host.add_chained(&conf, &one, &attached).fails_with(5, &["/run/file"]);
    host.assert_unchanged(&before);
}

#[test]
fn a_damaged_file_is_ignored() {
    let (host, one, attached) = Host::with_container(&network());
    host.write_file(&format!("{DIRECTORY}/one_eth0.json"), "{ \"mtu\":");
    host.del(&tuning(), &one).succeeds_silently();
    assert_eq!(host.list_directory(DIRECTORY), Vec::<String>::new());
    host.write_file(&format!("{DIRECTORY}/one_eth0.json"), "");
    host.add_chained(&tuning().with("mtu", 1400), &one, &attached).succeeds();
    host.del(&tuning(), &one).succeeds_silently();
    assert_eq!(one.link("eth0").mtu, 1500);
}
