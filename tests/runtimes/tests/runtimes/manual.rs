//! The sessions of the README and of "Getting started", with real containers on two hosts with systemd.

/// Modules with this name belong to `make test-slow`.
mod others {
    use cnm_runtime_tests::Systemd;
    use cnm_tests::{Host, Lan, Root};

    use crate::cluster::others::start_with_engines;
    use crate::dist::VERSION;

    const README: &str = include_str!("../../../../README.md");
    const GETTING_STARTED: &str = include_str!("../../../../docs/getting-started.md");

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
        assert!(commands.len() > 5, "{commands:?}");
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
            let host = start_with_engines(host, name);
            if engine == "docker" {
                host.run("systemctl start docker");
            }
            host.run(&format!("{engine} import {} docker.io/library/busybox", host.image()));
            host
        });
        (hosts, lan)
    }

    #[test]
    fn the_quick_start_of_the_readme_works_as_shown() {
        let (hosts, _lan) = start_hosts(["podman", "podman"]);
        follow(README, &hosts);
    }

    #[test]
    fn getting_started_works_as_shown() {
        let (hosts, _lan) = start_hosts(["podman", "docker"]);
        for host in &hosts {
            host.run(&format!("tar -C /root -xf /root/cnm-{VERSION}-linux-amd64.tar.gz"));
            host.run(&format!("/root/cnm-{VERSION}/cnm install"));
        }
        follow(GETTING_STARTED, &hosts);
    }
}
