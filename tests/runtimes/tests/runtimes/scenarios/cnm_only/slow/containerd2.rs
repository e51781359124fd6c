//! Pods of containerd 2. Unlike containerd 1.6, it speaks CNI 1.1.0, and asks STATUS.

use std::cell::RefCell;
use std::collections::HashMap;

use cnm_runtime_tests::{Containerd, Machine, Pod};
use cnm_tests::{Host, Sandbox};

use crate::containerd::with_published_port;
use crate::scenarios::{NETWORK, Runtime, build_cluster, lose_power, run_life_of_a_host, run_overlay};

/// containerd with the calls that kubelet makes.
struct Node<'h> {
    containerd: Containerd<&'h Host>,
    /// The ids of the pods, by their names.
    ids: RefCell<HashMap<String, String>>,
}

impl<'h> Node<'h> {
    fn on(host: &'h Host) -> Self {
        let version = host.run("containerd --version");
        assert!(!version.contains(" 1.") && !version.contains(" v1."), "{version}");
        Self { containerd: Containerd::on(host), ids: RefCell::default() }
    }

    fn pod(&self, name: &str) -> Pod<'_, &'h Host> {
        self.containerd.pod_with_id(&self.ids.borrow()[name])
    }
}

impl Runtime for Node<'_> {
    fn machine(&self) -> &Machine<&Host> {
        &self.containerd
    }

    fn use_network(&self) {
        let file = self.containerd.shell(&format!("cat /etc/cni/net.d/*{NETWORK}.conflist"));
        self.containerd.use_network(&serde_json::from_str(&file).expect("a network in JSON"));
    }

    fn try_start(&self, name: &str, port: Option<u16>) -> Result<(), String> {
        let mut config = self.containerd.pod_config(name);
        if let Some(port) = port {
            config = with_published_port(config, port.into(), 80);
        }
        let pod = self.containerd.try_run_pod(&config).map_err(|status| status.message().to_owned())?;
        self.ids.borrow_mut().insert(name.to_owned(), pod.id);
        Ok(())
    }

    fn stop(&self, name: &str) {
        self.pod(name).delete();
    }

    fn sandbox(&self, name: &str) -> Sandbox {
        self.pod(name).sandbox()
    }

    fn reboot(&self, containers: &[(&str, Option<u16>)]) {
        self.containerd.restart_after(|| lose_power(&self.containerd));
        self.assert_network_is_ready();

        // kubelet replaces each pod by itself, so the first one starts while the others still have their addresses.
        for (name, port) in containers {
            assert!(!self.pod(name).is_ready(), "{name} has survived");
            self.stop(name);
            self.start(name, *port);
        }
    }

    fn assert_network_is_ready(&self) {
        let condition = self.containerd.condition("NetworkReady");
        assert!(condition.holds, "{condition:?}");
    }
}

#[test]
fn pods_survive_the_life_of_a_host() {
    let cluster = build_cluster(1);
    run_life_of_a_host(&cluster, &Node::on(cluster.host(1)));
}

#[test]
fn pods_on_two_hosts_have_names_and_ingress() {
    let cluster = build_cluster(2);
    let mut agents = Vec::new();
    let nodes = [1, 2].map(|number| Node::on(cluster.host(number)));
    run_overlay(&cluster, &nodes, &mut agents);
}
