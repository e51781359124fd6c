//! Two dual-stack nodes and an outside host on a LAN. The test is their API and their kubelet.

use std::net::IpAddr;

use cnm_kubernetes::policy::{Enforcer, ObjectEvent, ObjectName};
use cnm_tests::{Call, Conf, Host, Lan, Sandbox};
use fast_path::{FastPath, HostKind};
use model::{AttachmentId, KernelNames};
use pod_routes::{Mode, NETWORK, Node, Nodes, Router, Settings};
use serde_json::{Value, json};

use crate::daemon::{Daemon, kind_of, name_of, parse};

/// An IPv4 and an IPv6 address.
pub(crate) type Addresses = [IpAddr; 2];

fn lan_addresses(last: usize) -> Addresses {
    [format!("10.1.2.{last}"), format!("fd00:1:2::{last}")].map(|address| address.parse().unwrap())
}

pub(crate) fn outside_addresses() -> Addresses {
    lan_addresses(20)
}

pub(crate) fn node_addresses(node: usize) -> Addresses {
    lan_addresses(100 + node)
}

/// Returns the addresses with this last part in a node's `podCIDRs`. The gateway has the part 1.
pub(crate) fn pod_addresses(node: usize, last: usize) -> Addresses {
    [format!("10.244.{node}.{last}"), format!("fd00:244:0:{node}::{last}")].map(|address| address.parse().unwrap())
}

pub(crate) fn pod_cidrs(node: usize) -> [String; 2] {
    [format!("10.244.{node}.0/24"), format!("fd00:244:0:{node}::/64")]
}

pub(crate) struct Pod {
    pub(crate) object: Value,
    pub(crate) sandbox: Sandbox,
    pub(crate) node: usize,
    pub(crate) addresses: Addresses,
}

impl Pod {
    /// Returns the name of the pod's interface on its node.
    pub(crate) fn veth(&self) -> String {
        AttachmentId::new(NETWORK, self.sandbox.name(), "eth0").host_link()
    }
}

pub(crate) struct Machine {
    pub(crate) daemon: Option<Daemon>,
    /// Does nothing on a kernel without flowtables.
    _fast_path: FastPath,
    router: Router,
    pub(crate) host: Host,
}

impl Machine {
    pub(crate) fn with_enforcer<T: Send>(&self, work: impl FnOnce(&mut Enforcer) -> T + Send) -> T {
        let daemon = self.daemon.as_ref().unwrap();
        self.host.enter(|| daemon.run(work))
    }

    pub(crate) fn synchronize_routes(&mut self) {
        self.host.enter(|| self.router.synchronize()).unwrap();
    }
}

pub(crate) struct Cluster {
    pub(crate) nodes: [Machine; 2],
    /// The content of the API.
    pub(crate) objects: Vec<Value>,
    /// The LAN's station is the outside host. It has routes to the pods.
    pub(crate) lan: Lan,
    pod_count: usize,
    _lan_host: Host,
}

impl Cluster {
    pub(crate) fn new(mode: Mode) -> Self {
        let lan_host = Host::new();
        let lan = Lan::new(&lan_host);
        let mut node_objects = Nodes::from([0, 1].map(|node| {
            let pod_cidrs = pod_cidrs(node).map(|cidr| cidr.parse().unwrap()).into();
            (format!("node{node}"), Node { addresses: node_addresses(node).into(), pod_cidrs, ..Node::default() })
        }));
        let mut nodes = [0, 1].map(|node| {
            let host = Host::new();
            // Otherwise the kernel would drop forged packets even without cnm's rule.
            host.set_sysctl("net/ipv4/conf/all/rp_filter", "0");
            host.set_sysctl("net/ipv4/conf/default/rp_filter", "0");
            lan.connect(&host, 100 + node as u8);
            host.ip_batch(&lan_addresses(1).map(|router| format!("route add default via {router}")));
            let routes = pod_cidrs(node).into_iter().zip(node_addresses(node));
            lan.station.ip_batch(&Vec::from_iter(routes.map(|(cidr, via)| format!("route add {cidr} via {via}"))));

            let settings = Settings { node: format!("node{node}"), mode, ..Settings::default() };
            let router = host.enter(|| Router::new(settings, node_objects.clone())).unwrap();
            let _fast_path = host.enter(|| FastPath::start(HostKind::KubernetesNode)).unwrap();
            Machine { daemon: None, _fast_path, router, host }
        });
        for (machine, object) in nodes.iter_mut().zip(node_objects.values_mut()) {
            machine.synchronize_routes();
            object.advertisement = Some(machine.router.wiring().unwrap().advertisement.clone());
        }

        let mut cluster = Self { nodes, objects: Vec::new(), lan, pod_count: 0, _lan_host: lan_host };
        for node in 0..2 {
            cluster.nodes[node].router.set_nodes(node_objects.clone());
            cluster.nodes[node].synchronize_routes();
            cluster.restart_daemon(node);
        }
        cluster
    }

