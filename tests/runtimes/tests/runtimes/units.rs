//! Plugins in a systemd unit, whose remaining processes are killed when its command ends.

mod cnm_only {
    /// These tests need the root file system of Debian 13.
    mod slow {
        use cnm_runtime_tests::{Machine, Systemd};
        use cnm_tests::{Host, Root};

        #[test]
        fn names_resolve_although_systemd_may_not_execute_the_resolver() {
            for root in [Root::debian_12(), Root::debian_13()] {
                let host = Host::with_root(&root);
                host.plugins().copy_to(&host, "/root/cnm");
                host.write_file("/etc/resolv.conf", "nameserver 127.0.0.1\n");
                let denial = "[Service]\nNoExecPaths=/opt/cni/bin\n";
                host.write_file("/etc/systemd/system/cnm-resolver-.service.d/denied.conf", denial);
                let systemd = Systemd::start(Machine::new(Box::new(host), &[]));
                systemd.run("/root/cnm/cnm install");
                systemd.run("systemctl stop cnm-repair");
                systemd.run("cnm create --subnet 172.18.0.0/24 web");
                systemd.run("cnm sandbox create one");

                systemd.run("systemd-run --service-type=oneshot /usr/local/bin/cnm connect web one");

                assert!(systemd.run("ip netns exec one getent hosts one").starts_with("172.18.0.2"));
                assert_eq!(systemd.run("systemctl list-units --all --no-legend cnm-resolver-*.service"), "");
            }
        }

        #[test]
        fn del_is_complete_although_its_child_is_killed() {
            let systemd = Systemd::start(Machine::new(Box::new(Host::with_root(&Root::debian_13())), &[]));
            // systemd hides the temporary directory, in which the checkout may be.
            systemd.machine().plugins().copy_to(systemd.machine(), "/root/cnm");
            systemd.run("/root/cnm/cnm install");
            let cnm = "/usr/local/bin/cnm";
            systemd.run(&format!("{cnm} create --disable-dns --subnet 172.18.0.0/24 web"));
            systemd.run(&format!("{cnm} sandbox create one"));
            let unit = format!(
                "[Unit]\nDefaultDependencies=no\n[Service]\nType=oneshot\nKillSignal=SIGKILL\nExecStart={cnm} disconnect web one\n"
            );
            systemd.machine().write_file("/etc/systemd/system/disconnect.service", unit);
            systemd.run("systemctl daemon-reload");

            for _ in 0..4 {
                systemd.run(&format!("{cnm} connect web one --ip 172.18.0.7"));
                systemd.run("systemctl start disconnect.service");
                assert!(!systemd.machine().run("ip link").contains("veth"));
                assert!(systemd.machine().reserved_addresses("web").is_empty());
            }
        }
    }
}
