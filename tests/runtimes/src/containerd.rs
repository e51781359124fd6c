//! containerd with its CRI plugin, as kubelet uses it, and `ctr`.

use std::collections::HashMap;
use std::fs;
use std::net::IpAddr;
use std::ops::Deref;
use std::sync::Mutex;

use cnm_tests::{Finished, Host, Plugins, Running, Sandbox, eventually};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use tonic::Status;

use crate::cri::messages::{
    Condition, Empty, Linux, Metadata, PodConfig, PodList, PodStatusRequest, PodStatusResponse, RunRequest, SandboxId,
    StatusResponse,
};
use crate::{Cri, Machine, image};

/// The image of sandboxes and of `ctr`'s containers.
pub(crate) const IMAGE: &str = "localhost/pause:1";

/// A running containerd. `H` is `&Host` if the host belongs to a cluster.
#[derive(Debug)]
pub struct Containerd<H: Deref<Target = Host> = Box<Host>> {
    // Must be the first field: dropping it ends containerd and its children.
    machine: Machine<H>,
    daemon: Mutex<Option<Running>>,
}

impl Containerd {
    /// Starts containerd on a new host with a network, given as the content of a `.conflist` file.
    ///
    /// # Panics
    /// If a program is missing or containerd does not start.
    #[must_use]
    #[track_caller]
    pub fn with_network(network: &Value) -> Self {
        let containerd = Self::without_network();
        containerd.use_network(network);
        containerd
    }

    /// Starts containerd on a new host without a network.
    ///
    /// # Panics
    /// If a program is missing or containerd does not start.
    #[must_use]
    #[track_caller]
    pub fn without_network() -> Self {
        Self::on(Box::new(Host::new()))
    }
}

impl<H: Deref<Target = Host>> Containerd<H> {
    /// Starts containerd on a host, without a network.
    ///
    /// # Panics
    /// If a program is missing or containerd does not start.
    #[must_use]
    #[track_caller]
    pub fn on(host: H) -> Self {
        let machine = Machine::new(host, &["containerd", "ctr", "runc"]);
        fs::create_dir(machine.path("net.d")).expect("a directory for networks");
        write_config(&machine, machine.plugins());
        Self::with_image(machine)
    }

    /// Starts containerd 1 with the configuration file of Debian's package, whose CNI settings stay as they are.
    ///
    /// # Panics
    /// If a program is missing or containerd does not start.
    #[must_use]
    #[track_caller]
    pub fn as_packaged(host: H) -> Self {
        const FILE: &str = "/etc/containerd/config.toml";
        const CRI: &str = "[plugins.\"io.containerd.grpc.v1.cri\"]";
        let machine = Machine::new(host, &["containerd", "ctr", "runc"]);
        let for_tests = format!(
            "{CRI}\nsandbox_image = '{IMAGE}'\ndisable_apparmor = true\nrestrict_oom_score_adj = true\n\
             containerd.snapshotter = 'native'"
        );
        let config = machine.read_file(FILE).expect("the package's file").replace(CRI, &for_tests);
        machine.write_file(FILE, format!("{config}[grpc]\naddress = '{}'\n", machine.file("containerd.sock")));
        machine.run(&format!("ln -s {FILE} {}", machine.file("config.toml")));
        Self::with_image(machine)
    }

    #[track_caller]
    fn with_image(machine: Machine<H>) -> Self {
        let containerd = Self { machine, daemon: Mutex::default() };
        containerd.start_daemon();
        let archive = image::docker_archive(&containerd.machine, IMAGE);
        for namespace in ["k8s.io", "default"] {
            let import = ["images", "import", "--snapshotter", "native", &archive.display().to_string()].join(" ");
            let _ = containerd.ctr(&format!("--namespace {namespace} {import}")).expect_success();
        }
        containerd
    }

    /// Writes the network's file, and waits until containerd has read it.
    ///
    /// # Panics
    /// If containerd rejects the network.
    #[track_caller]
    pub fn use_network(&self, network: &Value) {
        self.write_network(network);
        eventually("NetworkReady", || {
            let condition = self.condition("NetworkReady");
            if condition.holds { Ok(()) } else { Err(format!("{condition:?}")) }
        });
    }

