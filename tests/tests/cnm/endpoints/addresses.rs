//! A sandbox that is connected again gets its earlier addresses.

use serde_json::Value;

use crate::test_host::TestHost;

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

    for options in ["", "--disable-dns", "-d macvlan -o parent=uplink", "-d overlay"] {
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
    }
}
