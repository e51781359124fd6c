//! Runs, stops and kills containers with podman 4 and with containerd, behind one trait.

use std::cell::RefCell;
use std::collections::HashMap;

use cnm_runtime_tests::{Containerd, Machine, Podman};
use cnm_tests::{Plugins, Sandbox, eventually};
use serde_json::json;

use crate::containerd::with_published_port;

/// A container runtime with a network in 10.88.0.0/16.
pub(super) trait Engine {
    fn start(plugins: &Plugins) -> Self;
    fn machine(&self) -> &Machine;
    /// Starts a container, which publishes its port 80 as `port`.
    fn run(&self, name: &str, port: Option<u16>);
    /// Stops and removes a container, if it exists.
    fn remove(&self, name: &str);
    fn restart(&self, name: &str, port: Option<u16>);
    /// What an administrator does after a reload of the firewall. The container keeps running.
    fn reload(&self, name: &str);
    fn kill(&self, name: &str);
    /// Ends all containers without DEL, and starts the runtime again.
    fn reboot(&self);
    fn sandbox(&self, name: &str) -> Sandbox;
}

impl Engine for Podman {
    fn start(plugins: &Plugins) -> Self {
        let podman = Self::new();
        podman.use_plugins(plugins);
        podman
    }

    fn machine(&self) -> &Machine {
        self
    }

    fn run(&self, name: &str, port: Option<u16>) {
        let _ = self.run_container(name, &port.map(|port| format!("-p {port}:80")).unwrap_or_default());
    }

    fn remove(&self, name: &str) {
        self.command(&format!("rm --ignore --force --time 0 {name}"));
    }

    fn restart(&self, name: &str, _: Option<u16>) {
        self.command(&format!("restart --time 0 {name}"));
    }

    fn reload(&self, name: &str) {
        self.command(&format!("network reload {name}"));
    }

    fn kill(&self, name: &str) {
        self.command(&format!("kill {name}"));
        self.command(&format!("wait {name}"));
        self.command(&format!("container cleanup {name}"));
    }

    fn reboot(&self) {
        self.lose_power();
        // podman notices a reboot by this file.
        std::fs::remove_file(self.path("scratch/alive")).expect("podman has run");
        self.command("ps");
    }

    fn sandbox(&self, name: &str) -> Sandbox {
        self.container(name)
    }
}

/// containerd with its plugins.
pub(super) struct Pods {
    containerd: Containerd,
    /// The ids of the pods, by their names.
    ids: RefCell<HashMap<String, String>>,
    plugins: Plugins,
}

impl Engine for Pods {
    fn start(plugins: &Plugins) -> Self {
        let ipam = json!({"type": "host-local", "subnet": "10.88.0.0/16", "routes": [{"dst": "0.0.0.0/0"}]});
        let bridge = json!({"type": "bridge", "isGateway": true, "ipMasq": true, "ipam": ipam});
        let portmap = json!({"type": "portmap", "capabilities": {"portMappings": true}});
        let network = json!({"cniVersion": "1.0.0", "name": "pods", "plugins": [bridge, portmap]});
        let containerd = Containerd::with_network(&network);
        containerd.use_plugins(plugins);
        Self { containerd, ids: RefCell::default(), plugins: plugins.clone() }
    }

    fn machine(&self) -> &Machine {
        &self.containerd
    }

    fn run(&self, name: &str, port: Option<u16>) {
        let config = port
            .into_iter()
            .fold(self.containerd.pod_config(name), |config, port| with_published_port(config, port.into(), 80));
        self.ids.borrow_mut().insert(name.to_owned(), self.containerd.run_pod(&config).id);
    }

    fn remove(&self, name: &str) {
        if let Some(id) = self.ids.borrow_mut().remove(name) {
            let pod = self.containerd.pod_with_id(&id);
            if self.plugins.is_reference() {
                // After a flush, the first DEL of the reference plugins fails. kubelet repeats it.
                let _ = pod.try_stop();
            }
            pod.delete();
        }
    }

    fn restart(&self, name: &str, port: Option<u16>) {
        self.remove(name);
        self.run(name, port);
    }

    fn reload(&self, _: &str) {
        self.containerd.kill_and_restart();
    }

    fn kill(&self, name: &str) {
        let pod = self.containerd.pod_with_id(&self.ids.borrow()[name]);
        let _ =
            self.containerd.ctr(&format!("--namespace k8s.io task kill --signal SIGKILL {}", pod.id)).expect_success();
        eventually("containerd notices it", || if pod.is_ready() { Err("it is ready".into()) } else { Ok(()) });
    }

    fn reboot(&self) {
        self.containerd.restart_after(|| self.containerd.lose_power());
    }

    fn sandbox(&self, name: &str) -> Sandbox {
        self.containerd.pod_with_id(&self.ids.borrow()[name]).sandbox()
    }
}