    /// Writes the network's file. containerd notices only files that are renamed within the directory.
    ///
    /// # Panics
    /// If the file cannot be written.
    pub fn write_network(&self, network: &Value) {
        let (fresh, file) = (self.path("net.d/.new"), self.path("net.d/10-pods.conflist"));
        fs::write(&fresh, network.to_string()).expect("write a network");
        fs::rename(&fresh, &file).expect("rename a network");
    }

    /// Changes the directory of the plugins, as an upgrade does, and restarts containerd.
    ///
    /// # Panics
    /// If containerd does not start.
    #[track_caller]
    pub fn use_plugins(&self, plugins: &Plugins) {
        write_config(&self.machine, plugins);
        self.kill_and_restart();
    }

    /// Kills containerd and starts it again. Pods continue to run.
    ///
    /// # Panics
    /// If containerd does not start.
    #[track_caller]
    pub fn kill_and_restart(&self) {
        self.restart_after(|| {});
    }

    /// Like [`Containerd::kill_and_restart`], with some `work` in between.
    ///
    /// # Panics
    /// If containerd does not start.
    #[track_caller]
    pub fn restart_after(&self, work: impl FnOnce()) {
        let daemon = self.daemon.lock().expect("no test panics here").take().expect("containerd runs");
        // containerd is the child of `nsenter`.
        let children = format!("/proc/{0}/task/{0}/children", daemon.pid());
        let text = fs::read_to_string(&children).unwrap_or_else(|error| panic!("read {children}: {error}"));
        let pid = text.trim().parse().unwrap_or_else(|error| panic!("{text:?}: {error}"));
        kill(Pid::from_raw(pid), Signal::SIGKILL).expect("kill containerd");
        let _ = daemon.finish();
        work();
        self.start_daemon();
    }

    #[track_caller]
    fn start_daemon(&self) {
        // The output must not be a pipe: containerd's shims inherit it, and they outlive containerd.
        let (config, log) = (self.file("config.toml"), self.file("log"));
        let script = format!("exec containerd --config {config} >>{log} 2>&1");
        let daemon = self.machine.start_with_env(&[], "sh", &["-c", &script]);
        *self.daemon.lock().expect("no test panics here") = Some(daemon);
        // The socket exists before the CRI plugin answers.
        eventually("containerd answers", || {
            let answer: Result<StatusResponse, Status> = self.cri().call("Status", Empty {});
            answer
                .map(drop)
                .map_err(|status| format!("{}; {}", status.message(), fs::read_to_string(&log).unwrap_or_default()))
        });
    }

    /// Runs a `ctr` command, which may fail.
    #[track_caller]
    pub fn ctr(&self, line: &str) -> Finished {
        let socket = self.file("containerd.sock");
        let mut words = vec!["--address", &socket];
        words.extend(line.split_whitespace());
        self.machine.run_with_env(&[], "ctr", &words)
    }

    /// Returns a new connection to the CRI plugin.
    #[must_use]
    pub fn cri(&self) -> Cri {
        Cri::new(&self.path("containerd.sock"))
    }

    /// Returns a condition of the runtime's status: `NetworkReady` or `RuntimeReady`.
    ///
    /// # Panics
    /// If containerd does not answer.
    #[must_use]
    #[track_caller]
    pub fn condition(&self, kind: &str) -> Condition {
        let answer: StatusResponse = self.cri().call("Status", Empty {}).expect("Status");
        let mut list = answer.status.unwrap_or_default().conditions.into_iter();
        list.find(|condition| condition.kind == kind).unwrap_or_else(|| panic!("no condition {kind}"))
    }

