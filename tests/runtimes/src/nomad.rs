//! Nomad with the task driver `raw_exec`, which needs no image.

use std::fs;
use std::net::IpAddr;
use std::ops::Deref;

use cnm_tests::{Finished, Host, Sandbox, eventually, find_tool};
use serde_json::Value;

use crate::Machine;

/// The configuration that keeps Nomad's server and client from looking for updates and for Consul.
const OFFLINE: &str = r#"
disable_update_check = true
consul {
  auto_advertise   = false
  server_auto_join = false
  client_auto_join = false
}
"#;

/// The fingerprinters that Nomad's client may run. The list omits the ones that query cloud metadata servers.
const FINGERPRINTERS: &str = "arch,bridge,cgroup,cni,cpu,host,memory,network,nomad,plugins_cni,signal,storage";

/// A Nomad client on its own machine. The first host of a cluster also has the server.
///
/// The server is a process of its own, which starts first: a client that fails to register waits up to 30 seconds.
#[derive(Debug)]
pub struct Nomad<'h> {
    machine: Machine<&'h Host>,
    /// The address of this host.
    address: IpAddr,
    /// The address of the host with the server.
    server: IpAddr,
}

/// An allocation: the tasks of a group on one host, which share a network namespace.
#[derive(Debug, Clone)]
pub struct Allocation {
    /// The allocation's UUID, which is also the plugins' container id.
    pub id: String,
    /// The allocation's status: `pending`, `running`, `complete`, `failed` or `lost`.
    pub status: String,
    /// The name of the allocation's node.
    pub node: String,
    /// The messages of the allocation's tasks, which contain the plugins' errors.
    pub events: Vec<String>,
}

impl Allocation {
    /// Returns the id that Nomad's commands show.
    #[must_use]
    pub fn short_id(&self) -> &str {
        &self.id[..8]
    }
}

impl<'h> Nomad<'h> {
    /// Installs cnm and Nomad on a host with a [`Root`](cnm_tests::Root), which has this `address`. `server` is the
    /// address of Nomad's server. Nomad does not run yet, because it reads the networks only at its start.
    ///
    /// # Panics
    /// If a program is missing.
    #[must_use]
    #[track_caller]
    pub fn on(host: &'h Host, address: IpAddr, server: IpAddr) -> Self {
        let machine = Machine::new(host, &["busybox", "iptables"]);
        machine.install_cnm();
        machine.unmount_control_groups();

        // Copy the binary to the temporary directory: the test host sees no other files of the real machine.
        let (binary, copy) = (find_tool("nomad"), machine.path("nomad"));
        fs::hard_link(&binary, &copy).or_else(|_| fs::copy(&binary, &copy).map(drop)).expect("copy Nomad");
        machine.run(&format!("ln -s {} /usr/local/bin/nomad", copy.display()));

        machine.write_file("/etc/nomad/server.hcl", server_config(server));
        machine.write_file("/etc/nomad/client.hcl", client_config(address, server));
        Self { machine, address, server }
    }

    /// Returns the name of this host's node.
    #[must_use]
    pub fn node(&self) -> String {
        self.address.to_string()
    }

    /// Starts the agents of this host, and waits until the client can run jobs.
    ///
    /// # Panics
    /// If an agent does not start.
    #[track_caller]
    pub fn start_agents(&self) {
        if self.address == self.server {
            self.start_agent("server");
            self.wait_for("the server is the leader", "/v1/status/leader", |leader| leader != "");
            // The server needs its key to sign the client's identity.
            self.wait_for("the server has a key", "/.well-known/jwks.json", |set| set["keys"][0].is_object());
        }

        self.start_agent("client");
        let node = format!("/v1/nodes?filter=Name==%22{}%22", self.node());
        self.wait_for("the client is ready", &node, |nodes| {
            nodes[0]["Status"] == "ready" && nodes[0]["Drivers"]["raw_exec"]["Healthy"] == true
        });
    }

    #[track_caller]
    fn start_agent(&self, role: &str) {
        // The background process ends with the PID namespace.
        self.shell(&format!("nomad agent -config /etc/nomad/{role}.hcl >>/var/log/nomad-{role}.log 2>&1 &"));
    }

    #[track_caller]
    fn wait_for(&self, what: &str, path: &str, condition: impl Fn(&Value) -> bool) {
        eventually(what, || match self.get(path) {
            Ok(value) if condition(&value) => Ok(()),
            other => Err(format!("{other:?}\n{}", self.logs())),
        });
    }

