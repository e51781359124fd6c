//! Pods in containerd. The tests make the same CRI calls as kubelet.

use std::net::IpAddr;
use std::sync::mpsc::channel;
use std::thread;

use cnm_runtime_tests::messages::PortMapping;
use cnm_runtime_tests::{Containerd, Pod, PodConfig, Protocol};
use cnm_tests::{Chain, Namespace, OUTSIDE, Plugins, Sandbox, Snapshot, UPLINK, eventually};
use serde_json::{Value, json};

use crate::{assert_answers, assert_no_answer};

/// The processes that run without pods.
const DAEMON: &[&str] = &["containerd --config"];

/// Returns a typical pod network.
fn network() -> Value {
    json!({
        "cniVersion": "1.0.0",
        "name": "pods",
        "plugins": [
            {
                "type": "bridge", "bridge": "cni0", "isGateway": true, "ipMasq": true, "hairpinMode": true,
                "ipam": {
                    "type": "host-local",
                    "ranges": [[{ "subnet": "10.88.0.0/16" }], [{ "subnet": "fd00:88::/64" }]],
                    "routes": [{ "dst": "0.0.0.0/0" }, { "dst": "::/0" }],
                },
            },
            { "type": "portmap", "capabilities": { "portMappings": true } },
            { "type": "bandwidth", "capabilities": { "bandwidth": true } },
        ],
    })
}

/// Starts containerd with a network. The snapshot is taken after a first pod was deleted, when the network's shared
/// objects exist.
fn start_containerd(network: &Value) -> (Containerd, Sandbox, Snapshot) {
    let containerd = Containerd::with_network(network);
    let outside = containerd.outside();
    containerd.run_pod(&with_published_port(containerd.pod_config("first"), 8080, 80)).delete();
    let before = containerd.snapshot();
    (containerd, outside, before)
}

/// Publishes a port of the host by TCP and UDP.
pub(crate) fn with_published_port(mut pod: PodConfig, host: i32, container: i32) -> PodConfig {
    for protocol in [Protocol::Tcp, Protocol::Udp] {
        let mapping =
            PortMapping { protocol: protocol.into(), container_port: container, host_port: host, ..Default::default() };
        pod.port_mappings.push(mapping);
    }
    pod
}

/// Checks that the published port answers, runs `check`, deletes the pod, and checks that nothing is left.
#[track_caller]
fn check_and_delete(pod: Pod<'_>, client: &Namespace, address: &str, check: impl Fn(&Sandbox), before: &Snapshot) {
    let containerd = pod.containerd();
    let sandbox = pod.sandbox();
    let echo = sandbox.echo_on(80);
    assert_answers(client, (address, 8080));
    check(&sandbox);
    drop((sandbox, echo));
    pod.delete();
    containerd.assert_unchanged(before);
}

#[test]
fn containerd_is_not_ready_without_a_network() {
    let containerd = Containerd::without_network();
    let condition = containerd.condition("NetworkReady");
    assert!(!condition.holds, "{condition:?}");
    let refused =
        containerd.try_run_pod(&containerd.pod_config("web")).map(|pod| pod.id).expect_err("there is no network");
    assert!(refused.message().contains("cni plugin not initialized"), "{refused}");
    containerd.write_network(&network());
    eventually("NetworkReady", || {
        let condition = containerd.condition("NetworkReady");
        if condition.holds { Ok(()) } else { Err(format!("{condition:?}")) }
    });
}

mod smoke {
    use super::*;

    mod real_root {
        use super::*;

        #[test]
        fn pods_reach_each_other_and_the_outside() {
            let (containerd, outside, before) = start_containerd(&network());
            let (one, two) =
                (containerd.run_pod(&containerd.pod_config("one")), containerd.run_pod(&containerd.pod_config("two")));
            let (here, there) = (one.sandbox(), two.sandbox());
            let (echo, outside_echo) = (there.echo(), outside.echo());
            assert_eq!(one.addresses().len(), 2, "an IPv4 and an IPv6 address");
            let uplinks = UPLINK.into_iter().zip(OUTSIDE);
            for ((from, to), (uplink, far)) in one.addresses().into_iter().zip(two.addresses()).zip(uplinks) {
                assert_eq!(here.source_address_at(to, &echo), from);
                assert_eq!(here.source_address_at(far, &outside_echo).to_string(), uplink);
            }
            drop((here, there, echo, outside_echo));
            one.delete();
            two.delete();
            containerd.assert_unchanged(&before);
            containerd.assert_no_processes(DAEMON);
        }
    }
}