    /// Returns the configuration of a pod, as kubelet writes it.
    #[must_use]
    pub fn pod_config(&self, name: &str) -> PodConfig {
        PodConfig {
            metadata: Some(Metadata { name: name.into(), uid: format!("uid-{name}"), namespace: "default".into() }),
            hostname: name.into(),
            port_mappings: Vec::new(),
            annotations: HashMap::new(),
            linux: Some(Linux { cgroup_parent: self.control_group() }),
        }
    }

    /// Runs a pod, which may fail (`RunPodSandbox`).
    ///
    /// # Errors
    /// Returns containerd's message, which contains the plugin's error.
    pub fn try_run_pod(&self, config: &PodConfig) -> Result<Pod<'_, H>, Status> {
        let cri = self.cri();
        let answer: SandboxId = cri.call("RunPodSandbox", RunRequest { config: Some(config.clone()) })?;
        let name = config.metadata.clone().unwrap_or_default().name;
        Ok(Pod { containerd: self, cri, id: answer.id, name })
    }

    /// Returns the pod with this id.
    #[must_use]
    pub fn pod_with_id(&self, id: &str) -> Pod<'_, H> {
        Pod { containerd: self, cri: self.cri(), id: id.into(), name: id.into() }
    }

    /// Returns all pods.
    ///
    /// # Panics
    /// If containerd does not answer.
    #[must_use]
    #[track_caller]
    pub fn pods(&self) -> Vec<Pod<'_, H>> {
        let list: PodList = self.cri().call("ListPodSandbox", Empty {}).expect("ListPodSandbox");
        list.items.iter().map(|item| self.pod_with_id(&item.id)).collect()
    }

    /// Runs a pod.
    ///
    /// # Panics
    /// If the pod does not start.
    #[must_use]
    #[track_caller]
    pub fn run_pod(&self, config: &PodConfig) -> Pod<'_, H> {
        match self.try_run_pod(config) {
            Ok(pod) => pod,
            Err(status) => panic!("RunPodSandbox: {}", status.message()),
        }
    }
}

/// Writes containerd's configuration.
fn write_config<H: Deref<Target = Host>>(machine: &Machine<H>, plugins: &Plugins) {
    if machine.run("containerd --version").split_whitespace().any(|word| word.trim_start_matches('v').starts_with("2."))
    {
        return write_config_version_3(machine, plugins);
    }
    let config = format!(
        "version = 2\nroot = \"{root}\"\nstate = \"{state}\"\n\
         [grpc]\n  address = \"{socket}\"\n\
         [plugins.\"io.containerd.internal.v1.opt\"]\n  path = \"{opt}\"\n\
         [plugins.\"io.containerd.grpc.v1.cri\"]\n  sandbox_image = \"{IMAGE}\"\n  disable_apparmor = true\n  \
         restrict_oom_score_adj = true\n\
         [plugins.\"io.containerd.grpc.v1.cri\".containerd]\n  snapshotter = \"native\"\n\
         [plugins.\"io.containerd.grpc.v1.cri\".cni]\n  bin_dir = \"{bin}\"\n  conf_dir = \"{conf}\"\n",
        root = machine.file("root"),
        state = machine.file("state"),
        socket = machine.file("containerd.sock"),
        opt = machine.file("opt"),
        bin = plugins.directory(),
        conf = machine.file("net.d"),
    );
    fs::write(machine.path("config.toml"), config).expect("write config.toml");
}

/// Writes the configuration of containerd 2.
fn write_config_version_3<H: Deref<Target = Host>>(machine: &Machine<H>, plugins: &Plugins) {
    let [root, state, socket, opt, conf] =
        ["root", "state", "containerd.sock", "opt", "net.d"].map(|name| machine.file(name));
    let bin = plugins.directory();
    let config = format!(
        r#"version = 3
root = "{root}"
state = "{state}"
[grpc]
  address = "{socket}"
[plugins."io.containerd.internal.v1.opt"]
  path = "{opt}"
[[plugins."io.containerd.transfer.v1.local".unpack_config]]
  platform = "linux"
  snapshotter = "native"
[plugins."io.containerd.cri.v1.images"]
  snapshotter = "native"
  pinned_images.sandbox = "{IMAGE}"
[plugins."io.containerd.cri.v1.runtime"]
  disable_apparmor = true
  restrict_oom_score_adj = true
[plugins."io.containerd.cri.v1.runtime".cni]
  bin_dirs = ["{bin}"]
  conf_dir = "{conf}"
"#
    );
    fs::write(machine.path("config.toml"), config).expect("write config.toml");
}

