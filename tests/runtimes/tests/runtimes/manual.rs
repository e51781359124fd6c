//! The sessions of the README and the guides, with real containers on two hosts with systemd.

/// Modules with this name belong to `make test-slow`.
mod real_programs {
    mod backup;
    mod cnitool;
    mod first_installation;
    mod guides;

    use cnm_runtime_tests::Systemd;
    use cnm_tests::session::{ShownCommand, is_shown, read_commands, read_section};
    use cnm_tests::{Host, Lan, Root};

    use crate::application::nginx;
    use crate::dist::VERSION;

    const README: &str = include_str!("../../../../README.md");
    const GETTING_STARTED: &str = include_str!("../../../../docs/getting-started.md");
    const SERVICES: &str = include_str!("../../../../docs/services.md");
    /// Builds the images of the page about services. The server of `shop-api` goes on for a second after SIGTERM.
    const BUILD_IMAGES: &str = r#"
        for version in 1 2; do
            server="echo version $version >/index.html; httpd -p 8000 -h /; sleep 600 & wait"
            docker import --change "CMD [\"sh\", \"-c\", \"trap 'sleep 1; exit' TERM; $server\"]" \
                /root/image.tar shop-api:$version
        done
    "#;

    /// Types the commands of a page.
    fn follow(page: &str, hosts: &[Systemd; 2]) {
        let commands = read_commands(page);
        assert!(commands.len() >= 5, "{commands:?}");
        type_commands(&commands, hosts);
    }

    /// Types each command once, and compares its output.
    fn type_commands(commands: &[ShownCommand], hosts: &[Systemd; 2]) {
        for ShownCommand { hosts: indexes, line, output } in commands {
            for host in indexes.iter().map(|index| &hosts[*index]) {
                let mut typed = line.clone();
                if line.starts_with("cnm cluster join") {
                    typed = format!("echo {} | {line}", hosts[0].run("cnm cluster token").trim());
                }
                host.machine().write_file("/root/line", format!("cd /root; exec 2>&1; {typed}"));
                let printed = host.run("sh /root/line");
                // podman warns of the control groups of the test's systemd, which have nothing to do with networks.
                let lines = printed.lines().filter(|line| !line.contains("Failed to add conmon to cgroupfs"));
                let printed = lines.collect::<Vec<_>>().join("\n");
                assert!(is_shown(&printed, &output.replace("TOKEN", "…")), "{line} prints:\n{printed}");
            }
        }
    }

    /// Returns two hosts with an archive of the binaries, and with the image `busybox` in their engines.
    fn start_hosts(engines: [&str; 2]) -> ([Systemd; 2], Lan) {
        let [first, second] = [(); 2].map(|()| Host::with_root(&Root::debian_13()));
        let lan = Lan::new(&first);
        lan.connect(&second, 11);
        second.run("ip route add default via 10.1.2.1");

        ([boot_host(first, "host1", engines[0]), boot_host(second, "host2", engines[1])], lan)
    }

    fn boot_host(host: Host, name: &str, engine: &str) -> Systemd {
        host.plugins().copy_to(&host, &format!("/root/cnm-{VERSION}"));
        host.run(&format!("tar -C /root --remove-files -cf /root/cnm-{VERSION}-linux-amd64.tar.gz cnm-{VERSION}"));
        let host = Systemd::with_engines(host, name);
        if engine == "docker" {
            host.run("systemctl start docker");
        }
        host.run(&format!("{engine} import {} docker.io/library/busybox", host.image()));
        host
    }

    /// Like [`start_hosts`], but the hosts have cnm, and are a cluster.
    fn start_cluster(engines: [&str; 2]) -> ([Systemd; 2], Lan) {
        let (hosts, lan) = start_hosts(engines);
        hosts.iter().for_each(install);
        let printed = hosts[0].run("cnm cluster init");
        hosts[1].run(&printed.lines().last().expect("the line for other hosts").replace("<<< ", ""));
        (hosts, lan)
    }

    fn install(host: &Systemd) {
        host.run(&format!("tar -C /root -xf /root/cnm-{VERSION}-linux-amd64.tar.gz"));
        host.run(&format!("/root/cnm-{VERSION}/cnm install"));
    }

    #[test]
    fn a_compose_file_is_updated_on_two_hosts_without_a_lost_request() {
        let (hosts, _lan) = start_cluster(["docker", "docker"]);
        for host in &hosts {
            host.machine().write_file("/root/import", format!("docker {}", nginx::prepare_image(host)));
            host.run("sh /root/import");
            host.machine().write_file("/root/build", BUILD_IMAGES);
            host.run("sh -e /root/build");
            for (file, language) in [("compose.yaml", "yaml"), ("api.conf", "nginx")] {
                let content = SERVICES.split("```").find_map(|block| block.strip_prefix(language));
                host.machine().write_file(&format!("/root/{file}"), content.expect("a code block"));
            }
        }

        // The loop ends with the host.
        let requests = "for _ in $(seq 3000); do busybox wget -qO- localhost:8080; sleep 0.1; done";
        hosts[0].machine().write_file("/root/requests", format!("{requests} >/root/responses 2>&1 &"));
        hosts[0].run("sh /root/requests");
        follow(SERVICES, &hosts);

        let responses = hosts[0].run("cat /root/responses");
        let responses = Vec::from_iter(responses.lines().skip_while(|response| *response != "version 1"));
        assert!(responses.iter().any(|response| response.starts_with("version 2")), "{responses:?}");
        assert!(responses.iter().all(|response| response.starts_with("version")), "{responses:?}");
    }

    mod main_path {
        use super::*;

        #[test]
        fn the_quick_start_of_the_readme_works_as_shown() {
            let (hosts, _lan) = start_hosts(["podman", "podman"]);
            hosts.iter().for_each(install);
            follow(read_section(README, "Two hosts"), &hosts);
        }
    }

    #[test]
    fn getting_started_works_as_shown() {
        let (hosts, _lan) = start_hosts(["podman", "docker"]);
        hosts.iter().for_each(install);
        follow(GETTING_STARTED.split_once("## Without a runtime").expect("the heading").0, &hosts);
    }
}
