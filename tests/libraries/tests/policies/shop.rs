//! A small fixed cluster for the tests of single behaviours.

use std::net::{IpAddr, UdpSocket};
use std::time::Duration;

use cnm_tests::Namespace;
use pod_routes::Mode;
use serde_json::{Value, json};

use crate::cluster::{Addresses, Cluster, Pod};
use crate::generator::PORTS;
use crate::probes::{Probe, assert_probes};

pub(crate) const PORT: u16 = PORTS[0];

/// Three pods in the namespace `shop`. The server is on node 0, and accepts only the client at [`PORT`].
pub(crate) struct Shop {
    pub(crate) server: Pod,
    pub(crate) client: Pod,
    pub(crate) stranger: Pod,
    pub(crate) cluster: Cluster,
}

impl Shop {
    /// Starts the client and the stranger on `client_node`.
    pub(crate) fn new(client_node: usize) -> Self {
        let mut cluster = Cluster::new(Mode::Vxlan);
        cluster.apply(&ingress_policy("server", json!([peer("client")])));
        let server = cluster.start_pod(pod("server"), 0, 2);
        let client = cluster.start_pod(pod("client"), client_node, 3);
        let stranger = cluster.start_pod(pod("stranger"), client_node, 4);
        Self { server, client, stranger, cluster }
    }

    /// Runs `tc ARGUMENTS` on the server's node, with the server's veth for `VETH`.
    pub(crate) fn tc(&self, arguments: &str) -> String {
        self.cluster.nodes[0].host.run(&format!("tc {}", arguments.replace("VETH", &self.server.veth())))
    }

    /// Asserts whether the client and the stranger reach the server.
    #[track_caller]
    pub(crate) fn assert_access(&self, [client, stranger]: [bool; 2]) {
        let expected = [(&*self.client.sandbox, client), (&*self.stranger.sandbox, stranger)];
        assert_access(&self.server, (self.server.addresses, PORT), &expected);
    }
}

/// Asserts for each client whether it reaches `server` by TCP and UDP at these addresses and this port.
#[track_caller]
pub(crate) fn assert_access(server: &Pod, (addresses, port): (Addresses, u16), clients: &[(&Namespace, bool)]) {
    let mut probes = Vec::new();
    for &(client, is_allowed) in clients {
        for address in addresses {
            let target = (address, port).into();
            probes.extend(["TCP", "UDP"].map(|protocol| Probe { client, target, protocol, is_allowed }));
        }
    }
    assert_probes(&[&server.sandbox], &probes);
}

/// Returns a Pod object whose label `app` is its name.
pub(crate) fn pod(name: &str) -> Value {
    json!({"kind": "Pod", "metadata": {"namespace": "shop", "name": name, "labels": {"app": name}}})
}

pub(crate) fn peer(app: &str) -> Value {
    json!({"podSelector": {"matchLabels": {"app": app}}})
}

pub(crate) fn ingress_policy(app: &str, peers: Value) -> Value {
    policy(app, "Ingress", json!({"from": peers}))
}

pub(crate) fn egress_policy(app: &str, peers: Value) -> Value {
    policy(app, "Egress", json!({"to": peers}))
}

/// Adds so many rules to a policy that its pods' filter gets an index. The new rules allow no pod.
pub(crate) fn with_index(mut policy: Value) -> Value {
    for (direction, peers) in [("ingress", "from"), ("egress", "to")] {
        if let Some(rules) = policy["spec"].get_mut(direction).and_then(Value::as_array_mut) {
            for number in 0..9 {
                let ports = json!([{"port": PORT, "endPort": PORT + number}]);
                rules.push(json!({peers: [peer(&format!("absent{number}"))], "ports": ports}));
            }
        }
    }
    policy
}

fn policy(app: &str, policy_type: &str, mut rule: Value) -> Value {
    let direction = policy_type.to_lowercase();
    rule["ports"] = json!([{"port": PORT}, {"port": PORT, "protocol": "UDP"}]);
    let metadata = json!({"namespace": "shop", "name": format!("{app}-{direction}")});
    let spec = json!({"podSelector": {"matchLabels": {"app": app}}, "policyTypes": [policy_type], direction: [rule]});
    json!({"kind": "NetworkPolicy", "metadata": metadata, "spec": spec})
}

/// Opens a UDP socket in a pod, at `address` and [`PORT`].
pub(crate) fn bind(pod: &Pod, address: IpAddr) -> UdpSocket {
    bind_port(pod, address, PORT)
}

pub(crate) fn bind_port(pod: &Pod, address: IpAddr, port: u16) -> UdpSocket {
    let socket = pod.sandbox.enter(|| UdpSocket::bind((address, port))).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    socket
}

pub(crate) fn send(from: &UdpSocket, to: &UdpSocket, payload: &[u8]) {
    from.send_to(payload, to.local_addr().unwrap()).unwrap();
}

/// Sends a datagram, and asserts that it is the next one to arrive.
#[track_caller]
pub(crate) fn assert_arrives(from: &UdpSocket, to: &UdpSocket, payload: &[u8]) {
    send(from, to, payload);
    let mut buffer = [0; 8192];
    let (length, source) = to.recv_from(&mut buffer).unwrap();
    assert_eq!((source, &buffer[..length]), (from.local_addr().unwrap(), payload));
}
