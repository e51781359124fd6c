//! The calls of nerdctl: runc's hooks run DEL and ADD, for all networks of a container in parallel.

use std::thread;

use cnm_tests::{Chain, Host, OUTSIDE, Running, RuntimeArguments, Sandbox, UPLINK};
use serde_json::{Value, json};

use crate::assert_answers;

/// The container's id: nerdctl's namespace and 64 hexadecimal digits.
const CONTAINER: &str = "default-1f3870be274f6c49b3e31a0c6728957f1f3870be274f6c49b3e31a0c6728957f";

/// Returns a network as nerdctl writes it.
fn network(name: &str, bridge: &str, subnet: &str, gateway: &str) -> Chain {
    Chain::new(json!({
        "cniVersion": "1.0.0",
        "name": name,
        "nerdctlID": "17f29b073143d8cd97b5bbe492bdeffec1c5fee55cc1fe2112c8b9335f8b6121",
        "nerdctlLabels": { "nerdctl/default-network": "true" },
        "plugins": [
            {
                "type": "bridge", "bridge": bridge, "isGateway": true, "ipMasq": true, "hairpinMode": true,
                "ipam": {
                    "ranges": [[{ "gateway": gateway, "subnet": subnet }]],
                    "routes": [{ "dst": "0.0.0.0/0" }],
                    "type": "host-local",
                },
            },
            { "type": "portmap", "capabilities": { "portMappings": true } },
            { "type": "firewall", "ingressPolicy": "same-bridge" },
            { "type": "tuning" },
        ],
    }))
}

fn first_network() -> Chain {
    network("bridge", "nerdctl0", "10.4.0.0/24", "10.4.0.1")
}

/// Starts the container's process. nerdctl passes the namespace by the process id.
fn process(sandbox: &Sandbox) -> (Running, String) {
    sandbox.run("ip link set lo up");
    let process = sandbox.start("sleep", &["1000"]);
    let path = format!("/proc/{}/ns/net", process.pid());
    (process, path)
}

/// Returns an attachment with a published port. The keys of `portMappings` are spelled as go-cni writes them.
fn attachment(netns: &str, ifname: &str) -> RuntimeArguments {
    let mapping = |protocol: &str| json!({ "HostPort": 8080, "ContainerPort": 80, "Protocol": protocol, "HostIP": "" });
    RuntimeArguments {
        container: CONTAINER.into(),
        ifname: ifname.into(),
        netns: netns.into(),
        args: "IgnoreUnknown=1;NERDCTL_CNI_DHCP_HOSTNAME=web".into(),
        capabilities: json!({ "portMappings": [mapping("tcp"), mapping("udp")] }),
    }
}

/// Returns the hook createRuntime: DEL without a namespace, then ADD.
#[track_caller]
fn attach(host: &Host, chain: &Chain, at: &RuntimeArguments) -> Value {
    chain.del(host, &at.without_namespace(), None).expect("DEL before ADD");
    chain.add(host, at).unwrap_or_else(|outcome| panic!("ADD: {}{}", outcome.stdout, outcome.stderr))
}

/// The hook postStop: DEL without a namespace and arguments.
#[track_caller]
fn detach(host: &Host, chain: &Chain, at: &RuntimeArguments, result: &Value) {
    let after = RuntimeArguments { args: String::new(), ..at.without_namespace() };
    chain.del(host, &after, Some(result)).unwrap_or_else(|outcome| panic!("DEL: {}{}", outcome.stdout, outcome.stderr));
}

/// Runs ADD and DEL for a temporary sandbox, to create the state that stays on the host.
#[track_caller]
fn prepare_networks(host: &Host, chains: &[&Chain]) {
    let sandbox = host.sandbox("first");
    for chain in chains {
        let at = attachment(sandbox.path(), "eth0");
        let result = attach(host, chain, &at);
        detach(host, chain, &at, &result);
    }
    sandbox.delete();
}

mod cnm_only {
    //! nerdctl calls DEL without a namespace. Then the reference plugins leave rules for masquerading and the
    //! container's interface.

    use super::*;

    #[test]
    fn a_containers_network_works_and_is_removed() {
        let host = Host::new();
        let outside = host.outside();
        let chain = first_network();
        prepare_networks(&host, &[&chain]);
        let before = host.snapshot();
        let sandbox = host.sandbox("web");
        let (container, netns) = process(&sandbox);
        let at = attachment(&netns, "eth0");
        let result = attach(&host, &chain, &at);
        assert!(result.to_string().contains(&netns), "the result has the sandbox's path: {result}");
        let echo = sandbox.echo_on(80);
        assert_answers(&outside, (UPLINK[0], 8080));
        assert_answers(&host, ("127.0.0.1", 8080));
        assert_answers(&sandbox, (UPLINK[0], 8080));
        drop((echo, container));
        sandbox.delete();
        detach(&host, &chain, &at, &result);
        host.assert_unchanged(&before);
    }