    pub(crate) fn restart_daemon(&mut self, node: usize) {
        let subnets = (0..2).flat_map(|node| pod_cidrs(node).into_iter().zip(node_addresses(node)));
        let subnets = subnets.map(|(subnet, address)| (subnet.parse().unwrap(), vec![address])).collect();
        let machine = &mut self.nodes[node];
        machine.daemon = None;
        machine.daemon = Some(machine.host.enter(|| Daemon::start(&format!("node{node}"), &subnets, &self.objects)));
    }

    /// Creates or replaces an object in the API.
    pub(crate) fn apply(&mut self, object: &Value) {
        self.forget(object);
        self.objects.push(object.clone());
        self.notify(object, || ObjectEvent::Changed(parse(object)));
    }

    /// Deletes an object from the API.
    pub(crate) fn delete(&mut self, object: &Value) {
        self.forget(object);
        self.notify(object, || ObjectEvent::Deleted(name_of(object)));
    }

    fn forget(&mut self, object: &Value) {
        self.objects.retain(|other| kind_of(other) != kind_of(object) || name_of(other) != name_of(object));
    }

    fn notify(&self, object: &Value, event: impl Fn() -> ObjectEvent + Sync) {
        let objects = &self.objects;
        for machine in &self.nodes {
            if let Some(daemon) = &machine.daemon {
                machine.host.enter(|| daemon.send(kind_of(object), event(), objects));
            }
        }
    }

    /// Creates a pod in the API, and its empty sandbox. ADD will give it the addresses that end in `last`.
    pub(crate) fn schedule(&mut self, mut object: Value, node: usize, last: usize) -> Pod {
        self.pod_count += 1;
        let uid = format!("uid{}", self.pod_count);
        let sandbox = self.nodes[node].host.sandbox(&uid);
        object["metadata"]["uid"] = uid.into();
        object["spec"]["nodeName"] = format!("node{node}").into();
        self.apply(&object);
        Pod { object, sandbox, node, addresses: pod_addresses(node, last) }
    }

    /// Prepares a call of `ptp` for a pod.
    pub(crate) fn call(&self, command: &str, pod: &Pod) -> Call<'_> {
        let machine = &self.nodes[pod.node];
        let list = machine.router.wiring().unwrap().configuration();
        let keys = list["plugins"][0].as_object().unwrap();
        let conf = keys.iter().fold(Conf::new("ptp", NETWORK), |conf, (key, value)| conf.with(key, value.clone()));
        let conf = conf.with("args", json!({"cni": {"ips": pod.addresses}}));

        let ObjectName { namespace, name } = name_of(&pod.object);
        let uid = pod.sandbox.name();
        let args = format!("IgnoreUnknown=1;K8S_POD_NAMESPACE={namespace};K8S_POD_NAME={name};K8S_POD_UID={uid}");
        machine.host.call(command, &conf, &pod.sandbox).args(&args)
    }

    /// Schedules a pod, connects it, and reports its addresses to the API.
    pub(crate) fn start_pod(&mut self, object: Value, node: usize, last: usize) -> Pod {
        let mut pod = self.schedule(object, node, last);
        self.call("ADD", &pod).run().succeeds();
        pod.object["status"] = json!({"phase": "Running", "podIPs": pod.addresses.map(|ip| json!({"ip": ip}))});
        self.apply(&pod.object);
        pod
    }

    pub(crate) fn delete_pod(&mut self, pod: &Pod) {
        self.call("DEL", pod).run().succeeds_silently();
        self.delete(&pod.object);
    }
}
