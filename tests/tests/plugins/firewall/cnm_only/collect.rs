//! GC and STATUS.

use cnm_tests::{Conf, Host, OUTSIDE};
use serde_json::json;

use super::{NEWEST, assert_no_rules};
use crate::firewall::{IPTABLES_DROPS, Network, addresses};

#[test]
fn gc_keeps_the_rules_of_valid_attachments_and_other_networks() {
    for backend in ["", "iptables"] {
        let host = Host::new();
        let _outside = host.outside();
        host.run(IPTABLES_DROPS);
        let network = |name, number| {
            Network::new(name, number).version(NEWEST).with("backend", backend).with("ingressPolicy", "same-bridge")
        };
        let (web, db) = (network("web", 11), network("db", 12));
        let (one, first) = web.attach(&host, "one");
        let (two, second) = web.attach(&host, "two");
        let (three, _) = db.attach(&host, "three");
        one.delete();
        for conf in [&web.bridge, &web.firewall] {
            host.gc(&conf.clone().valid_attachments(&[("two", "eth0")])).succeeds_silently();
        }
        if backend == "iptables" {
            assert_eq!(host.ruleset().mentions(&format!("{}/32", addresses(&first)[0])), Vec::<String>::new());
        }
        two.assert_reaches(OUTSIDE[0]);
        host.check(&web.firewall.clone().prev_result(&second), &two).succeeds_silently();
        two.delete();
        for conf in [&web.bridge, &web.firewall] {
            host.gc(&conf.clone().with("cni.dev/valid-attachments", json!(null))).succeeds_silently();
        }
        assert_no_rules(&host, &web, &["10.11.".into()]);
        three.assert_reaches(OUTSIDE[0]);
        db.del_without_prev_result(&host, &three);
        assert_no_rules(&host, &db, &[]);
    }
}

#[test]
fn after_another_bridge_plugin_gc_removes_the_rules_of_each_attachment() {
    for backend in ["nftables", "iptables"] {
        let host = Host::new();
        host.run(IPTABLES_DROPS);
        let conf = Conf::new("firewall", "web").version(NEWEST).with("backend", backend);
        let conf = conf.with("ingressPolicy", "isolated");
        for (name, address) in [("one", "10.11.0.2/24"), ("two", "10.11.0.3/24")] {
            let sandbox = host.sandbox(name);
            let previous = json!({ "cniVersion": NEWEST, "interfaces": [{ "name": "br-web" },
                { "name": "eth0", "sandbox": sandbox.path() }], "ips": [{ "address": address, "interface": 1 }] });
            host.add(&conf.clone().prev_result(&previous), &sandbox).succeeds();
        }
        host.gc(&conf.clone().valid_attachments(&[("two", "eth0"), ("one", "eth1")])).succeeds_silently();
        let rules = host.ruleset();
        assert_eq!(rules.mentions("10.11.0.2"), Vec::<String>::new(), "{backend}");
        assert_ne!(rules.mentions("10.11.0.3"), Vec::<String>::new(), "{backend}");
        host.gc(&conf).succeeds_silently();
        for trace in ["10.11.0", "br-web", "net: web"] {
            assert_eq!(host.ruleset().mentions(trace), Vec::<String>::new(), "{backend}");
        }
    }
}

/// Without `CAP_NET_ADMIN`, the kernel answers only the first netlink message of a batch.
#[test]
fn every_command_ends_without_the_capability_net_admin() {
    let host = Host::new();
    let sandbox = host.sandbox("one");
    for kind in ["bridge", "firewall", "portmap"] {
        let conf = Conf::new(kind, "web").version(NEWEST).with("ipMasq", true);
        let conf = conf.with("prevResult", json!({ "cniVersion": NEWEST }));
        for command in ["ADD", "CHECK", "DEL", "GC", "STATUS"] {
            let call = host.call(command, &conf, &sandbox);
            let outcome = call.with_wrapper("setpriv --bounding-set -net_admin --inh-caps -net_admin").run();
            assert!(outcome.status.code().is_some(), "{outcome:?}");
        }
    }
}

#[test]
fn status_fails_if_the_backend_is_not_available() {
    let host = Host::new();
    let conf = Conf::new("firewall", "web").version(NEWEST);
    for backend in ["", "nftables", "iptables"] {
        host.status(&conf.clone().with("backend", backend)).succeeds_silently();
    }
    host.status(&conf.clone().with("backend", "firewalld")).fails_with(50, &["firewalld", "systemctl start firewalld"]);
    host.status(&conf.clone().with("backend", "pf")).fails_with(7, &["unknown backend \"pf\""]);
}
