//! A sandbox that is connected again gets its earlier addresses.

use serde_json::Value;

use crate::test_host::TestHost;

/// What podman's `tmpfiles.d` does at each boot.
const EMPTY_DATA_DIR: &str = "find /var/lib/cni/networks -mindepth 1 -delete";

/// Returns the files in which networks remember their containers across a reboot.
fn holder_files(host: &TestHost) -> Vec<String> {
    host.list_directory("/var/lib/cni").into_iter().filter(|name| name.starts_with('.')).collect()
}

#[test]
fn a_sandbox_gets_its_addresses_back_with_each_driver() {
    let host = TestHost::new();
    let _outside = host.outside();
    let _sandboxes = ["lower", "api", "other"].map(|name| host.sandbox(name));
    let connect = |sandbox: &str| {
        host.cnm(&format!("connect shop {sandbox}"));
        let addresses = host.run(&format!("ip -n {sandbox} -brief address show eth0 scope global"));
        addresses.split_whitespace().skip(2).map(str::to_owned).collect::<Vec<_>>()
    };

    for options in ["", "--disable-dns", "-d macvlan -o parent=eth0", "-d overlay"] {
        host.cnm(&format!("create {options} --subnet 10.94.0.0/16 --subnet fd00:94::/64 shop"));
        // The files of 0.3.0 and earlier have no `ipam.args`.
        let file = "/run/conf/zz-shop.conflist";
        let mut conflist: Value = serde_json::from_str(&host.read_file(file).unwrap()).unwrap();
        let args = conflist["plugins"][0]["ipam"].as_object_mut().unwrap().remove("args").unwrap();
        assert_eq!(args["stableAddresses"], true);
        host.write_file(file, conflist.to_string());

        let earlier = ["lower", "api"].map(connect);
        host.cnm("disconnect shop api");
        host.cnm("disconnect shop lower");
        assert!(!earlier.contains(&connect("other")), "{options}");
        assert_eq!(connect("api"), earlier[1], "{options}");
        assert_eq!(earlier[1].len(), 2);

        host.cnm("rm -f shop");
        assert_eq!(host.list_directory("/var/lib/cni/networks"), Vec::<String>::new());
        assert_eq!(holder_files(&host), Vec::<String>::new());
    }
}

#[test]
fn the_upgrade_saves_the_addresses_of_stopped_containers_from_the_next_boot() {
    let host = TestHost::new();
    let _outside = host.outside();
    let _sandboxes = ["lower", "api"].map(|name| host.sandbox(name));
    host.cnm("create --subnet 10.94.0.0/24 shop");
    for command in ["connect shop lower", "connect shop api", "disconnect shop lower", "disconnect shop api"] {
        host.cnm(command);
    }
    // This is the file's place in 0.4.0.
    host.run("mv /var/lib/cni/.shop.ips /var/lib/cni/networks/.shop.ips");

    host.cnm("upgrade");
    host.run(EMPTY_DATA_DIR);
    host.cnm("connect shop api");
    assert_eq!(host.reserved_addresses("shop"), ["10.94.0.3"]);
}

#[test]
fn prune_forgets_the_containers_of_a_network_that_was_removed_by_another_program() {
    let host = TestHost::new();
    let _outside = host.outside();
    let _sandbox = host.sandbox("api");
    for command in
        ["create kept", "create removed", "connect removed api", "disconnect removed api", "connect kept api"]
    {
        host.cnm(command);
    }
    host.run("rm /run/conf/zz-removed.conflist");
    host.run(EMPTY_DATA_DIR);

    host.cnm("prune --dry-run");
    assert_eq!(holder_files(&host), [".kept.ips", ".removed.ips"]);
    host.cnm("prune");
    assert_eq!(holder_files(&host), [".kept.ips"]);
}
