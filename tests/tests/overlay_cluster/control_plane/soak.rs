//! The daemons need no more memory, descriptors and kernel objects after many containers have come and gone.

/// Modules with this name belong to `make test-slow`.
mod scale {
    use std::collections::BTreeSet;
    use std::fs;
    use std::time::{Duration, Instant};

    use cnm_tests::{Watcher, eventually};

    use super::super::disturbances::healing::start_dhcp_server;
    use super::super::members::{Member, two_members};

    const DAEMONS: [&str; 4] = ["overlay-agent", "cnm-resolver", "dhcp daemon", "repair --watch"];
    /// How many containers come and go in each network between two measurements.
    const CONTAINERS: usize = 40;
    /// How much memory a daemon may gain meanwhile, in kB: 0.4 for each container of a network.
    const TOLERANCE: u64 = 16;
    /// A leak shows in each of these rounds. The growth of an allocator does not.
    const MAX_ROUNDS: usize = 8;

    /// How long an agent keeps the routes to unknown containers after its start.
    const STALE_TIME: Duration = Duration::from_secs(60);

    /// Returns the process id, the anonymous memory in kB, and the number of descriptors of a daemon.
    fn measure(host: &Member, daemon: &str) -> (i32, u64, usize) {
        let process = host.processes().into_iter().find(|(_, line)| line.contains(daemon));
        let (id, _) = process.unwrap_or_else(|| panic!("{daemon} does not run"));
        // Unlike the counters in `/proc/PID/status`, `smaps_rollup` is exact.
        let memory = fs::read_to_string(format!("/proc/{id}/smaps_rollup")).expect("a running process");
        let memory = memory.lines().find_map(|line| line.strip_prefix("Anonymous:")).expect("its memory");
        (
            id,
            memory.trim_end_matches("kB").trim().parse().expect("a number"),
            fs::read_dir(format!("/proc/{id}/fd")).expect("its descriptors").count(),
        )
    }

    fn come_and_go(host: &Member, round: usize) {
        for number in 0..CONTAINERS {
            let name = format!("c{round}-{number}");
            let sandbox = host.sandbox(&name);
            let ports = format!(
                r#"{{"portMappings":[{{"hostPort":{},"containerPort":80}}]}}"#,
                2000 + round * CONTAINERS + number
            );
            host.cnm(&format!("connect shop {name} --cap {ports}"));
            host.cnm(&format!(
                "connect office {name} --id lan{number} --ifname eth1 --mac-address 02:00:00:00:00:{:02x}",
                number % 8
            ));
            assert!(sandbox.resolve_in_order([127, 0, 0, 11].into(), &name).is_ok());
            host.cnm(&format!("disconnect office {name} --id lan{number}"));
            host.cnm(&format!("disconnect shop {name}"));
            sandbox.delete();
            if number % 10 == 0 {
                // Give the watcher something to repair.
                host.run("sysctl -w net.ipv4.ip_forward=0");
            }
        }
    }

    /// Returns the links, forwarding and neighbour entries of other hosts, routes, and rules of a host, as a number of
    /// lines each.
    fn count_kernel_objects(host: &Member) -> [usize; 4] {
        ["ip -o link", "bridge fdb show dev vx94", "ip route show table all", "nft list ruleset"].map(|command| {
            host.run(command).lines().filter(|line| !line.contains("fe80") && !line.contains("ff00")).count()
        })
    }

    #[test]
    fn daemons_do_not_grow() {
        let (first, second, lan) = two_members();
        let started = Instant::now();
        let _server = start_dhcp_server(&lan, 100);
        first.cnm("network create -d macvlan --ipam-driver dhcp -o parent=eth0 office");
        first.cnm("network create -d overlay --subnet 10.94.0.0/16 -o vni=94 -o ingress shop");
        // These containers keep the daemons running.
        let _residents =
            [first.connect("office", "desk"), first.connect("shop", "near"), second.connect("shop", "far")];
        let watcher = Watcher::start(&first, "/etc/cni/net.d");
        come_and_go(&first, 0);
        first.wait_for_no_problems();
        let objects = [&first, &second].map(count_kernel_objects);

        let daemons: Vec<(&Member, &str)> = DAEMONS
            .map(|daemon| (&first, daemon))
            .into_iter()
            .chain([(&second, DAEMONS[0]), (&second, DAEMONS[1])])
            .collect();
        let measure_all = || daemons.iter().map(|(host, daemon)| measure(host, daemon)).collect::<Vec<_>>();
        let mut history = vec![measure_all()];
        let mut growing: BTreeSet<usize> = (0..daemons.len()).collect();
        while !growing.is_empty() {
            let names: Vec<&str> = growing.iter().map(|index| daemons[*index].1).collect();
            assert!(history.len() <= MAX_ROUNDS, "{names:?} grow in each round: {history:?}");
            come_and_go(&first, history.len());
            let (before, after) = (&history[history.len() - 1], measure_all());
            growing.retain(|&index| after[index].1 > before[index].1 + TOLERANCE);
            history.push(after);
        }

        #[expect(clippy::disallowed_methods, reason = "nothing shows that this time has ended")]
        std::thread::sleep(STALE_TIME.saturating_sub(started.elapsed()));
        eventually("no ingress route is left", || match second.run("ip route show dev ov94") {
            routes if routes.contains(" via ") => Err(routes),
            _ => Ok(()),
        });
        eventually("the same processes have no more descriptors, and the kernel no more objects", || {
            let now = (measure_all(), [&first, &second].map(count_kernel_objects));
            let has_no_more = |(old, new): (&(i32, u64, usize), &(i32, u64, usize))| new.0 == old.0 && new.2 <= old.2;
            let is_same = history[0].iter().zip(&now.0).all(has_no_more)
                && now.1.as_flattened().iter().zip(objects.as_flattened()).all(|(new, old)| new <= old);
            if is_same { Ok(()) } else { Err(format!("{now:?}; before: {:?}, {objects:?}", history[0])) }
        });

        drop(watcher);
        first.cnm("network rm --force office shop");
        second.cnm("network rm --force shop");
    }
}
