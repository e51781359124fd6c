//! Overlays with a control plane: what ADD and DEL write for it, and what they leave to it.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixListener;

use cnm_tests::{Conf, Host};
use serde_json::{Value, json};

use super::{Site, minimal_overlay};

/// Returns a configuration for all hosts, with a BGP daemon as control plane.
fn evpn() -> Conf {
    minimal_overlay("blue", 42).without("peers").with("controlPlane", "evpn").subnet("10.94.0.0/16").with_nat()
}

/// Returns a configuration for all hosts with `overlay-agent`, which is the default control plane.
fn with_agent() -> Conf {
    evpn().without("controlPlane")
}

/// Returns the neighbour entries of the bridge: `<address> <MAC> <state or flag>`, sorted.
fn neighbours(host: &Host) -> Vec<String> {
    let Value::Array(list) = host.json("ip -j neigh show dev ov42") else { return Vec::new() };
    let text = |entry: &Value| {
        // iproute2 prints flags as keys without a value.
        let is_remote = entry.get("extern_learn").is_some();
        let state = if is_remote { Some("extern_learn") } else { entry["state"][0].as_str() };
        let field = |key: &str| entry[key].as_str().unwrap_or_default().to_owned();
        format!("{} {} {}", field("dst"), field("lladdr"), state.unwrap_or_default())
    };
    let mut entries: Vec<String> = list.iter().map(text).collect();
    entries.sort();
    entries
}

#[test]
fn add_writes_entries_for_local_containers_and_keeps_remote_entries() {
    let site = Site::new();
    let (first, result) = site.attach(&evpn(), "first");
    assert_eq!(result.ip().to_string(), "10.94.1.2");
    assert_eq!(neighbours(&site), ["10.94.1.2 02:42:0a:5e:01:02 PERMANENT"]);
    let port = &site.ports("ov42").into_iter().find(|port| port != "vx42").expect("the container's port");
    assert_eq!(super::forwarding(&site, port), ["02:42:0a:5e:01:02 master"]);
    // What a control plane writes for a container on another host.
    site.run("bridge fdb replace 02:42:0a:5e:02:02 dev vx42 dst 192.0.2.2 self extern_learn");
    site.run("bridge fdb replace 02:42:0a:5e:02:02 dev vx42 master extern_learn");
    site.run("bridge fdb append 00:00:00:00:00:00 dev vx42 dst 192.0.2.2 self");
    site.run("ip neigh replace 10.94.2.2 lladdr 02:42:0a:5e:02:02 dev ov42 extern_learn");
    let remote = "10.94.2.2 02:42:0a:5e:02:02 extern_learn";
    let tunnel = site.run("bridge fdb show dev vx42");
    let (second, attached) = site.attach(&evpn(), "second");
    assert_eq!(
        neighbours(&site),
        ["10.94.1.2 02:42:0a:5e:01:02 PERMANENT", "10.94.1.3 02:42:0a:5e:01:03 PERMANENT", remote]
    );
    assert_eq!(site.run("bridge fdb show dev vx42"), tunnel);
    site.check(&evpn().prev_result(&attached), &second).succeeds_silently();
    // The bridge answers for the remote container, which does not exist here.
    second.try_run("ping -c 1 -W 1 10.94.2.2");
    assert_eq!(second.neighbour("10.94.2.2").as_deref(), Some("02:42:0a:5e:02:02"));
    site.del(&evpn(), &first).succeeds_silently();
    assert_eq!(neighbours(&site), ["10.94.1.3 02:42:0a:5e:01:03 PERMANENT", remote]);
}

#[test]
fn the_name_of_the_container_is_in_the_alias_of_its_port() {
    let site = Site::new();
    let sandbox = site.sandbox("one");
    let call = site.call("ADD", &evpn(), &sandbox).args("IgnoreUnknown=1;K8S_POD_NAME=web-1");
    let port = call.run().result().host_link();
    let alias = site.link(&port).json["ifalias"].as_str().expect("an alias").to_owned();
    assert!(alias.contains(" [10.94.1.2/16] ") && alias.ends_with(", name: web-1"), "{alias}");
}

#[test]
fn neighbour_entries_are_deleted_after_the_containers_namespace() {
    let site = Site::new();
    let (first, _) = site.attach(&evpn(), "first");
    let (_second, _) = site.attach(&evpn(), "second");
    let path = first.path().to_owned();
    first.delete();
    site.call_plugin("vxlan-overlay", "DEL")
        .container("first")
        .ifname("eth0")
        .netns(&path)
        .conf(&evpn())
        .run()
        .succeeds_silently();
    assert_eq!(neighbours(&site), ["10.94.1.3 02:42:0a:5e:01:03 PERMANENT"]);
}

