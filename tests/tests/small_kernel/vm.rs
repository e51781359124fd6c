//! Kernels of small devices have nf_tables, but not each of its modules.

use std::fs;

use cnm_tests::{Conf, Host, OUTSIDE, UPLINK, eventually};
use serde_json::json;

/// Settings of modprobe(8), which the kernel starts to load a module.
const SETTINGS: &str = "/etc/modprobe.d/cnm-test.conf";

/// Removes a module from the kernel, and keeps the kernel from loading it again. Other modules that an earlier call has
/// removed can be loaded again.
fn remove_module(host: &Host, module: &str) {
    fs::write(SETTINGS, format!("install {module} /bin/false\n")).expect("a directory for settings");
    // The rules of earlier tests disappear a moment after them.
    eventually("the module is unused", || {
        let removed = host.try_run(&format!("modprobe --remove {module}"));
        if removed.status.success() { Ok(()) } else { Err(removed.error_text()) }
    });
}

#[test]
fn allow_lists_fail_if_the_kernel_lacks_a_module() {
    let host = Host::new();
    remove_module(&host, "nft_reject_inet");
    let (one, result) = host.attach(&Conf::bridge("web").subnet("10.1.2.0/24"), "one");
    let firewall = Conf::new("firewall", "web").with("allowTo", json!(["none"]));
    host.add_chained(&firewall, &one, &result).fails().assert_contains(&["allowTo", "nft_reject_inet"]);
    host.status(&firewall.version("1.1.0")).fails().assert_contains(&["allowTo", "nft_reject_inet"]);
    fs::remove_file(SETTINGS).expect("written before");
}

#[test]
fn iptables_is_used_if_nftables_lacks_a_module() {
    for module in ["nft_masq", "nft_nat", "nft_fib_inet"] {
        let host = Host::new();
        let outside = host.outside();
        remove_module(&host, module);
        let web = Conf::bridge("web").subnet("10.1.2.0/24").with_nat();
        let (one, result) = host.attach(&web, "one");
        one.assert_reaches(OUTSIDE[0]);
        let echo = one.echo();
        let ports = json!({ "portMappings": [{ "hostPort": 8080, "containerPort": echo.port(), "protocol": "tcp" }] });
        let portmap = Conf::new("portmap", "web").with("runtimeConfig", ports);
        host.add_chained(&portmap, &one, &result).succeeds();
        assert!(outside.query_tcp((UPLINK[0], 8080)).is_some(), "without {module}");
        for conf in [&portmap, &web] {
            host.check(&conf.clone().prev_result(&result), &one).succeeds_silently();
        }
        host.del(&portmap, &one).succeeds_silently();
        host.del(&web, &one).succeeds_silently();
    }
    let host = Host::new();
    remove_module(&host, "nft_masq");
    let web = Conf::bridge("web").subnet("10.1.2.0/24").with_nat().with("ipMasqBackend", "nftables");
    host.add(&web, &host.sandbox("one")).fails().assert_contains(&["this kernel lacks the module nft_masq"]);
    fs::remove_file(SETTINGS).expect("written before");
}