    /// Reads a path of the server's API. Nomad's own command needs much more CPU time to start than busybox.
    fn get(&self, path: &str) -> Result<Value, String> {
        let response = self.try_run(&format!("busybox wget -q -T 10 -O - http://{}:4646{path}", self.server));
        serde_json::from_slice(&response.stdout).map_err(|error| format!("{path}: {error}: {}", response.error_text()))
    }

    /// Returns the output of the agents.
    #[must_use]
    pub fn logs(&self) -> String {
        ["server", "client"]
            .map(|role| self.read_file(&format!("/var/log/nomad-{role}.log")).unwrap_or_default())
            .concat()
    }

    /// Runs a nomad command, which may fail. The line is split at white space.
    #[track_caller]
    pub fn try_command(&self, line: &str) -> Finished {
        let server = format!("http://{}:4646", self.server);
        self.run_with_env(&[("NOMAD_ADDR", &server)], "nomad", &line.split_whitespace().collect::<Vec<_>>())
    }

    /// Submits a job in HCL, and does not wait for it.
    ///
    /// # Panics
    /// If Nomad rejects the job.
    #[track_caller]
    pub fn submit(&self, job: &str) {
        self.write_file("/root/job.nomad.hcl", job);
        let _ = self.try_command("job run -detach /root/job.nomad.hcl").expect_success();
    }

    /// Returns the allocations of a job on all hosts, the newest one first.
    ///
    /// # Panics
    /// If the server does not answer.
    #[must_use]
    #[track_caller]
    pub fn allocations(&self, job: &str) -> Vec<Allocation> {
        let list = self.get(&format!("/v1/job/{job}/allocations")).unwrap_or_else(|error| panic!("{error}"));
        let mut list = list.as_array().cloned().unwrap_or_default();
        list.sort_by_key(|allocation| std::cmp::Reverse(allocation["CreateIndex"].as_u64()));
        list.iter().map(parse_allocation).collect()
    }

    /// Opens the network namespace of an allocation on this host. The returned value keeps the namespace alive.
    ///
    /// # Panics
    /// If the allocation has no network namespace.
    #[must_use]
    #[track_caller]
    pub fn sandbox_of(&self, allocation: &Allocation) -> Sandbox {
        self.open_sandbox(allocation.short_id(), &format!("/run/netns/{}", allocation.id))
    }

    /// Whether an allocation has a network namespace on this host. Nomad deletes it after DEL.
    #[must_use]
    pub fn has_sandbox(&self, allocation: &Allocation) -> bool {
        self.list_directory("/run/netns").contains(&allocation.id)
    }
}

impl<'h> Deref for Nomad<'h> {
    type Target = Machine<&'h Host>;

    fn deref(&self) -> &Self::Target {
        &self.machine
    }
}

fn server_config(address: IpAddr) -> String {
    format!(
        r#"{OFFLINE}
data_dir  = "/var/lib/nomad/server"
bind_addr = "{address}"
server {{
  enabled          = true
  bootstrap_expect = 1
  # On a busy machine, a late heartbeat must not replace the allocations.
  heartbeat_grace  = "10m"
}}
"#
    )
}

fn client_config(address: IpAddr, server: IpAddr) -> String {
    format!(
        r#"{OFFLINE}
name      = "{address}"
data_dir  = "/var/lib/nomad/client"
bind_addr = "{address}"
ports {{
  http = 5646
}}
client {{
  enabled           = true
  servers           = ["{server}"]
  cni_config_dir    = "/etc/cni/net.d"
  max_kill_timeout  = "10m"
  # Some virtual machines do not report the speed of their CPU.
  cpu_total_compute = 1000
  options = {{
    "fingerprint.allowlist" = "{FINGERPRINTERS}"
    "driver.allowlist"      = "raw_exec"
  }}
}}
plugin "raw_exec" {{
  config {{
    enabled = true
  }}
}}
"#
    )
}

fn parse_allocation(allocation: &Value) -> Allocation {
    let string = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let tasks = allocation["TaskStates"].as_object().into_iter().flat_map(|tasks| tasks.values());
    let events = tasks.flat_map(|task| task["Events"].as_array().into_iter().flatten());
    Allocation {
        id: string(&allocation["ID"]),
        status: string(&allocation["ClientStatus"]),
        node: string(&allocation["NodeName"]),
        events: events.map(|event| string(&event["DisplayMessage"])).collect(),
    }
}
