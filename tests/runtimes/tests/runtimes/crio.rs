//! The calls of CRI-O: VERSION for each file, CHECK after ADD and after a restart, DEL with the cached result, STATUS,
//! and GC with `null`.

use cnm_tests::{Chain, Host, RuntimeArguments};
use serde_json::{Value, json};

/// CRI-O's default network, with more plugins.
fn network(version: &str) -> Chain {
    Chain::new(json!({
        "cniVersion": version,
        "name": "crio",
        "plugins": [
            {
                "type": "bridge", "bridge": "cni0", "isGateway": true, "ipMasq": true, "hairpinMode": true,
                "ipam": {
                    "type": "host-local",
                    "routes": [{ "dst": "0.0.0.0/0" }, { "dst": "::/0" }],
                    "ranges": [[{ "subnet": "10.85.0.0/16" }], [{ "subnet": "1100:200::/24" }]],
                },
            },
            { "type": "firewall" },
            { "type": "bandwidth", "capabilities": { "bandwidth": true } },
            { "type": "tuning" },
        ],
    }))
}

/// Returns the attachment of a pod. Its id consists of 64 times `digit`.
fn pod(digit: char, netns: &str) -> RuntimeArguments {
    let id: String = std::iter::repeat_n(digit, 64).collect();
    // This is the burst that CRI-O writes if there is no limit.
    let burst = 4_294_967_295_u64 * 8 - 1;
    RuntimeArguments {
        args: format!(
            "IgnoreUnknown=1;K8S_POD_NAMESPACE=default;K8S_POD_NAME=web;K8S_POD_INFRA_CONTAINER_ID={id};K8S_POD_UID=u-{digit}"
        ),
        container: id,
        ifname: "eth0".into(),
        netns: netns.into(),
        capabilities: json!({
            "bandwidth": { "ingressRate": 10_000_000, "ingressBurst": burst, "egressRate": 0, "egressBurst": 0 },
            "io.kubernetes.cri.pod-annotations": { "a": "b" },
            "cgroupPath": "/kubepods/pod1",
            "aliases": { "crio": ["web"] },
        }),
    }
}

#[track_caller]
fn add(host: &Host, chain: &Chain, at: &RuntimeArguments) -> Value {
    chain.add(host, at).unwrap_or_else(|outcome| panic!("ADD: {}{}", outcome.stdout, outcome.stderr))
}

/// Runs ADD for several pods, CHECK for all of them each time, and DEL.
#[track_caller]
fn assert_pods_are_checked(version: &str) {
    let host = Host::new();
    let chain = network(version);
    chain.assert_version_supported(&host);
    let first = host.sandbox("first");
    let at = pod('0', first.path());
    let result = add(&host, &chain, &at);
    chain.del(&host, &at, Some(&result)).expect("DEL");
    first.delete();
    let before = host.snapshot();
    let mut pods = Vec::new();
    for (sandbox, digit) in host.sandboxes(4).into_iter().zip("abcd".chars()) {
        let at = pod(digit, sandbox.path());
        let result = add(&host, &chain, &at);
        pods.push((sandbox, at, result));
        // CRI-O runs CHECK for all pods when it is restarted.
        for (sandbox, at, result) in &pods {
            let checked = chain.check(&host, at, result);
            checked.unwrap_or_else(|outcome| panic!("CHECK of {}: {}", sandbox.name(), outcome.stdout));
        }
    }
    let (sandbox, at, result) = pods.remove(1);
    chain.del(&host, &at, Some(&result)).expect("DEL");
    drop(sandbox);
    for (sandbox, at, result) in pods {
        chain.check(&host, &at, &result).expect("CHECK after DEL of another pod");
        sandbox.delete();
        chain.del(&host, &at.without_namespace(), Some(&result)).expect("DEL without the namespace");
    }
    host.assert_unchanged(&before);
}

mod cnm_only {
    use super::*;

    /// With a deleted namespace, the reference plugin leaves rules for masquerading.
    #[test]
    fn check_succeeds_after_add_and_later() {
        for version in ["0.4.0", "1.0.0"] {
            assert_pods_are_checked(version);
        }
    }

    #[test]
    fn check_succeeds_with_version_1_1_0() {
        assert_pods_are_checked("1.1.0");
    }

    #[test]
    fn status_succeeds() {
        let host = Host::new();
        let chain = network("1.1.0");
        chain.assert_version_supported(&host);
        let asked = chain.status(&host);
        asked.unwrap_or_else(|outcome| panic!("STATUS: {}{}", outcome.stdout, outcome.stderr));
    }

    #[test]
    fn gc_deletes_attachments_that_are_not_listed() {
        let host = Host::new();
        let chain = network("1.1.0");
        let sandboxes = host.sandboxes(3);
        let first = pod('0', sandboxes[0].path());
        let result = add(&host, &chain, &first);
        chain.del(&host, &first, Some(&result)).expect("DEL");
        let kept = pod('a', sandboxes[0].path());
        let result = add(&host, &chain, &kept);
        let with_one = host.snapshot();
        let _ = add(&host, &chain, &pod('b', sandboxes[1].path()));
        let _ = add(&host, &chain, &pod('c', sandboxes[2].path()));
        let valid = json!([{ "containerID": kept.container, "ifname": "eth0" }]);
        chain.gc(&host, &valid).expect("GC");
        host.assert_unchanged(&with_one);
        chain.check(&host, &kept, &result).expect("CHECK of the listed attachment");
        chain.gc(&host, &Value::Null).expect("GC with null");
        assert!(!host.has_link("cni0"), "the bridge is deleted with the last attachment");
        assert_eq!(host.reserved_addresses("crio"), Vec::<String>::new());
    }
}
