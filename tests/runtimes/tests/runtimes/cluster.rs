//! From two hosts with systemd to containers that talk by name, in six commands and without an edited file.

/// Modules with this name belong to `make test-slow`.
mod real_programs {
    use std::collections::BTreeSet;

    use cnm_runtime_tests::Systemd;
    use cnm_tests::connectivity::ask;
    use cnm_tests::{Host, Lan, Root, eventually};

    /// Starts systemd on a host, and installs cnm.
    fn boot(host: Host, name: &str) -> Systemd {
        host.plugins().copy_to(&host, "/root/cnm");
        let systemd = Systemd::with_engines(host, name);
        systemd.run("/root/cnm/cnm install");
        systemd
    }

    /// Returns a command with the token at the end of what `cnm cluster init` has printed.
    fn join_command(printed: &str) -> String {
        format!("cnm cluster join {}", printed.split_whitespace().last().expect("a token"))
    }

    /// Runs the six commands with an engine. `create` is the part of its `network create` that is the same on all
    /// hosts.
    fn assert_containers_talk(engine: &str, create: &str, run: &str) {
        let [first, second] = [(); 2].map(|()| Host::with_root(&Root::debian_13()));
        let lan = Lan::new(&first);
        lan.connect(&second, 11);
        second.run("ip route add default via 10.1.2.1");
        let hosts = [boot(first, "h1"), boot(second, "h2")];
        for host in &hosts {
            if engine == "docker" {
                host.run("systemctl start docker");
            }
            host.run(&format!("{engine} import {} busybox", host.image()));
        }
        let [first, second] = &hosts;

        let printed = first.run("cnm cluster init");
        let joined = second.try_run(&join_command(&printed)).text();
        assert!(joined.contains("is a member of the cluster") && joined.contains("h1"), "{joined}");
        first.run(&format!("{engine} network create {create} shop"));
        first.run(&format!("{engine} run -d --name web --network shop {run} busybox sleep 600"));
        eventually("cnm does not take the name from the engine", || {
            let advice = second.try_run("cnm status shop").error_text();
            if advice.contains(&format!("{engine} network create")) { Ok(()) } else { Err(advice) }
        });
        second.run(&format!("{engine} network create {create} shop"));
        assert!(second.try_run("cnm network create -d overlay shop").error_text().contains("exists already"));
        eventually("a container reaches the other one by name", || {
            let pinged =
                second.try_run(&format!("{engine} run --rm --network shop {run} busybox busybox ping -c 1 -W 2 web"));
            if pinged.status.success() { Ok(()) } else { Err(pinged.text() + &pinged.error_text()) }
        });

        // A daemon that is killed has not logged why.
        second.machine().write_file("/run/systemd/system/cnm-repair.service.d/once.conf", "[Service]\nRestart=no\n");
        second.run("systemctl daemon-reload");
        second.run("systemctl kill --signal KILL cnm-repair");
        eventually("cnm status names the signal", || match second.try_run("cnm status").text() {
            text if text.contains("cnm-repair.service has failed: it was killed by signal 9") => Ok(()),
            text => Err(text),
        });

        // The reason of a failure is in the journal.
        second.run("systemctl stop overlay-agent");
        let _taken = second.machine().enter(|| std::net::UdpSocket::bind("10.1.2.11:4794")).expect("a free port");
        second.run("systemctl start overlay-agent");
        eventually("cnm status names the reason", || match second.try_run("cnm status").text() {
            text if text.contains("it has failed") && text.contains("4794") => Ok(()),
            text => Err(text),
        });

        first.run(&format!("{engine} rm --force web"));
        eventually("the first host leaves", || match first.try_run("cnm cluster leave") {
            left if left.status.success() => Ok(()),
            left => Err(left.error_text()),
        });
        assert_eq!(first.try_run("systemctl is-enabled overlay-agent").text(), "disabled\n");
    }