#[test]
fn host_ports_and_bandwidth_limits_of_a_pod_work() {
    let (containerd, outside, before) = start_containerd(&network());
    let mut config = with_published_port(containerd.pod_config("web"), 8080, 80);
    for direction in ["ingress", "egress"] {
        config.annotations.insert(format!("kubernetes.io/{direction}-bandwidth"), "10M".into());
    }
    let pod = containerd.run_pod(&config);
    let sandbox = pod.sandbox();
    let echo = sandbox.echo_on(80);
    for address in UPLINK {
        assert_answers(&outside, (address, 8080));
        assert_answers(&sandbox, (address, 8080));
    }
    assert_answers(&containerd, ("127.0.0.1", 8080));
    assert_no_answer(&outside, (UPLINK[0], 8081));
    let queues = containerd.json("tc -j qdisc show");
    let rates: Vec<&Value> = queues.as_array().into_iter().flatten().filter(|queue| queue["kind"] == "tbf").collect();
    assert_eq!(rates.len(), 2, "one for each direction: {queues}");
    assert!(rates.iter().all(|queue| queue["options"]["rate"] == 1_250_000), "10 Mbit/s in bytes: {rates:?}");
    drop((sandbox, echo));
    pod.delete();
    containerd.assert_unchanged(&before);
}

#[test]
fn fifty_pods_start_and_stop_in_parallel() {
    let (containerd, _outside, before) = start_containerd(&network());
    let containerd = &containerd;
    let pods: Vec<_> = thread::scope(|scope| {
        let run = |n| {
            let host_port = 20_000 + n;
            containerd.run_pod(&with_published_port(containerd.pod_config(&format!("pod-{n}")), host_port, 80))
        };
        let started: Vec<_> = (0..50).map(|n| scope.spawn(move || run(n))).collect();
        started.into_iter().map(|pod| pod.join().expect("a pod starts")).collect()
    });
    let mut addresses: Vec<IpAddr> = pods.iter().flat_map(|pod| pod.addresses()).collect();
    addresses.sort();
    addresses.dedup();
    assert_eq!(addresses.len(), 100, "two addresses for each");
    assert_eq!(containerd.ports("cni0").len(), 50);
    for (n, pod) in (0..50).zip(&pods).step_by(17) {
        let sandbox = pod.sandbox();
        let _echo = sandbox.echo_on(80);
        assert_answers(containerd, ("127.0.0.1", 20_000 + n));
    }
    thread::scope(|scope| {
        let stopped: Vec<_> = pods.into_iter().map(|pod| scope.spawn(move || pod.delete())).collect();
        for stop in stopped {
            stop.join().expect("a pod stops");
        }
    });
    containerd.assert_unchanged(&before);
    containerd.assert_no_processes(DAEMON);
}

#[test]
fn a_pod_without_a_free_address_fails_and_leaves_nothing() {
    let mut small = network();
    small["plugins"][0]["ipam"]["ranges"] = json!([[{ "subnet": "10.88.0.0/30" }]]);
    let containerd = Containerd::with_network(&small);
    let pod = containerd.run_pod(&containerd.pod_config("only"));
    let before = containerd.snapshot();
    let refused =
        containerd.try_run_pod(&containerd.pod_config("other")).map(|pod| pod.id).expect_err("the pool is full");
    assert!(refused.message().contains("no IP addresses available"), "{refused}");
    containerd.assert_unchanged(&before);
    pod.delete();
}

