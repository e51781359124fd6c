//! `cnm uninstall --restore-plugins`: the way back to the reference plugins while containers run.

/// Each installation copies the plugins 23 times, and they are large without optimisation.
mod slow {
    use cnm_tests::daemons::list_daemons;
    use cnm_tests::{Host, Lan, Plugins, eventually};
    use serde_json::{Value, json};

    use crate::installation::install::isolate_installation;

    /// Creates a host on which cnm has replaced the reference plugins in `/opt/cni/bin`.
    fn host_with_replaced_plugins() -> Host {
        let host = Host::new();
        host.run(&format!("cp -R {} /run/reference", Plugins::reference().directory()));
        isolate_installation(&host);
        host.run("mkdir /opt/cni");
        host.run("cp -R /run/reference /opt/cni/bin");
        host.run("/run/archive/cnm install");
        host
    }

    fn cnm(host: &Host, line: &str) -> String {
        host.run(&format!("/usr/local/bin/cnm {line}"))
    }

    fn add_network(host: &Host, name: &str, plugins: &Value) {
        let conflist = json!({"cniVersion": "1.0.0", "name": name, "plugins": plugins});
        host.write_file(&format!("/etc/cni/net.d/10-{name}.conflist"), conflist.to_string());
    }

    fn go_back(host: &Host) -> Value {
        serde_json::from_str(&cnm(host, "uninstall --restore-plugins --json")).unwrap()
    }

    #[test]
    fn the_reference_plugins_take_over_a_running_container_and_remove_its_port() {
        let host = host_with_replaced_plugins();
        let lan = Lan::new(&host);
        let ipam = json!({"type": "host-local", "subnet": "10.88.0.0/24", "routes": [{"dst": "0.0.0.0/0"}]});
        let bridge = json!({"type": "bridge", "isGateway": true, "ipMasq": true, "ipam": ipam});
        let portmap = json!({"type": "portmap", "capabilities": {"portMappings": true}});
        add_network(&host, "plain", &json!([bridge, portmap, {"type": "firewall"}]));
        cnm(&host, "network create own");
        cnm(&host, "network create -o icc=false unused");
        let [old, named, new] = ["old", "named", "new"].map(|name| host.sandbox(name));
        cnm(&host, "connect plain old -p 8080:80");
        cnm(&host, "connect own named -p 8081:80");
        cnm(&host, "sandbox create gone");
        cnm(&host, "connect plain gone -p 8083:80");
        host.run("ip netns delete gone");
        eventually("the kernel deletes its link", || match host.run("ip -o link show type veth master cni0") {
            links if links.lines().count() == 1 => Ok(()),
            links => Err(links),
        });
        let _servers = [&old, &named, &new].map(|sandbox| sandbox.echo_on(80));

        for restored in [true, false] {
            let report = go_back(&host);
            assert_eq!(report["restored"] != json!([]), restored);
            assert_eq!(report["handedOver"], json!([{"container": "old (eth0)", "network": "plain", "reasons": []}]));
            assert_eq!(report["toRestart"][0]["container"], "named (eth0)");
            for words in ["cnm's `dnsname` plugin", "bridge ignores gatewayModeIPv4", "lack CNI 1.1.0"] {
                assert!(report["toRestart"][0]["reasons"].to_string().contains(words), "{report}");
            }
            assert!(report["networksToChange"]["unused"].to_string().contains("icc"), "{report}");
            assert!(report["networksToChange"]["plain"].is_null(), "{report}");
            // Only a protection that the user has chosen keeps the reference plugins out.
            assert!(report["networksToChange"]["unused"].to_string().contains("starts no container"), "{report}");
            let requiring = host.run("grep -rl cnm-tuning /etc/cni/net.d");
            assert_eq!(requiring, "/etc/cni/net.d/zz-unused.conflist\n");
            assert!(!report["toRestart"].to_string().contains("cnm-tuning"), "{report}");
            assert!(host.run("iptables -S CNI-FORWARD").contains("-s 10.88.0.2/32"), "CHECK of firewall needs it");
            for (sandbox, port) in [(&old, 8080), (&named, 8081)] {
                assert!(lan.station.query_tcp(("10.1.2.10", port)).is_some(), "port {port}");
                sandbox.assert_reaches("198.51.100.2");
            }
            assert!(!host.run("nft list table inet cnm").contains("tcp . 808"));
        }

        // The first DEL of the reference plugins succeeds, and leaves no rule of the container.
        cnm(&host, "connect plain new -p 8082:80");
        cnm(&host, "disconnect plain old");
        let rules = host.run("iptables -t nat -S");
        assert!(!rules.contains("10.88.0.2") && !rules.contains("8080"), "{rules}");
        let refused = host.try_run("/usr/local/bin/cnm uninstall").error_text();
        assert!(refused.contains("containers are connected: named (eth0) in own\n"), "{refused}");
        host.run(&format!("env CNI_PATH={} /usr/local/bin/cnm rm --force own unused", host.plugins().directory()));

        // A container of the reference plugins does not block the rest of the uninstallation, and keeps working.
        cnm(&host, "uninstall");
        assert!(lan.station.query_tcp(("10.1.2.10", 8082)).is_some());
        new.assert_reaches("198.51.100.2");
        host.run("diff -r /run/reference /opt/cni/bin");
        let links = host.run("ip link");
        assert!(links.contains("cni0") && !links.contains("cnm"), "{links}");
    }

    #[test]
    fn the_dhcp_daemon_does_not_execute_the_reference_plugin_and_its_container_is_named() {
        let host = host_with_replaced_plugins();
        let lan = Lan::new(&host);
        let arguments = "--no-daemon --conf-file=/dev/null --port=0 --interface=eth0 --bind-interfaces --no-ping --user=root \
                     --dhcp-range=10.1.2.100,10.1.2.110,1h --dhcp-leasefile=/run/dnsmasq.leases";
        let _server = lan.router.start("dnsmasq", &arguments.split(' ').collect::<Vec<_>>());
        add_network(&host, "lan", &json!([{"type": "macvlan", "master": "eth0", "ipam": {"type": "dhcp"}}]));
        let app = host.sandbox("app");
        cnm(&host, "connect lan app");

        let printed = cnm(&host, "uninstall --restore-plugins");
        assert!(printed.contains("  app (eth0) in lan\n    the DHCP daemon of cnm renews its lease"), "{printed}");
        eventually("the daemon refuses the binary", || {
            match host.read_file("/run/cni/dhcp.sock.log").unwrap_or_default() {
                log if log.contains("another project's file") => Ok(()),
                log => Err(log),
            }
        });
        assert!(!cnm(&host, "upgrade").contains("replaced"));
        assert_eq!(list_daemons(&host.processes()), [("dhcp daemon", true)]);
        app.assert_reaches("10.1.2.1");

        host.run(&format!("env CNI_PATH={} /usr/local/bin/cnm disconnect lan app", host.plugins().directory()));
        cnm(&host, "uninstall");
        assert_eq!(list_daemons(&host.processes()), []);
        assert_eq!(host.run("find /run -name dhcp.sock*"), "");
    }
}
