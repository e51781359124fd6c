//! A node with its daemon.

use std::fs;

use cnm_kubernetes::files;
use cnm_kubernetes::node_api::NodeEvent;
use cnm_kubernetes::routed::RoutedNode;
use cnm_kubernetes::settings::Settings;
use cnm_tests::{Host, Lan};
use futures_util::FutureExt;
use model::Problem;
use pod_routes::{Node, Nodes, Update};
use serde_json::Value;

/// A daemon on its host, and the host's Node object in the API.
pub(crate) struct TestNode {
    pub(crate) name: String,
    pub(crate) object: Node,
    pub(crate) daemon: RoutedNode,
    pub(crate) host: Host,
    pub(crate) patch_count: usize,
}

impl TestNode {
    /// Starts a daemon that has not heard from the API yet.
    pub(crate) fn start(lan: &Lan, number: u8) -> Self {
        let host = Host::new();
        lan.connect(&host, 100 + number);
        host.run("mount -t tmpfs none /var/lib");
        host.run("mkdir -p /etc/cni/net.d /var/lib/cni /var/lib/kubelet/cnm");

        let name = format!("node{number}");
        let object = Node {
            addresses: vec![[10, 1, 2, 100 + number].into()],
            pod_cidrs: vec![format!("10.244.{number}.0/24").parse().unwrap()],
            advertisement: None,
            tunnel_address: None,
            is_ready: true,
            is_network_unavailable: true,
            ..Node::default()
        };
        let settings = Settings::parse(|variable| match variable {
            "NODE_NAME" => name.clone(),
            "NETWORK_POLICY" => "false".into(),
            _ => String::new(),
        });
        let daemon = host.enter(|| RoutedNode::new(settings.unwrap())).unwrap();
        Self { name, object, daemon, host, patch_count: 0 }
    }

    /// Starts a daemon to which the API has listed only its own node.
    pub(crate) fn listed(lan: &Lan, number: u8) -> Self {
        let mut node = Self::start(lan, number);
        let nodes = Nodes::from([(node.name.clone(), node.object.clone())]);
        assert_eq!(node.send(NodeEvent::All(nodes)), Update::NeedsFullSync);
        node
    }

    pub(crate) fn send(&mut self, event: NodeEvent) -> Update {
        self.host.enter(|| self.daemon.handle(Ok(event)))
    }

    pub(crate) fn event(&self) -> NodeEvent {
        NodeEvent::One(self.name.clone(), Some(self.object.clone()))
    }

    /// Runs a round, and passes the patched Node object back to the daemon, as the API's watch would.
    pub(crate) fn run_round(&mut self) -> Vec<Problem> {
        let problems = self.host.enter(|| {
            let round = self.daemon.run_round(async |patch| {
                self.object.advertisement = Some(patch.advertisement.clone());
                self.object.is_network_unavailable &= !patch.clears_network_unavailable;
                self.patch_count += 1;
                Ok(())
            });
            round.now_or_never().unwrap()
        });
        self.send(self.event());
        problems
    }

    pub(crate) fn network(&self) -> Value {
        serde_json::from_str(&self.network_file().unwrap()).unwrap()
    }

    pub(crate) fn change_pod_cidr(&mut self, pod_cidr: &str) {
        self.object.pod_cidrs = vec![pod_cidr.parse().unwrap()];
        self.send(self.event());
    }

    pub(crate) fn network_file(&self) -> Option<String> {
        self.host.enter(|| fs::read_to_string(files::INSTALLED_CONFLIST).ok())
    }
}

#[track_caller]
pub(crate) fn assert_unready(problems: &[Problem], reason: &str) {
    let first = problems.iter().find(|problem| problem.is_critical());
    assert!(first.is_some_and(|problem| problem.to_string().contains(reason)), "{reason}: {problems:?}");
}