    #[test]
    fn cnm_podman_and_docker_share_an_overlay_until_the_last_one_removes_it() {
        let host = Host::with_root(&Root::debian_13());
        let _lan = Lan::new(&host);
        let host = boot(host, "h1");
        host.run("systemctl start docker");
        let image = host.image();
        for engine in ["podman", "docker"] {
            host.run(&format!("{engine} import {image} busybox"));
        }
        // With the engines' own networks, a stock host has no problem.
        for engine in ["podman", "docker"] {
            host.run(&format!("{engine} run -d --pull=never --name stock -p 80 busybox sleep 600"));
            host.run("cnm status");
            host.run(&format!("{engine} kill stock"));
        }
        host.run("cnm cluster init");
        host.run("cnm network create -d overlay -o mtu=1400 --subnet 10.94.0.0/16 shop");
        host.run("cnm sandbox create db");
        host.run("cnm connect shop db");

        let create_in_docker = "docker network create -d cnm-overlay --ipam-driver cnm-overlay --subnet 10.94.0.0/16";
        let start_podman = "podman run --pull=never --cap-add=NET_RAW --stop-timeout=0 --network shop";
        let start_docker = "docker run --pull=never --dns 169.254.53.53 --network";
        let assert_refused = |line: &str, words: &str| {
            let error = host.try_run(line).error_text();
            assert!(error.contains(words), "{line}: {error}");
        };
        for (flags, words) in [
            ("--subnet 10.95.0.0/16", "its subnet is 10.94.0.0/16, not 10.95.0.0/16"),
            ("-o mtu=1300", "its key `mtu` is 1400, not 1300"),
            ("--internal", "its option `internal` is false, not true"),
            ("--ipv6", "without IPv6"),
        ] {
            assert_refused(&format!("podman network create -d overlay {flags} shop"), words);
        }
        host.run(&format!("{create_in_docker} other"));
        assert_refused(
            &format!("{start_docker} other --rm busybox busybox true"),
            "uses the same subnet as the network shop",
        );
        host.run("docker network rm other");

        host.run("podman network create -d overlay shop");
        host.run(&format!("{create_in_docker} shop"));
        host.run(&format!("{start_podman} -d --name web busybox sleep 600"));
        host.run(&format!("{start_docker} shop -d --name app busybox sleep 600"));
        let assert_reaches = |container: &str, names: &[&str]| {
            for name in names {
                eventually(&format!("{container} reaches {name}"), || {
                    let pinged = host.try_run(&format!("{container} busybox ping -c 1 -W 2 {name}"));
                    if pinged.status.success() { Ok(()) } else { Err(pinged.text() + &pinged.error_text()) }
                });
            }
        };
        assert_reaches("podman exec web", &["db", "app"]);
        assert_reaches("docker exec app", &["db", "web"]);
        host.run("cnm status");
        assert_eq!(host.run("cnm network ls --format {{.Name}}").matches("shop").count(), 1);

        host.run("docker rm --force app");
        host.run("docker network rm shop");
        assert_reaches("podman exec web", &["db"]);
        assert_refused("cnm network rm shop", "is used by db");
        host.run("cnm sandbox create brief");
        host.run("cnm connect shop brief");
        assert_refused(
            "cnm network rm --force shop",
            "shop stays on this host, because podman still uses this network",
        );
        assert!(!host.run("ip -n brief link").contains("eth0"));
        host.run(&format!("{start_podman} -d --name db busybox sleep 600"));
        assert_reaches("podman exec web", &["db"]);
        host.run("cnm status");

        host.run("podman rm --force web db");
        host.run("podman network rm shop");

        host.machine().write_file("/etc/cni/cnm.toml", "default-network-opts.overlay.allowTo = \"none\"\n");
        assert_refused(&format!("{create_in_docker} shop"), "/etc/cni/cnm.toml");
        host.machine().write_file("/etc/cni/cnm.toml", "default-network-opts.overlay.icc = false\n");
        host.run(&format!("{create_in_docker} shop"));
        assert!(host.run("cnm network inspect --format {{.Options}} shop").contains("icc:false"));
        host.run("docker network rm shop");
        host.run("rm /etc/cni/cnm.toml");

        // Docker keeps the options of a network that it has joined, also before its first container.
        host.run("podman network create -d overlay -o icc=false --subnet 10.94.0.0/16 shop");
        host.run(&format!("{create_in_docker} shop"));
        host.run("podman network rm shop");
        host.run(&format!("{start_docker} shop --rm busybox busybox true"));
        assert!(host.run("cnm network inspect --format {{.Options}} shop").contains("icc:false"));
        host.run("docker network rm shop");
        host.run("podman network create -d overlay -o no_default_route=1 --subnet 10.94.0.0/16 shop");
        assert_refused(&format!("{create_in_docker} shop"), "the network docker_gwbridge");
        host.run("podman network rm shop");
        eventually("nothing is left", || {
            let left = host.run("ip link show type vxlan") + &host.run("find /var/lib/cni /var/lib/cnm -name shop");
            if left.is_empty() { Ok(()) } else { Err(left) }
        });
    }

