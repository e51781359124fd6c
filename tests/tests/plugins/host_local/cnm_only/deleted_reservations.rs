//! An administrator deletes the reservations of running containers.

use cnm_tests::{AddResult, Conf, Host, Plugins, Sandbox, UPLINK};
use serde_json::json;

const DELETIONS: [&str; 3] = [
    "rm -r /var/lib/cni/networks/web",
    "find /var/lib/cni -mindepth 1 -delete",
    "find /var/lib/cni/networks/web -type f ! -name lock -delete",
];

fn networks() -> [Conf; 5] {
    [
        Conf::bridge("web").with_nat(),
        Conf::new("ptp", "web"),
        Conf::macvlan("web").with("master", "eth0"),
        Conf::new("tap", "web"),
        Conf::new("vxlan-overlay", "web").with("vni", 42).with("underlay", "eth0").with("peers", json!([UPLINK[0]])),
    ]
    .map(|conf| conf.host_range("10.179.0.0/24").host_range("fd00:179::/64"))
}

fn addresses(result: &AddResult) -> Vec<String> {
    result.addresses().iter().map(|address| address.addr().to_string()).collect()
}

#[test]
fn the_next_add_restores_the_reservations() {
    for conf in networks() {
        let host = Host::new();
        let _outside = host.outside();
        let (old, old_result) = host.attach(&conf, "old");
        let new = host.sandbox("new");
        for deletion in DELETIONS {
            host.run(deletion);
            assert_eq!(addresses(&host.add(&conf, &new).result()), ["10.179.0.3", "fd00:179::3"], "{}", conf.kind());
            host.check(&conf.clone().prev_result(&old_result), &old).succeeds_silently();
            host.del(&conf, &new).succeeds_silently();
        }

        host.del(&conf, &old).succeeds_silently();
        assert_eq!(host.reserved_addresses("web"), Vec::<String>::new(), "{}", conf.kind());
    }
}

#[test]
fn a_del_before_the_next_add_does_not_hide_the_deletion() {
    let host = Host::new();
    let conf = &networks()[0];
    let [_running, (stopped, _)] = ["running", "stopped"].map(|name| host.attach(conf, name));
    host.run(DELETIONS[2]);

    host.del(conf, &stopped).succeeds_silently();
    assert_eq!(host.attach(conf, "new").1.ip().to_string(), "10.179.0.3");
}

#[test]
fn a_running_containers_address_cannot_be_requested() {
    let host = Host::new();
    let conf = &networks()[0];
    let _old = host.attach(conf, "old");
    host.run(DELETIONS[0]);

    let requesting = conf.clone().with("runtimeConfig", json!({"ips": ["10.179.0.2"]}));
    host.add(&requesting, &host.sandbox("new")).fails().assert_contains(&["10.179.0.2", "not available"]);
}

#[test]
fn the_address_of_a_deleted_container_is_free() {
    for conf in networks() {
        let host = Host::new();
        let _outside = host.outside();
        host.delete(host.attach(&conf, "old").0);
        host.run(DELETIONS[0]);
        assert_eq!(host.attach(&conf, "new").1.ip().to_string(), "10.179.0.2", "{}", conf.kind());
    }
}

#[test]
fn containers_of_the_reference_plugins_keep_their_addresses() {
    for conf in &networks()[..2] {
        let host = Host::new();
        let _outside = host.outside();
        let old = host.sandbox("old");
        host.call("ADD", conf, &old).with_plugins(&Plugins::reference()).run().succeeds();
        host.run(DELETIONS[0]);
        assert_eq!(addresses(&host.attach(conf, "new").1), ["10.179.0.3", "fd00:179::3"], "{}", conf.kind());
    }
}

#[test]
fn an_ordinary_add_does_not_list_the_containers() {
    // The overlay is left out, because an overlay with `peers` lists its FDB entries.
    for conf in &networks()[..4] {
        let host = Host::new();
        let _outside = host.outside();
        let has_dump = |sandbox: &Sandbox| {
            let strace = "strace -X raw -o /run/trace -e trace=sendto";
            host.call("ADD", conf, sandbox).with_wrapper(strace).run().succeeds();
            // `NLM_F_DUMP` is 0x300.
            host.read_file("/run/trace").unwrap().contains("nlmsg_flags=0x30")
        };
        let sandboxes = ["first", "second"].map(|name| host.sandbox(name));
        assert_eq!(sandboxes.each_ref().map(has_dump), [true, false], "{}", conf.kind());
    }
}
