//! Invalid configurations and names.

use cnm_tests::Host;
use serde_json::json;

use super::{DIRECTORY, Network, RESOLVER};

#[test]
fn names_that_dns_cannot_have_are_left_out_with_a_warning() {
    let (host, web) = (Host::new(), Network::new("web", 1));
    let (sandbox, attached) = host.attach(&web.bridge, "one");
    let long = "a".repeat(64);
    let invalid = ["a b", "a,b", "a\nc0ffee 10.1.1.1  bank", "", "a/../b", "*.example.com", "a..", &long];
    let aliases = [&invalid[..], &["db", "api.example.com."]].concat();
    let conf = web.dns.clone().with("runtimeConfig", json!({ "aliases": { "web": aliases } }));

    let added = host.add_chained(&conf, &sandbox, &attached);
    let result = added.result();
    for alias in invalid {
        assert!(added.stderr.contains(&format!("warning: {alias:?} is not resolved")), "{}", added.stderr);
    }
    let addresses: Vec<_> = result.addresses().iter().map(ipnet::IpNet::addr).collect();
    for name in ["db", "api.example.com"] {
        sandbox.assert_resolves(RESOLVER, name, &addresses);
    }
    let file = host.read_file(&format!("{DIRECTORY}/web")).expect("the names");
    assert!(file.lines().count() == 2 && !file.contains("bank"), "{file}");
    host.check(&conf.prev_result(&result), &sandbox).succeeds_silently();
}

#[test]
fn dnsname_must_be_a_chained_plugin() {
    let (host, web) = (Host::new(), Network::new("web", 1));
    host.assert_add_fails(&web.dns, 7, &["must be called as chained plugin"]);
}
