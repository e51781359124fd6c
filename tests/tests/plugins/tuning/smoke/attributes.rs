//! Attributes of the interface.

use cnm_tests::{Conf, Host};
use serde_json::json;

use crate::tuning::{DIRECTORY, network, tuning};

/// Returns all attributes that Debian's version of the reference plugin can change.
fn all_attributes() -> Conf {
    tuning().with("mac", "02:00:00:00:00:77").with("mtu", 1400).with("promisc", true).with("allmulti", true)
}

#[test]
fn without_changes_the_previous_result_is_returned() {
    let (host, one, attached) = Host::with_container(&network());
    let before = host.snapshot();
    assert_eq!(host.add_chained(&tuning(), &one, &attached).result(), attached);
    host.del(&tuning(), &one).succeeds_silently();
    host.assert_unchanged(&before);
}

#[test]
fn add_changes_attributes_and_del_restores_them() {
    let (host, one, attached) = Host::with_container(&network());
    let (before, original) = (host.snapshot(), one.link("eth0"));
    let result = host.add_chained(&all_attributes(), &one, &attached).result();
    let link = one.link("eth0");
    assert_eq!((link.mac.as_str(), link.mtu, link.promiscuous), ("02:00:00:00:00:77", 1400, true));
    assert!(link.json["flags"].as_array().expect("flags").iter().any(|flag| flag == "ALLMULTI"));
    assert_eq!(result.mac("eth0").as_deref(), Some("02:00:00:00:00:77"));
    assert_eq!(result.interfaces(), attached.interfaces());
    let saved = host.read_file(&format!("{DIRECTORY}/one_eth0.json")).expect("a file with the original values");
    let saved: serde_json::Value = serde_json::from_str(&saved).expect("JSON");
    assert_eq!(
        (&saved["mac"], &saved["mtu"], &saved["promisc"], &saved["allmulti"]),
        (&json!(original.mac), &json!(1500), &json!(false), &json!(false))
    );
    host.del(&all_attributes().prev_result(&result), &one).succeeds_silently();
    assert_eq!(host.list_directory(DIRECTORY), Vec::<String>::new());
    // The directory of the saved values stays.
    let mut expected = before.clone();
    for directory in ["file /run/cni/", "file /run/cni/tuning/"] {
        if let Some(mode) = host.snapshot().entries().get(directory) {
            expected = expected.with_entry(directory, mode);
        }
    }
    host.assert_unchanged(&expected);
}

#[test]
fn mac_of_args_cni_precedes_runtime_config_cni_args_and_the_configuration() {
    let address = |last: u8| format!("02:00:00:00:00:0{last}");
    let conf = tuning().with("mac", address(1));
    let runtime = json!({ "mac": address(3) });
    let args = json!({ "cni": { "mac": address(4) } });
    for (conf, arguments, expected) in [
        (conf.clone(), String::new(), 1),
        (conf.clone(), format!("IgnoreUnknown=1;MAC={}", address(2)), 2),
        (conf.clone().with("runtimeConfig", runtime.clone()), format!("MAC={}", address(2)), 3),
        (conf.with("runtimeConfig", runtime).with("args", args), format!("MAC={}", address(2)), 4),
    ] {
        let (host, one, attached) = Host::with_container(&network());
        let call = host.call("ADD", &conf.prev_result(&attached), &one).args(&arguments);
        let result = call.run().result();
        assert_eq!(one.link("eth0").mac, address(expected));
        assert_eq!(result.mac("eth0"), Some(address(expected)));
    }
}

#[test]
fn args_cni_override_the_configuration() {
    let (host, one, attached) = Host::with_container(&network());
    let args = json!({ "cni": { "mtu": 1300, "promisc": true, "allmulti": false } });
    let conf = tuning().with("mtu", 1400).with("allmulti", true).with("args", args);
    host.add_chained(&conf, &one, &attached).succeeds();
    let link = one.link("eth0");
    assert_eq!((link.mtu, link.promiscuous), (1300, true));
    assert!(!link.json["flags"].as_array().expect("flags").iter().any(|flag| flag == "ALLMULTI"));
}

#[test]
fn data_dir_sets_the_directory_of_saved_values() {
    let (host, one, attached) = Host::with_container(&network());
    let conf = tuning().with("dataDir", "/run/other/directory").with("mtu", 1400);
    host.add_chained(&conf, &one, &attached).succeeds();
    assert_eq!(host.list_directory("/run/other/directory"), ["one_eth0.json"]);
    host.del(&conf, &one).succeeds_silently();
    assert_eq!(host.list_directory("/run/other/directory"), Vec::<String>::new());
    assert_eq!(one.link("eth0").mtu, 1500);
}

#[test]
fn del_succeeds_without_interface_sandbox_or_add() {
    let (host, one, attached) = Host::with_container(&network());
    host.add_chained(&all_attributes(), &one, &attached).succeeds();
    one.run("ip link del eth0");
    host.del(&all_attributes(), &one).succeeds_silently();
    host.del(&all_attributes(), &one).succeeds_silently();
    host.call("DEL", &all_attributes(), &one).netns("").run().succeeds_silently();
    let two = host.sandbox("two");
    host.del(&tuning(), &two).succeeds_silently();
    let call = host.call("DEL", &network(), &one);
    one.delete();
    call.run().succeeds_silently();
}
