//! Applies a changed MTU to running pods, and frees the addresses of pods whose sandbox was deleted without DEL.
//!
//! cnm's daemon on each node does this periodically, by calling `Pods::visit`. It finds the pods in the runtime's CNI
//! cache, which has the configuration and the result of each ADD.

use std::time::SystemTime;

use anyhow::Context;
use cni_runtime::cache::SavedResult;
use cni_runtime::container::describe;
use cni_runtime::endpoint::{LinkState, Locator, NetnsState, saved_veths};
use cni_runtime::plugin_chain::detach;
use cni_runtime::runtime::Runtime;
use ipnet::IpNet;
use linux::{Linux, Sandbox};
use model::{Change, Kernel, KernelNames, LinkName, Netns, Problem, Severity};
use pod_routes::NETWORK;
use system::log;

use super::forwarding::PodAddress;
use super::runtime_plugins::{Evidence, PluginNames};
use crate::conflist::with_mtu;
use crate::stored::rename_saved_plugins;

/// The pods of this node.
#[derive(Default)]
pub(crate) struct Pods {
    /// The saved results whose sandbox was gone at the last call of `visit`.
    ///
    /// `visit` does not free their addresses at once, because the runtime may be about to call DEL. If a result still
    /// exists at the next call, `visit` runs DEL itself.
    without_sandbox: Vec<SavedResult>,
    /// The addresses of the running pods whose MTU the last call of `visit` has checked or corrected.
    pub(crate) running: Vec<PodAddress>,
    /// What the running pods of all calls of `visit` have shown.
    pub(crate) evidence: Evidence,
}

impl Pods {
    /// Sets the MTU of each pod to `mtu`, and frees the addresses of pods whose sandbox is gone.
    ///
    /// `names` are the plugins' names in the node's CNI configuration.
    ///
    /// Returns the problems that it could not fix, such as a pod whose address is outside this node's `pod_cidrs`.
    pub(crate) fn visit(&mut self, pod_cidrs: &[IpNet], mtu: u32, names: PluginNames) -> anyhow::Result<Vec<Problem>> {
        let runtime = Runtime::from_environment();
        let locator = Locator::default();
        let previously_without_sandbox = std::mem::take(&mut self.without_sandbox);
        self.running.clear();
        let mut problems = Vec::new();
        let mut outside_pod_cidr = Vec::new();
        let mut with_invisible_netns = Vec::new();

        for mut saved in runtime.cache.read_network(NETWORK)?.saved_results {
            let endpoint = locator.locate(&saved);
            let pod = describe(&saved);
            // Only cnm's `ptp` derives the veth's name from the pod.
            if endpoint.is_in_use && saved_veths(&saved).any(|veth| veth == saved.id.host_link()) {
                let connected_at = runtime.cache.saved_at(&saved).unwrap_or(SystemTime::UNIX_EPOCH);
                self.evidence = self.evidence.max(Evidence::OwnPod(connected_at));
                if names == PluginNames::Own {
                    match rename_saved_plugins(&runtime, &saved) {
                        Ok(renamed) => saved = renamed,
                        Err(error) => problems.push(Problem::warning(
                            format!("cannot update the saved result of {pod}: {error:#}"),
                            "cnm tries again by itself",
                        )),
                    }
                }
            }

            if !endpoint.is_in_use && previously_without_sandbox.contains(&saved) {
                // The saved path of the pod's network namespace may lead to another pod's namespace by now. `resolve`
                // corrects or clears such a path, so that DEL cannot affect the other pod.
                match detach(&runtime, &locator.resolve(&saved)) {
                    Ok(()) => log::info(format!("freed the addresses of {pod}, whose sandbox is gone")),
                    Err(error) => {
                        let msg = format!("cannot free the addresses of {pod}: {error}");
                        problems.push(Problem::warning(msg, "the pod's sandbox is gone; cnm tries again by itself"));
                    }
                }
            } else if !endpoint.is_in_use {
                self.without_sandbox.push(saved);
            } else if saved.ips().any(|ip| !pod_cidrs.iter().any(|subnet| subnet.contains(&ip))) {
                outside_pod_cidr.push(pod);
            } else if endpoint.link_state != LinkState::Marked {
                // Skip this pod, because another project's plugin may have connected it. cnm recognises the links that
                // it manages by their name or alias, and has found no such link for this pod.
            } else if endpoint.netns_state != NetnsState::Exists {
                // The pod exists, but its network namespace is not visible from cnm's container. Report this, because
                // `cnm repair --watch` runs in cnm's container, too. Without access to the namespace, it cannot restore
                // the pod's `hostPort` rules if they are deleted.
                with_invisible_netns.push(format!("{pod} in {}", saved.netns));
            } else if endpoint.is_renamed(&saved.id.ifname) {
                // Skip this pod, because it has renamed its interface, as KubeVirt does. Such a pod manages the
                // interface and its MTU itself.
            } else if let Err(error) = set_mtu(&runtime, &saved, &endpoint.netns, mtu) {
                problems.push(Problem::warning(
                    format!("cannot change the MTU of {pod}: {error:#}"),
                    "cnm tries again by itself; if this lasts, delete the pod: its replacement gets the new MTU",
                ));
            } else {
                self.running.extend(saved.ips().map(|address| PodAddress { address, netns: endpoint.netns.clone() }));
            }
        }

        if !outside_pod_cidr.is_empty() {
            let pods = outside_pod_cidr.join(", ");
            let msg = format!("these pods have addresses outside this node's current podCIDR: {pods}");
            let advice = "delete these pods, so that their replacements get addresses of the current podCIDR";
            problems.push(Problem::error(msg, advice));
        }
        if !with_invisible_netns.is_empty() {
            let msg = format!(
                "cnm cannot see the network namespaces of these pods, so it cannot repair their hostPort rules: {}",
                with_invisible_netns.join(", ")
            );
            let advice = "set the chart's value directories.sandboxes to the runtime's directory of network namespaces";
            problems.push(Problem::warning(msg, advice));
        }
        Ok(problems)
    }