    /// The unit simulates a runtime that stops one container at once, and needs long for another.
    #[test]
    fn a_host_that_shuts_down_gets_no_ingress_connections_for_its_stopped_container() {
        let [first, second] = [(); 2].map(|()| Host::with_root(&Root::debian_13()));
        let lan = Lan::new(&first);
        lan.connect(&second, 11);
        second.run("ip route add default via 10.1.2.1");
        second.write_file(
            "/etc/systemd/system/runtime.service",
            "[Service]\nRemainAfterExit=yes\nExecStart=true\nExecStop=sleep 1\nExecStop=cnm disconnect shop web\n\
             ExecStop=sh -c 'touch /root/stopped; until test -e /root/end; do sleep 0.1; done'\n",
        );
        let [first, second] = [boot(first, "h1"), boot(second, "h2")];
        second.run(&join_command(&first.run("cnm cluster init")));

        for host in [&first, &second] {
            host.run("cnm network create -d overlay -o ingress --subnet 10.94.0.0/16 shop");
            host.run("cnm sandbox create web");
            host.run(r#"cnm connect shop web --cap {"portMappings":[{"hostPort":8080,"containerPort":80}]}"#);
            host.machine().write_file("/root/answer", "head -c 1 >/dev/null; hostname\n");
            host.run("systemd-run nsenter --net=/run/netns/web busybox nc -ll -p 80 -e /bin/sh /root/answer");
        }
        let wait_for_answers = |expected: &[&str]| {
            eventually(&format!("{expected:?} answer"), || {
                let answers = (0..20).map(|_| ask(&lan.station, ([10, 1, 2, 10], 8080).into(), false));
                let names: BTreeSet<String> = answers.map(|answer| answer.trim().to_owned()).collect();
                if names.iter().eq(expected) { Ok(()) } else { Err(format!("{names:?}")) }
            });
        };
        wait_for_answers(&["h1", "h2"]);

        second.run("systemctl start runtime");
        second.run("systemctl --no-block exit");
        eventually("the container has stopped", || second.machine().read_file("/root/stopped").ok_or_else(String::new));
        wait_for_answers(&["h1"]);
        second.machine().write_file("/root/end", "");
        drop(second.shut_down());
    }

    #[test]
    fn containers_of_podman_talk_by_name() {
        assert_containers_talk("podman", "-d overlay", "--pull=never --cap-add=NET_RAW --stop-timeout=0");
    }

    #[test]
    fn containers_of_docker_talk_by_name() {
        assert_containers_talk(
            "docker",
            "-d cnm-overlay --ipam-driver cnm-overlay --subnet 10.94.0.0/16",
            "--pull=never --dns 169.254.53.53",
        );
    }
}