#[test]
fn pods_survive_a_crash_of_containerd() {
    let (containerd, _outside, before) = start_containerd(&network());
    let pod = containerd.run_pod(&with_published_port(containerd.pod_config("web"), 8080, 80));
    let id = pod.id.clone();
    drop(pod);
    containerd.kill_and_restart();
    check_and_delete(containerd.pod_with_id(&id), &containerd, "127.0.0.1", |_| {}, &before);
    containerd.assert_no_processes(DAEMON);
}

/// Networks as containerd's installer, minikube and flannel write them.
#[test]
fn networks_of_installers_work() {
    let files = [
        json!({
            "cniVersion": "1.0.0", "name": "containerd-net",
            "plugins": [
                {
                    "type": "bridge", "bridge": "cni0", "isGateway": true, "ipMasq": true, "promiscMode": true,
                    "ipam": {
                        "type": "host-local",
                        "ranges": [[{ "subnet": "10.88.0.0/16" }], [{ "subnet": "2001:4860:4860::/64" }]],
                        "routes": [{ "dst": "0.0.0.0/0" }, { "dst": "::/0" }],
                    },
                },
                { "type": "portmap", "capabilities": { "portMappings": true } },
            ],
        }),
        json!({
            "cniVersion": "0.4.0", "name": "bridge",
            "plugins": [
                {
                    "type": "bridge", "bridge": "bridge", "addIf": "true", "isDefaultGateway": true, "ipMasq": true,
                    "hairpinMode": true, "ipam": { "type": "host-local", "subnet": "10.244.0.0/16" },
                },
                { "type": "portmap", "capabilities": { "portMappings": true } },
                { "type": "firewall" },
            ],
        }),
        json!({
            "cniVersion": "0.3.1", "name": "cbr0",
            "plugins": [
                {
                    "type": "bridge", "name": "cbr0", "hairpinMode": true, "ipMasq": false, "isDefaultGateway": true,
                    "isGateway": true, "mtu": 1450,
                    "ipam": {
                        "type": "host-local", "ranges": [[{ "subnet": "10.244.1.0/24" }]],
                        "routes": [{ "dst": "10.244.0.0/16" }],
                    },
                },
                { "type": "portmap", "capabilities": { "portMappings": true } },
            ],
        }),
    ];
    for file in files {
        let (containerd, outside, before) = start_containerd(&file);
        let name = file["name"].as_str().expect("a network has a name");
        let pod = containerd.run_pod(&with_published_port(containerd.pod_config(name), 8080, 80));
        // With `promiscMode` instead of `hairpinMode`, a pod may not reach its own published port.
        let itself = |sandbox: &Sandbox| {
            if file["plugins"][0]["hairpinMode"] == true {
                assert_answers(sandbox, (UPLINK[0], 8080));
            }
        };
        check_and_delete(pod, &outside, UPLINK[0], itself, &before);
    }
}

mod cnm_only {
    use cnm_tests::connectivity::allow_lists::{ALLOW_FROM, ALLOW_TO, Surroundings};

    use super::*;

    mod smoke {
        use super::*;

        mod real_root {
            use super::*;

            #[test]
            fn allow_lists_hold_for_pods() {
                let containerd = Containerd::with_network(&network());
                let around = Surroundings::new(&containerd);
                let admin =
                    containerd.run_pod(&with_published_port(containerd.pod_config("admin"), 9090, 80)).sandbox();

                let mut restricted = network();
                restricted["name"] = json!("box");
                restricted["plugins"][0]["bridge"] = json!("br-box");
                restricted["plugins"][0]["ipam"]["ranges"] =
                    json!([[{"subnet": "10.94.0.0/24"}], [{"subnet": "fd00:94::/64"}]]);
                let allow_to = Vec::from_iter(ALLOW_TO.split(','));
                restricted["plugins"][2] = json!({"type": "firewall", "allowTo": allow_to, "allowFrom": [ALLOW_FROM]});
                containerd.restart_after(|| containerd.write_network(&restricted));
                let app = containerd.run_pod(&with_published_port(containerd.pod_config("app"), 8080, 80));
                let peer = containerd.run_pod(&containerd.pod_config("peer"));
                around.assert_both_lists(&containerd, [&app.sandbox(), &peer.sandbox(), &admin]);
                around.assert_vpn_is_no_lan(&containerd, &app.sandbox());

                app.delete();
                peer.delete();
                assert_eq!(containerd.ruleset().mentions("br-box"), [""; 0]);
            }
        }
    }