    #[test]
    fn several_networks_of_a_container_are_attached_in_parallel() {
        let host = Host::new();
        let (red, blue) = (first_network(), network("blue", "br-0123456789ab", "10.4.1.0/24", "10.4.1.1"));
        let chains = [&red, &blue];
        prepare_networks(&host, &chains);
        let before = host.snapshot();
        let sandbox = host.sandbox("web");
        let (container, netns) = process(&sandbox);
        let attachments =
            ["eth0", "eth1"].map(|ifname| RuntimeArguments { capabilities: json!({}), ..attachment(&netns, ifname) });
        let results: Vec<Value> = thread::scope(|scope| {
            let calls = chains.iter().zip(&attachments).map(|(chain, at)| scope.spawn(|| attach(&host, chain, at)));
            let calls: Vec<_> = calls.collect();
            calls.into_iter().map(|call| call.join().expect("an attachment")).collect()
        });
        for gateway in ["10.4.0.1", "10.4.1.1"] {
            sandbox.assert_reaches(gateway);
        }
        drop(container);
        sandbox.delete();
        for ((chain, at), result) in chains.iter().zip(&attachments).zip(&results) {
            detach(&host, chain, at, result);
        }
        host.assert_unchanged(&before);
    }

    #[test]
    fn del_without_add_succeeds() {
        let host = Host::new();
        let before = host.snapshot();
        let chain = first_network();
        let sandbox = host.sandbox("web");
        let at = attachment(sandbox.path(), "eth0");
        chain.del(&host, &at.without_namespace(), None).expect("DEL before ADD");
        chain.del(&host, &at, None).expect("DEL before ADD, with the namespace");
        sandbox.delete();
        host.assert_unchanged(&before);
    }

    /// nerdctl replaces `isolated` by `same-bridge` if the plugin prints a version below 1.7.1. It runs the plugin
    /// without any environment variables.
    #[test]
    fn the_firewall_plugin_prints_at_least_version_1_7_1() {
        let host = Host::new();
        let mut call = host.call_plugin("firewall", "");
        for key in ["COMMAND", "PATH", "CONTAINERID", "NETNS", "IFNAME", "ARGS"] {
            call = call.without_env(&format!("CNI_{key}"));
        }
        let outcome = call.run();
        assert!(outcome.status.success(), "{}: {}", outcome.status, outcome.stderr);
        assert_eq!(outcome.stdout, "");
        let line = outcome.stderr.lines().find_map(|line| line.strip_prefix("CNI firewall plugin "));
        let version = line.unwrap_or_else(|| panic!("no version: {:?}", outcome.stderr));
        let number = version.strip_prefix('v').and_then(|text| text.split(['+', '-']).next()).unwrap_or_default();
        let parts: Vec<u32> = number.split('.').map(|part| part.parse().expect("a semantic version")).collect();
        assert!(parts.len() == 3 && parts >= vec![1, 7, 1], "{version}");
    }

    #[test]
    fn containers_of_an_isolated_network_do_not_reach_each_other() {
        let host = Host::new();
        let outside = host.outside();
        let chain = Chain::new(json!({
            "cniVersion": "1.0.0",
            "name": "separated",
            "plugins": [
                {
                    "type": "bridge", "bridge": "br-00112233aabb", "isGateway": true, "ipMasq": true, "hairpinMode": true,
                    "ipam": {
                        "ranges": [[{ "gateway": "10.4.9.1", "subnet": "10.4.9.0/24" }]],
                        "routes": [{ "dst": "0.0.0.0/0" }],
                        "type": "host-local",
                    },
                },
                { "type": "portmap", "capabilities": { "portMappings": true } },
                { "type": "firewall", "ingressPolicy": "isolated" },
                { "type": "tuning" },
            ],
        }));
        let other = first_network();
        let sandboxes = ["one", "two", "other"].map(|name| host.sandbox(name));
        let addresses: Vec<_> = sandboxes
            .iter()
            .zip([&chain, &chain, &other])
            .map(|(sandbox, chain)| {
                let at = RuntimeArguments {
                    container: format!("default-{}", sandbox.name()),
                    capabilities: json!({}),
                    ..attachment(sandbox.path(), "eth0")
                };
                let result = attach(&host, chain, &at);
                result["ips"][0]["address"]
                    .as_str()
                    .and_then(|text| text.split('/').next())
                    .expect("an address")
                    .to_owned()
            })
            .collect();
        let [one, two, other] = &sandboxes;
        one.assert_reaches(OUTSIDE[0]);
        two.assert_reaches("10.4.9.1");
        // Isolation must also work if bridged frames do not pass iptables.
        host.try_run("sysctl -q -w net.bridge.bridge-nf-call-iptables=0");
        one.assert_cannot_reach(&addresses[1]);
        other.assert_cannot_reach(&addresses[0]);
        one.assert_cannot_reach(&addresses[2]);
        drop(outside);
    }
}