#[test]
fn without_the_agent_add_is_not_repeated_if_the_host_subnet_is_full() {
    let site = Site::new();
    let conf = with_agent().without("ipam").range_set(json!([{ "subnet": "10.94.0.0/16", "hostPrefix": 30 }]));
    let (_one, _) = site.attach(&conf, "one");
    let added = site.add(&conf, &site.sandbox("two"));
    added.fails_with(11, &["no IP addresses available"]);
    assert_eq!(added.stderr.matches("overlay-agent does not answer").count(), 1, "{}", added.stderr);
}

#[test]
fn without_the_agent_add_succeeds_and_only_cnm_status_fails() {
    let site = Site::new();
    let sandbox = site.sandbox("one");
    let added = site.add(&with_agent(), &sandbox);
    assert!(added.stderr.contains("overlay-agent does not answer"), "{}", added.stderr);
    added.succeeds();
    site.status(&with_agent()).succeeds_silently();
    let words = ["overlay-agent does not answer", "cnm cluster init"];
    site.status_of_containers(&with_agent()).fails_with(51, &words);
}

#[test]
fn the_agent_can_refuse_a_network_before_an_address_is_assigned() {
    let site = Site::new();
    let listener = site.enter(|| UnixListener::bind("/run/overlay-agent.sock").expect("bind the agent's socket"));
    let agent = std::thread::spawn(move || {
        let (mut socket, _) = listener.accept().expect("a question");
        let mut question = String::new();
        BufReader::new(&socket).read_line(&mut question).expect("a line");
        let answer = r#"{"error": {"msg": "mtu: is 1450, but 1400 on the host two", "details": "use one value"}}"#;
        writeln!(socket, "{answer}").expect("answer");
        serde_json::from_str::<Value>(&question).expect("JSON")
    });
    site.assert_add_fails(&with_agent(), 7, &["mtu: is 1450, but 1400 on the host two", "use one value"]);
    assert_eq!(site.reserved_addresses("blue"), [""; 0]);
    let question = agent.join().expect("the agent");
    let expected = serde_json::json!({"check": {
        "name": "blue", "vni": 42, "port": 4789, "mtu": 1450, "subnets": ["10.94.0.0/16"],
        "local": "192.0.2.1", "localSource": "interface", "interface": "up0", "parts": ["10.94.1.0/24"],
        "hostPrefixes": {"10.94.0.0/16": 24}, "requested": [], "claim": true, "internal": false,
    }});
    assert_eq!(question, expected);
}

/// Returns the agent's saved state: it has claimed two host subnets, and a container on another host has an address in
/// one of them.
fn saved_parts(expires: &str) -> String {
    format!(
        r#"{{"expires": {expires}, "hostParts": {{"parts": ["10.94.7.0/30", "10.94.9.0/24"], "gateways": ["10.94.7.1"], "used": ["10.94.9.1"]}}}}"#
    )
}

#[test]
fn while_the_agent_is_down_add_uses_its_saved_host_subnets() {
    let site = Site::new();
    site.write_file("/var/lib/cni/overlay-agent/id", "7");
    site.write_file("/var/lib/cni/overlay-agent/42.json", saved_parts("99999999999"));
    let results: Vec<_> = ["one", "two"].map(|name| site.attach(&with_agent(), name)).into();
    let addresses: Vec<String> = results.iter().map(|(_, result)| result.ip().to_string()).collect();
    assert_eq!(addresses, ["10.94.7.2", "10.94.9.2"]);
    assert!(results.iter().all(|(_, result)| result.gateway(0).to_string() == "10.94.7.1"));
    for (sandbox, result) in &results {
        site.check(&with_agent().prev_result(result), sandbox).succeeds_silently();
    }
}

#[test]
fn without_the_agent_a_cluster_host_needs_a_valid_claim_of_its_host_subnet() {
    let site = Site::new();
    site.write_file("/var/lib/cni/overlay-agent/id", "7");
    let words = ["overlay-agent does not run", "no range in 10.94.0.0/16", "systemctl restart overlay-agent"];
    site.assert_add_fails(&with_agent(), 11, &words);
    site.write_file("/var/lib/cni/overlay-agent/42.json", saved_parts("1000"));
    site.assert_add_fails(&with_agent(), 11, &words);
    assert_eq!(site.reserved_addresses("blue"), [""; 0]);
}

#[test]
fn add_without_a_claim_says_that_the_agent_has_timed_out() {
    let site = Site::new();
    site.write_file("/var/lib/cni/overlay-agent/id", "7");
    let _silent = site.enter(|| UnixListener::bind("/run/overlay-agent.sock").expect("bind the agent's socket"));
    site.assert_add_fails(&with_agent(), 11, &["overlay-agent does not answer (timed out)", "no range in"]);
}
