//! Settings of the kernel.

use crate::{Neighbour, Stage, assert_good_neighbours};

struct ReversePathFilter;

impl Neighbour for ReversePathFilter {
    fn start(stage: &Stage<'_>) -> Self {
        for interface in ["all", "default", "eth0"] {
            stage.host.set_sysctl(&format!("net/ipv4/conf/{interface}/rp_filter"), "1");
        }
        Self
    }
}

#[test]
fn containers_are_connected_with_a_reverse_path_filter() {
    assert_good_neighbours::<ReversePathFilter>(&[]);
}

/// `bridge-nf-call-iptables`, which Docker and Kubernetes enable: bridged frames pass the IP firewall rules, too.
struct BridgeFilter;

impl Neighbour for BridgeFilter {
    fn start(stage: &Stage<'_>) -> Self {
        for family in ["iptables", "ip6tables"] {
            stage.host.set_sysctl(&format!("net/bridge/bridge-nf-call-{family}"), "1");
        }
        Self
    }
}

#[test]
fn containers_are_connected_if_bridged_frames_pass_the_firewall() {
    assert_good_neighbours::<BridgeFilter>(&[]);
}
