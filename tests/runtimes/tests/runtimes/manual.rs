//! The sessions of the README, "Getting started" and "Deploy without downtime", with real containers on two hosts with
//! systemd.

/// Modules with this name belong to `make test-slow`.
mod real_programs {
    mod cnitool;
    mod first_installation;

    use cnm_runtime_tests::Systemd;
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

    /// Returns the commands of a page's `console` blocks: the hosts that the prompt names, the line, and what it
    /// prints.
    fn commands(page: &str) -> Vec<(&'static [usize], &str, String)> {
        let mut commands: Vec<(&[usize], &str, String)> = Vec::new();
        for line in page.split("```").filter_map(|block| block.strip_prefix("console\n")).flat_map(str::lines) {
            match line.split_once("# ") {
                Some(("host1", command)) => commands.push((&[0], command, String::new())),
                Some(("host2", command)) => commands.push((&[1], command, String::new())),
                Some(("both", command)) => commands.push((&[0, 1], command, String::new())),
                _ => commands.last_mut().expect("a command before its output").2 += &format!("{line}\n"),
            }
        }
        commands
    }

    /// Whether a command has printed what a page shows. `…` stands for any text, and white space does not count.
    fn is_shown(printed: &str, shown: &str) -> bool {
        let [printed, shown] =
            [printed, shown].map(|text| format!("^{}$", text.split_whitespace().collect::<String>()));
        let after = |rest: &str, part: &str| Some(rest.split_once(part)?.1.to_owned());
        shown.split('…').try_fold(printed, |rest, part| after(&rest, part)).is_some_and(|rest| rest.is_empty())
    }

    /// Types each command once, and compares its output.
    fn follow(page: &str, hosts: &[Systemd; 2]) {
        let (commands, mut token) = (commands(page), String::new());
        assert!(commands.len() >= 5, "{commands:?}");
        for (numbers, line, shown) in commands {
            for host in numbers.iter().map(|number| &hosts[*number]) {
                host.machine()
                    .write_file("/root/line", format!("cd /root; exec 2>&1; {}", line.replace("TOKEN", &token)));
                let printed = host.run("sh /root/line");
                // podman warns of the control groups of the test's systemd, which have nothing to do with networks.
                let lines = printed.lines().filter(|line| !line.contains("Failed to add conmon to cgroupfs"));
                let printed = lines.collect::<Vec<_>>().join("\n");
                assert!(is_shown(&printed, &shown.replace("TOKEN", "…")), "{line} prints:\n{printed}");
                if line == "cnm cluster init" {
                    printed.split_whitespace().last().expect("the token").clone_into(&mut token);
                }
            }
        }
    }

    /// Returns two hosts with an archive of the binaries, and with the image `busybox` in their engines.
    fn start_hosts(engines: [&str; 2]) -> ([Systemd; 2], Lan) {
        let [first, second] = [(); 2].map(|()| Host::with_root(&Root::debian_13()));
        let lan = Lan::new(&first);
        lan.connect(&second, 11);
        second.run("ip route add default via 10.1.2.1");

        let hosts = [(first, "host1", engines[0]), (second, "host2", engines[1])].map(|(host, name, engine)| {
            host.plugins().copy_to(&host, &format!("/root/cnm-{VERSION}"));
            host.run(&format!("tar -C /root --remove-files -cf /root/cnm-{VERSION}-linux-amd64.tar.gz cnm-{VERSION}"));
            let host = Systemd::with_engines(host, name);
            if engine == "docker" {
                host.run("systemctl start docker");
            }
            host.run(&format!("{engine} import {} docker.io/library/busybox", host.image()));
            host
        });
        (hosts, lan)
    }

    fn install(host: &Systemd) {
        host.run(&format!("tar -C /root -xf /root/cnm-{VERSION}-linux-amd64.tar.gz"));
        host.run(&format!("/root/cnm-{VERSION}/cnm install"));
    }

    #[test]
    fn a_compose_file_is_updated_on_two_hosts_without_a_lost_request() {
        let (hosts, _lan) = start_hosts(["docker", "docker"]);
        for host in &hosts {
            install(host);
            host.machine().write_file("/root/import", format!("docker {}", nginx::prepare_image(host)));
            host.run("sh /root/import");
            host.machine().write_file("/root/build", BUILD_IMAGES);
            host.run("sh -e /root/build");
            for (file, language) in [("compose.yaml", "yaml"), ("api.conf", "nginx")] {
                let content = SERVICES.split("```").find_map(|block| block.strip_prefix(language));
                host.machine().write_file(&format!("/root/{file}"), content.expect("a code block"));
            }
        }
        let printed = hosts[0].run("cnm cluster init");
        hosts[1].run(printed.lines().last().expect("the line for other hosts"));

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
            follow(README.split_once("### Two hosts").expect("the heading").1, &hosts);
        }
    }

    #[test]
    fn getting_started_works_as_shown() {
        let (hosts, _lan) = start_hosts(["podman", "docker"]);
        hosts.iter().for_each(install);
        follow(GETTING_STARTED.split_once("## With cnitool").expect("the heading").0, &hosts);
    }
}
