//! From two hosts with systemd to containers that talk by name, in six commands and without an edited file.

/// `make test` omits modules with this name.
mod others {
    use cnm_runtime_tests::{Machine, Systemd};
    use cnm_tests::{Host, Lan, Root, eventually};

    /// Starts systemd on a host, and installs cnm.
    fn boot(host: Host, name: &str) -> Systemd {
        host.plugins().copy_to(&host, "/root/cnm");
        host.write_file("/etc/resolv.conf", "nameserver 127.0.0.1\n");
        // The engines cannot use overlayfs on overlayfs.
        host.write_file(
            "/etc/docker/daemon.json",
            r#"{"storage-driver": "vfs", "exec-opts": ["native.cgroupdriver=cgroupfs"]}"#,
        );
        host.write_file(
            "/etc/containers/storage.conf",
            "[storage]\ndriver='vfs'\ngraphroot='/var/lib/containers/s'\nrunroot='/run/containers/s'\n",
        );
        host.write_file(
            "/etc/containers/containers.conf",
            "[containers]\npids_limit=0\ndefault_ulimits=[]\n[engine]\ncgroup_manager='cgroupfs'\nruntime='runc'\n",
        );
        host.write_file("/etc/containers/policy.json", r#"{"default": [{"type": "insecureAcceptAnything"}]}"#);
        let systemd = Systemd::start(Machine::new(Box::new(host), &[]));
        systemd.run(&format!("hostname {name}"));
        systemd.run("/root/cnm/cnm install");
        systemd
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
        let joined = second.try_run(printed.lines().last().expect("the line for other hosts")).text();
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
