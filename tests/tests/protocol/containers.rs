//! Plugins that run in a container, as BuildKit's do: under other file names, and with a read-only `/proc/sys`.

use cnm_tests::{Conf, Host, OUTSIDE};

#[test]
fn plugins_work_under_the_names_that_buildkit_gives_them() {
    for install in ["cp -L", "ln -s"] {
        let host = Host::new();
        let _outside = host.outside();
        host.run("mkdir /run/bin");
        for kind in ["loopback", "bridge", "host-local", "firewall"] {
            host.run(&format!("{install} {} /run/bin/buildkit-cni-{kind}", host.plugins().program(kind).display()));
        }
        // `/run` may forbid execution.
        host.run("mount --bind -o exec /run/bin /run/bin");
        let one = host.sandbox("one");
        let call = |verb: &str, kind: &str, conf: &Conf| {
            let name = format!("buildkit-cni-{kind}");
            host.write_file("/run/start", format!("exec /run/bin/{name}"));
            let call = host.call_plugin(kind, verb).conf(&conf.clone().with("type", name)).sandbox(&one);
            call.env("CNI_PATH", "/run/bin").with_wrapper("sh /run/start").run()
        };
        let loopback = Conf::new("loopback", "buildkit");
        let bridge = Conf::bridge("buildkit").with("isDefaultGateway", true).with("ipMasq", true);
        let bridge = bridge.subnet("10.10.0.0/16").ipam("type", "buildkit-cni-host-local");
        let firewall = Conf::new("firewall", "buildkit").with("ingressPolicy", "same-bridge");

        let result = call("ADD", "loopback", &loopback).result();
        let result = call("ADD", "bridge", &bridge.clone().prev_result(&result)).result();
        let result = call("ADD", "firewall", &firewall.clone().prev_result(&result)).result();
        one.assert_reaches(OUTSIDE[0]);

        for (kind, conf) in [("firewall", firewall), ("bridge", bridge), ("loopback", loopback)] {
            call("DEL", kind, &conf.prev_result(&result)).succeeds();
        }
        assert!(host.reserved_addresses("buildkit").is_empty() && !one.has_link("eth0"), "{install}");
    }
}

#[test]
fn plugins_work_with_read_only_sysctls() {
    let host = Host::new();
    let _outside = host.outside();
    host.set_sysctl("net/ipv4/ip_forward", "1");
    host.run("mount --bind -o ro /proc/sys /proc/sys");
    for (conf, subnet) in
        [(Conf::bridge("web").with("isGateway", true), "10.1.2.0/24"), (Conf::new("ptp", "direct"), "10.1.3.0/24")]
    {
        let conf = conf.subnet(subnet).with("ipMasq", true).routes(&["0.0.0.0/0"]);
        let (container, result) = host.attach(&conf, conf.name());
        container.assert_reaches(OUTSIDE[0]);

        let conf = conf.prev_result(&result);
        host.check(&conf, &container).succeeds_silently();
        host.del(&conf, &container).succeeds_silently();
    }
}