    /// Returns a problem if a policy routing rule takes the packets for this node's pods.
    pub(crate) fn find_diversion(&self, pod_cidrs: &[IpNet]) -> anyhow::Result<Option<Problem>> {
        for &pod_cidr in pod_cidrs {
            let running = self.running.iter().map(|pod| pod.address).find(|address| pod_cidr.contains(address));
            let Some(address) = running.or_else(|| pod_cidr.hosts().next_back()) else { continue };
            let problem = pod_routes::find_diversion(pod_cidr, address, "this node's pods", Severity::Critical)?;
            if problem.is_some() {
                return Ok(problem);
            }
        }
        Ok(None)
    }
}

/// Changes the MTU of a running pod's veth pair, and updates the MTU in the runtime's CNI cache.
///
/// The alternative, draining the node so that its pods are recreated with the new MTU, would miss some pods:
/// `kubectl drain` does not evict DaemonSet pods.
fn set_mtu(runtime: &Runtime, saved: &SavedResult, netns: &str, mtu: u32) -> anyhow::Result<()> {
    let Some(changed) = with_mtu(saved, mtu)? else { return Ok(()) };

    // `cnm repair` resets a pod's MTU to the value in the CNI cache. Hold the sandbox's lock until the cache is
    // updated, so that a concurrent repair cannot restore the old MTU.
    let _lock = cni_runtime::sandbox::lock(netns)?;
    let sandbox = Sandbox::open(netns).ok().with_context(|| format!("open {netns}"))?;
    let mut kernel = Linux::open(Some(sandbox))?;
    for (netns, name) in [(Netns::Sandbox, saved.id.ifname.clone()), (Netns::Host, saved.id.host_link())] {
        kernel.apply(netns, &[Change::Mtu(LinkName::Name(name), mtu)]).into_iter().collect::<Result<(), _>>()?;
    }

    Ok(runtime.cache.update(&changed)?)
}
