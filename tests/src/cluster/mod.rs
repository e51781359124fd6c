//! Clusters: up to 25 hosts that are connected by a router, for tests of overlay networks and for `make cluster`.
//!
//! Each host is a [`Host`], and so is the router. All of them are deleted when this process ends.
//!
//! ```no_run
//! use cnm_tests::cluster::{Cluster, Family, Plan};
//!
//! let mut cluster = Cluster::build(Plan::hosts(5).two_cables().loopback());
//! let (one, two) = (cluster.host(1), cluster.host(2));
//! one.assert_reaches(two.vtep(Family::V4));
//! cluster.partition(&[1], &[2, 3]);
//! one.assert_cannot_reach(two.vtep(Family::V4));
//! cluster.heal();
//! cluster.stop(2);
//! ```

mod agents;
mod daemon;
mod evpn;
mod faults;
mod manual;
mod map;
mod node;
mod overlay;
mod plan;
mod recorder;
mod tables;

pub use agents::{AGENT_KEY, Agents};
pub use evpn::Evpn;
pub use manual::ManualVxlan;
pub use node::Node;
pub use overlay::Overlay;
pub use plan::{Family, MOST_HOSTS, Plan, Underlay};
pub use recorder::{Changes, Recorder, percentiles};

use std::net::IpAddr;

use crate::{Host, Plugins, Sandbox};
use plan::switch;

/// Several hosts that are connected by a router.
#[derive(Debug)]
pub struct Cluster {
    plan: Plan,
    plugins: Plugins,
    /// The host with number n is at index n - 1. `None` if it is stopped.
    nodes: Vec<Option<Node>>,
    outside: Sandbox,
    // Must be the last field, because the router's namespaces must be dropped after all others.
    router: Host,
}

impl Cluster {
    /// Returns a cluster whose hosts have one cable each.
    ///
    /// # Panics
    /// If the test does not run as root, or the plugins are missing.
    #[must_use]
    #[track_caller]
    pub fn with_hosts(hosts: usize) -> Self {
        Self::build(Plan::hosts(hosts))
    }

    /// Creates the cluster of a plan, for the plugins under test.
    ///
    /// # Panics
    /// If the test does not run as root, or the plugins or a kernel feature are missing.
    #[must_use]
    #[track_caller]
    pub fn build(plan: Plan) -> Self {
        Self::build_with_plugins(plan, Plugins::under_test())
    }

    /// Creates the cluster of a plan, for these plugins.
    ///
    /// # Panics
    /// If the test does not run as root, or a kernel feature is missing.
    #[must_use]
    #[track_caller]
    pub fn build_with_plugins(plan: Plan, plugins: Plugins) -> Self {
        assert!(
            plan.underlay == Underlay::Routed || !(plan.loopback || plan.vlan.is_some()),
            "loopback addresses and VLANs are for a routed underlay"
        );
        let router = Host::named("router", plugins.clone(), None);
        for (key, value) in [
            ("net/ipv4/ip_forward", "1"),
            ("net/ipv6/conf/all/forwarding", "1"),
            // Disable duplicate address detection, so that addresses are usable at once.
            ("net/ipv6/conf/default/accept_dad", "0"),
            // With two cables, choose the cable by ports, too: all packets of a VXLAN tunnel have the same addresses.
            ("net/ipv4/fib_multipath_hash_policy", "1"),
            ("net/ipv6/fib_multipath_hash_policy", "1"),
        ] {
            router.set_sysctl(key, value);
        }
        let outside = router.sandbox("outside");
        let mut lines =
            vec!["link add outside type veth peer name eth0 netns outside".into(), "link set outside up".into()];
        let mut beyond = vec!["link set lo up".into(), "link set eth0 up".into()];
        for family in Family::ALL {
            let router = Plan::outside_gateway(family);
            lines.push(node::add_address(family, router, "outside"));
            beyond.push(node::add_address(family, Plan::outside(family), "eth0"));
            beyond.push(format!("route add {} via {}", family.all_addresses(), router.addr()));
        }
        if plan.underlay == Underlay::Switched {
            for cable in 0..plan.cables {
                let switch = switch(cable);
                // Send multicast to all ports, like a switch without IGMP snooping.
                lines.push(format!("link add {switch} mtu {} type bridge mcast_snooping 0", plan.mtu));
                lines.push(format!("link set {switch} up"));
                for family in Family::ALL {
                    lines.push(node::add_address(family, plan.gateway(family, 1, cable), &switch));
                }
            }
        }
        router.ip_batch(&lines);
        outside.ip_batch(&beyond);
        node::wait_for_ipv6_addresses(&outside, &[Plan::outside(Family::V6).addr()]);
        let nodes = plan.numbers().map(|number| Some(Node::new(&plan, number, &plugins, &router))).collect();
        Self { plan, plugins, nodes, outside, router }
    }

    /// Returns the host with this number, from 1. Its name is `h<number>`.
    ///
    /// # Panics
    /// If the host does not exist or is stopped.
    #[must_use]
    #[track_caller]
    pub fn host(&self, number: usize) -> &Node {
        let place = number.checked_sub(1).and_then(|index| self.nodes.get(index));
        let place = place.unwrap_or_else(|| panic!("the cluster has no host {number}"));
        place.as_ref().unwrap_or_else(|| panic!("h{number} is stopped"))
    }

    /// Returns all hosts that are not stopped.
    pub fn hosts(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().flatten()
    }

    /// Returns the router. All packets between hosts can be captured here.
    #[must_use]
    pub fn router(&self) -> &Host {
        &self.router
    }

    /// Returns the plan from which the cluster was built.
    #[must_use]
    pub fn plan(&self) -> &Plan {
        &self.plan
    }

    /// Returns a machine behind the router. It has routes to the hosts, but not to container networks.
    #[must_use]
    pub fn outside(&self) -> &Sandbox {
        &self.outside
    }

    /// Returns the address of [`Cluster::outside`].
    #[must_use]
    pub fn outside_address(&self, family: Family) -> IpAddr {
        Plan::outside(family).addr()
    }
}
