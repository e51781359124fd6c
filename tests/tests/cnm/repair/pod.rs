//! Connects containers as containerd does. Unlike `cnm connect`, it lets a port wait for another container.

use serde_json::{Value, json};

use crate::test_host::TestHost;

pub(super) const FLUSH: &str = "nft flush ruleset";
pub(super) const BACKENDS: [&str; 2] = ["nftables", "iptables"];

pub(super) fn add_network(host: &TestHost, name: &str, subnet: &str, backend: &str) {
    let ipam = json!({"type": "host-local", "ranges": [[{"subnet": subnet}]], "routes": [{"dst": "0.0.0.0/0"}]});
    let bridge = json!({"type": "bridge", "bridge": name, "isGateway": true, "ipMasq": true, "ipam": ipam});
    let portmap = json!({"type": "portmap", "backend": backend, "capabilities": {"portMappings": true}});
    host.add_network(name, "1.0.0", json!([bridge, portmap, {"type": "firewall"}]));
}

/// Returns a host with the networks `web` and `back`, whose ports have this `backend`.
pub(super) fn host_with(backend: &str) -> TestHost {
    let host = TestHost::new();
    add_network(&host, "web", "10.80.0.0/24", backend);
    add_network(&host, "back", "10.81.0.0/24", backend);
    host
}

/// Sets a key of the plugin `firewall` in the file of the network `web`.
pub(super) fn set_firewall_key(host: &TestHost, key: &str, value: Value) {
    let mut network: Value = serde_json::from_str(&host.read_file("/run/conf/web.conflist").unwrap()).unwrap();
    network["plugins"][2][key] = value;
    host.write_file("/run/conf/web.conflist", network.to_string());
}

/// A sandbox's connection to a network. The interface has the network's name.
pub(super) struct Pod<'a> {
    host: &'a TestHost,
    network: &'a str,
    name: &'a str,
    capabilities: Value,
    result: Value,
}

impl<'a> Pod<'a> {
    /// Connects the sandbox `name`, whose port 80 is published as each of `ports`, and saves the result.
    pub(super) fn add(host: &'a TestHost, network: &'a str, name: &'a str, ports: &[u16]) -> Self {
        let mappings = ports.iter().map(|port| json!({"hostPort": port, "containerPort": 80, "protocol": "tcp"}));
        let capabilities = json!({"portMappings": Vec::from_iter(mappings)});
        let mut pod = Self { host, network, name, capabilities, result: Value::Null };
        for plugin in pod.read_plugins() {
            pod.result = serde_json::from_str(&pod.call("ADD", plugin)).unwrap();
        }

        let saved = json!({
            "kind": "cniCacheV1", "containerId": name, "ifName": network, "networkName": network,
            "netns": format!("/run/netns/{name}"), "capabilityArgs": pod.capabilities, "result": pod.result,
            "config": host.run(&format!("base64 -w0 /run/conf/{network}.conflist")),
        });
        host.run("mkdir -p /var/lib/cni/results");
        host.write_file(&pod.result_file(), saved.to_string());
        pod
    }

    /// Deletes the saved result, as if the runtime had saved none.
    pub(super) fn forget(&self) {
        self.host.run(&format!("rm -f {}", self.result_file()));
    }

    pub(super) fn delete(self) {
        for plugin in self.read_plugins().into_iter().rev() {
            self.call("DEL", plugin);
        }
        self.forget();
    }

    fn result_file(&self) -> String {
        format!("/var/lib/cni/results/{0}-{1}-{0}", self.network, self.name)
    }

    fn read_plugins(&self) -> Vec<Value> {
        let text = self.host.read_file(&format!("/run/conf/{}.conflist", self.network)).unwrap();
        serde_json::from_value(serde_json::from_str::<Value>(&text).unwrap()["plugins"].take()).unwrap()
    }

    fn call(&self, command: &str, mut conf: Value) -> String {
        let Self { host, network, name, capabilities, result } = self;
        conf["cniVersion"] = "1.0.0".into();
        conf["name"] = (*network).into();
        if conf["type"] == "portmap" {
            conf["runtimeConfig"] = capabilities.clone();
        }
        if !result.is_null() {
            conf["prevResult"] = result.clone();
        }
        host.write_file("/run/request", conf.to_string());
        let script = format!(
            "CNI_COMMAND={command} CNI_CONTAINERID={name} CNI_NETNS=/run/netns/{name} CNI_IFNAME={network} \
             CNI_PATH={0} {0}/{1} </run/request",
            host.plugins().directory(),
            conf["type"].as_str().unwrap()
        );
        host.write_file("/run/call", script);
        host.run("sh /run/call")
    }
}