impl<H: Deref<Target = Host>> Deref for Containerd<H> {
    type Target = Machine<H>;

    fn deref(&self) -> &Machine<H> {
        &self.machine
    }
}

/// The sandbox of a pod.
#[derive(Debug)]
pub struct Pod<'c, H: Deref<Target = Host> = Box<Host>> {
    containerd: &'c Containerd<H>,
    cri: Cri,
    /// The pod's id, which the plugins get as `CNI_CONTAINERID`.
    pub id: String,
    name: String,
}

impl<'c, H: Deref<Target = Host>> Pod<'c, H> {
    fn status(&self) -> PodStatusResponse {
        let request = PodStatusRequest { id: self.id.clone(), verbose: true };
        self.cri.call("PodSandboxStatus", request).expect("PodSandboxStatus")
    }

    /// Returns the pod's addresses, the primary one first.
    ///
    /// # Panics
    /// If the pod has no address.
    #[must_use]
    #[track_caller]
    pub fn addresses(&self) -> Vec<IpAddr> {
        let network = self.status().status.and_then(|status| status.network).unwrap_or_default();
        let list = std::iter::once(network.ip).chain(network.additional.into_iter().map(|ip| ip.ip));
        list.map(|ip| ip.parse().unwrap_or_else(|error| panic!("address {ip:?} of {}: {error}", self.name))).collect()
    }

    /// Whether containerd reports the pod as ready.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.status().status.is_some_and(|status| status.state == 0)
    }

    /// Returns the path of the pod's network namespace.
    ///
    /// # Panics
    /// If containerd does not report the path.
    #[must_use]
    #[track_caller]
    pub fn netns(&self) -> String {
        let info = self.status().info.remove("info").unwrap_or_default();
        let info: Value = serde_json::from_str(&info).unwrap_or_else(|error| panic!("{error}: {info}"));
        let list = info["runtimeSpec"]["linux"]["namespaces"].as_array().cloned().unwrap_or_default();
        let network = list.iter().find(|namespace| namespace["type"] == "network");
        network.and_then(|namespace| namespace["path"].as_str()).expect("the sandbox has a network namespace").into()
    }

    /// Returns the containerd that runs the pod.
    #[must_use]
    pub const fn containerd(&self) -> &'c Containerd<H> {
        self.containerd
    }

    /// Opens the pod's network namespace. The returned value keeps the namespace alive.
    #[must_use]
    #[track_caller]
    pub fn sandbox(&self) -> Sandbox {
        self.containerd.open_sandbox(&self.name, &self.netns())
    }

    /// Stops the pod (`StopPodSandbox`).
    ///
    /// # Panics
    /// If containerd returns an error.
    #[track_caller]
    pub fn stop(&self) {
        self.try_stop().unwrap_or_else(|status| panic!("StopPodSandbox {}: {}", self.name, status.message()));
    }

    /// Like [`Pod::stop`], but returns an error instead of panicking.
    ///
    /// # Errors
    /// Returns containerd's message, which contains the plugin's error.
    pub fn try_stop(&self) -> Result<(), Status> {
        self.cri.call("StopPodSandbox", SandboxId { id: self.id.clone() }).map(|Empty {}| ())
    }

    /// Stops and removes the pod (`StopPodSandbox` and `RemovePodSandbox`), like kubelet.
    ///
    /// # Panics
    /// If containerd returns an error.
    #[track_caller]
    pub fn delete(self) {
        self.stop();
        let done: Result<Empty, Status> = self.cri.call("RemovePodSandbox", SandboxId { id: self.id.clone() });
        done.unwrap_or_else(|status| panic!("RemovePodSandbox {}: {}", self.name, status.message()));
    }
}