    #[test]
    fn a_pod_gets_a_used_host_port_when_the_first_pod_is_deleted() {
        let (containerd, _outside, before) = start_containerd(&network());
        let [first, second] = ["first", "second"]
            .map(|name| containerd.run_pod(&with_published_port(containerd.pod_config(name), 8080, 80)));
        first.delete();
        check_and_delete(second, &containerd, "127.0.0.1", |_| {}, &before);
    }

    /// The reference plugin leaves rules for masquerading.
    #[test]
    fn a_pod_can_be_deleted_after_its_namespace_was_deleted() {
        let (containerd, _outside, before) = start_containerd(&network());
        let pod = containerd.run_pod(&with_published_port(containerd.pod_config("web"), 8080, 80));
        let path = pod.netns();
        // As after a reboot, there is no process and no namespace.
        let _ = containerd.ctr(&format!("--namespace k8s.io task kill --signal SIGKILL {}", pod.id)).expect_success();
        eventually("containerd notices it", || if pod.is_ready() { Err("it is ready".into()) } else { Ok(()) });
        containerd.run(&format!("umount {path}"));
        containerd.run(&format!("rm {path}"));
        pod.delete();
        containerd.assert_unchanged(&before);
        containerd.assert_no_processes(DAEMON);
    }

    #[test]
    fn pods_of_the_reference_plugins_can_be_deleted_after_an_upgrade() {
        let (containerd, outside, _) = start_containerd(&network());
        containerd.use_plugins(&Plugins::reference());
        containerd.run_pod(&with_published_port(containerd.pod_config("second"), 8080, 80)).delete();
        let before = containerd.snapshot();
        let mut config = with_published_port(containerd.pod_config("web"), 8080, 80);
        config.annotations.insert("kubernetes.io/egress-bandwidth".into(), "10M".into());
        let id = containerd.run_pod(&config).id.clone();
        containerd.use_plugins(containerd.plugins());
        check_and_delete(containerd.pod_with_id(&id), &outside, UPLINK[0], |_| {}, &before);
        containerd.assert_no_processes(DAEMON);
    }

    /// After a crash, a runtime may not know pods for which it had called ADD.
    #[test]
    fn after_a_crash_during_many_adds_gc_removes_everything() {
        let (containerd, _outside, before) = start_containerd(&network());
        let containerd = &containerd;
        thread::scope(|scope| {
            let (tell, started) = channel();
            for n in 0..16 {
                let tell = tell.clone();
                scope.spawn(move || {
                    let config = with_published_port(containerd.pod_config(&format!("pod-{n}")), 20_000 + n, 80);
                    // Pods that start during the crash may fail.
                    let _ = tell.send(containerd.try_run_pod(&config).map(drop));
                });
            }
            for _ in 0..3 {
                started.recv().expect("a pod is tried").expect("a pod starts before the crash");
            }
            containerd.kill_and_restart();
        });
        for pod in containerd.pods() {
            pod.delete();
        }
        // Plugins continue to run after containerd was killed.
        containerd.assert_no_processes(&["containerd", "/bin/sleep 100000", "runc"]);
        let mut file = network();
        file["cniVersion"] = json!("1.1.0");
        let collected = Chain::new(file).gc(containerd, &json!([]));
        collected.unwrap_or_else(|outcome| panic!("GC: {}{}", outcome.stdout, outcome.stderr));
        // GC also deletes the bridge. libcni's cached results are not the plugins'.
        let ignored =
            ["file /var/lib/cni/results", "host link cni0", "host address cni0", "host route", "host sysctl net/"];
        assert_eq!(before.without(&ignored).compare(&containerd.snapshot().without(&ignored)), Ok(()));
        assert!(!containerd.has_link("cni0"));
    }
}
