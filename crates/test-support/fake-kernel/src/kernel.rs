//! Implements [`model::Kernel`] for [`FakeKernel`].

use std::net::{IpAddr, Ipv6Addr};

use ipnet::IpNet;
use model::{
    AddressState, Change, CreatedLink, DefaultRoute, DnsServer, FdbEntry, Firewall, IngressTarget, Kernel, KernelError,
    KernelFeature, Link, LinkInOtherNetns, LinkName, LinkNetwork, LinkSpec, LockMode, LockableKernel, Mac, Neighbour,
    Netns, PolicyRule, PortVlan, Qdiscs, Route, RouteLookup, RoutingRule, SearchResult, SourceRule, StateFiles,
};

use crate::device::{Device, NsId};
use crate::fake_kernel::FakeKernel;
use crate::namespace::Namespace;
use crate::refusal::{Refusal, refused};
use crate::{EINVAL, ENODEV, ENOENT, EOPNOTSUPP};

impl FakeKernel {
    fn namespace(&self, netns: Netns) -> Result<&Namespace, KernelError> {
        let ns = self.ns_id(netns)?;
        self.state
            .namespaces
            .get(&ns)
            .ok_or_else(|| KernelError::other("enter the container's network namespace", "it does not exist any more"))
    }

    fn apply_change(&mut self, ns: NsId, change: &Change) -> Result<(), Refusal> {
        let state = &mut self.state;
        match change {
            Change::Up(name, up) => state.index_of(ns, name).and_then(|index| {
                if *up {
                    state.check_can_come_up(ns, index)?;
                }
                if *up {
                    state.bring_up(ns, index);
                } else {
                    state.bring_down(ns, index);
                }
                Ok(())
            }),
            Change::NfCallIptables(name) => state.device_by_name(ns, name).map(|device| device.nf_call_iptables = true),
            Change::Promisc(name, on) => state.set_promisc(ns, name, *on),
            Change::AllMulticast(name, on) => state.set_all_multicast(ns, name, *on),
            Change::QueueLength(name, size) => state.set_queue_length(ns, name, *size),
            Change::Qdisc(name, traffic) => state.traffic(ns, name, traffic),
            Change::Mac(name, mac) => state.set_mac(ns, name, *mac),
            Change::Mtu(name, mtu) => state.change_mtu(ns, name, *mtu),
            Change::Alias(name, alias) => state.set_alias(ns, name, alias),
            Change::ArpNotify(name, on) => state.set_arp_notify(ns, name, *on),
            Change::Rename(name, new) => state.rename(ns, name, new),
            Change::Group(name, group) => state.set_group(ns, name, *group),
            Change::Master(name, master) => state.set_master(ns, name, *master),
            Change::Port(name, flags) => state.set_port(ns, name, *flags),
            Change::DisablePort(name) => state.disable_port(ns, name),
            // The fake bridges have no multicast database.
            Change::FlushMdb(..) => Ok(()),
            Change::AddVlan(name, range) => state.add_vlan(ns, name, *range),
            Change::DeleteVlan(name, range) => state.delete_vlan(ns, name, *range),
            Change::SetFdb(name, entry) => state.set_fdb(ns, name, *entry),
            Change::DeleteFdb(name, entry) => state.delete_fdb(ns, name, *entry),
            Change::SetNeighbour(name, neighbour) => state.set_neighbour(ns, name, *neighbour),
            Change::DeleteNeighbour(name, neighbour) => state.delete_neighbour(ns, name, *neighbour),
            Change::DeleteLink(name) => state.delete(ns, name),
            Change::DeleteGroup(group) => state.delete_group(ns, *group),
            Change::AddAddress(name, address) => {
                self.change_namespace(ns, |namespace| namespace.add_address(name, address))
            }
            Change::DeleteAddress(name, address) => {
                self.change_namespace(ns, |namespace| namespace.delete_address(name, address))
            }
            Change::AddRoute(route) | Change::AddRouteWithLockedMtu(route) => {
                self.change_namespace(ns, |namespace| namespace.add_route(route))
            }
            Change::DeleteRoute(route) => self.change_namespace(ns, |namespace| namespace.delete_route(route)),
            Change::AddRule(rule) => self.change_namespace(ns, |namespace| namespace.add_rule(rule)),
            Change::DeleteRule(rule) => self.change_namespace(ns, |namespace| namespace.delete_rule(rule)),
            Change::AddSourceRule(rule) => self.change_namespace(ns, |namespace| {
                namespace.source_rules.push(*rule);
                Ok(())
            }),
            Change::DeleteSourceRule(rule) => self.change_namespace(ns, |namespace| {
                let at = namespace.source_rules.iter().position(|other| other == rule).ok_or((ENOENT, ""))?;
                namespace.source_rules.remove(at);
                Ok(())
            }),
            Change::AddPolicyRule(rule) => self.change_namespace(ns, |namespace| {
                namespace.policy_rules.push(rule.clone());
                Ok(())
            }),
            Change::DeletePolicyRule(rule) => self.change_namespace(ns, |namespace| {
                let at = namespace.policy_rules.iter().position(|other| other == rule).ok_or((ENOENT, ""))?;
                namespace.policy_rules.remove(at);
                Ok(())
            }),
            Change::DeleteInOtherNetns(netns_id, index) => {
                let known = self.state.namespaces.get(&ns).map(|namespace| &namespace.netns_ids);
                let other =
                    usize::try_from(*netns_id).ok().and_then(|at| known?.get(at).copied()).ok_or((ENODEV, ""))?;
                self.state.delete(other, &LinkName::Index(*index))
            }
        }
    }

    /// Changes something that belongs to one network namespace only.
    fn change_namespace(
        &mut self,
        ns: NsId,
        act: impl FnOnce(&mut Namespace) -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        self.state.namespaces.get_mut(&ns).map_or(Err((ENODEV, "")), act)
    }

    /// Converts a device into the [`Link`] that [`Kernel::link`] returns.
    fn describe_link(&self, ns: NsId, index: u32, device: &Device) -> Link {
        let (parent_ns, parent) = device.peer.or(device.parent).unwrap_or((ns, 0));
        let namespace = self.state.namespaces.get(&ns);
        let netns_ids = namespace.map(|namespace| &namespace.netns_ids);
        let parent_netns = Some(parent_ns).filter(|parent_ns| *parent_ns != ns).and_then(|parent_ns| {
            let at = netns_ids.and_then(|known| known.iter().position(|other| *other == parent_ns));
            i32::try_from(at.unwrap_or_default()).ok()
        });
        Link {
            index,
            name: device.name.clone(),
            kind: device.kind.clone(),
            mac: Some(device.mac),
            mtu: device.mtu,
            master: device.master(),
            parent,
            parent_netns,
            group: device.group,
            up: device.up,
            has_carrier: self.state.carrier(device),
            promisc: device.promisc,
            nf_call_iptables: device.nf_call_iptables,
            allmulti: device.allmulti,
            txqlen: device.txqlen,
            operstate: self.state.operstate(device),
            alias: device.alias.clone(),
            port: device.port.as_ref().map(|port| port.flags),
            ipv6_off: namespace.is_some_and(|namespace| namespace.ipv6_is_off(device)),
            has_exclusive_port: false,
        }
    }
}

impl Kernel for FakeKernel {
    fn has_sandbox(&self) -> bool {
        self.sandbox.is_some()
    }

    fn sandbox_id(&mut self) -> Result<Option<i32>, KernelError> {
        let sandbox = self.ns_id(Netns::Sandbox)?;
        let known = &self.namespace(Netns::Host)?.netns_ids;
        Ok(known.iter().position(|other| *other == sandbox).and_then(|at| i32::try_from(at).ok()))
    }

    fn is_netns_alive(&mut self, id: i32) -> Result<bool, KernelError> {
        let known = &self.namespace(Netns::Host)?.netns_ids;
        let ns = usize::try_from(id).ok().and_then(|at| known.get(at));
        Ok(ns.is_some_and(|ns| self.state.namespaces.get(ns).is_some_and(|namespace| !namespace.is_dead)))
    }

    fn random_mac(&mut self) -> Mac {
        self.state.random_mac()
    }

    fn create(&mut self, spec: &LinkSpec) -> Result<CreatedLink, KernelError> {
        let ns = self.ns_id(spec.requested_in())?;
        let what = || format!("create {} {} {}", spec.kind.name(), spec.name, spec.netns);
        let created = self.state.create(ns, self.sandbox, spec).map_err(|refusal| refused(what(), refusal))?;
        let host = self.ns_id(Netns::Host)?;
        if let Some(sandbox) = self.sandbox {
            for (one, other) in [(host, sandbox), (sandbox, host)] {
                if let Some(namespace) = self.state.namespaces.get_mut(&one) {
                    namespace.assign_netns_id(other);
                }
            }
        }
        Ok(created)
    }

    fn move_link(&mut self, from: Netns, index: u32, name: &str) -> Result<(), KernelError> {
        let host = self.ns_id(Netns::Host)?;
        let sandbox = self.ns_id(Netns::Sandbox)?;
        let (ns, to) = if from == Netns::Host { (host, sandbox) } else { (sandbox, host) };
        if let Some(namespace) = self.state.namespaces.get_mut(&host) {
            namespace.assign_netns_id(sandbox);
        }
        let what = || format!("move link {index} {from} to {name}");
        self.state.move_link(ns, index, to, name).map_err(|refusal| refused(what(), refusal))
    }

    fn apply(&mut self, netns: Netns, changes: &[Change]) -> Vec<Result<(), KernelError>> {
        let ns = match self.ns_id(netns) {
            Ok(ns) => ns,
            Err(error) => return changes.iter().map(|_| Err(error.clone())).collect(),
        };
        let one = |change: &Change| {
            self.apply_change(ns, change).map_err(|refusal| refused(format!("{change} {netns}"), refusal))
        };
        changes.iter().map(one).collect()
    }

    fn link(&mut self, netns: Netns, name: &LinkName) -> Result<Option<Link>, KernelError> {
        let ns = self.ns_id(netns)?;
        let namespace = self.namespace(netns)?;
        let found = namespace.find(name).and_then(|index| Some((index, namespace.devices.get(&index)?)));
        Ok(found.map(|(index, device)| self.describe_link(ns, index, device)))
    }

    fn links(&mut self, netns: Netns, master: u32) -> Result<Vec<Link>, KernelError> {
        let ns = self.ns_id(netns)?;
        let all = self.namespace(netns)?.devices.iter();
        let ports = all.filter(|(_, device)| master == 0 || device.master() == master);
        Ok(ports.map(|(index, device)| self.describe_link(ns, *index, device)).collect())
    }

    fn find_in_other_netns(
        &mut self,
        kind: Option<&str>,
        is_wanted: &mut dyn FnMut(&LinkInOtherNetns) -> bool,
    ) -> Result<SearchResult, KernelError> {
        let host = self.ns_id(Netns::Host)?;
        let known = self.namespace(Netns::Host)?.netns_ids.clone();
        for (netns_id, ns) in (0i32..).zip(known) {
            let namespace = self.state.namespaces.get(&ns).filter(|namespace| !namespace.is_dead);
            let Some(devices) = namespace.map(|namespace| &namespace.devices) else { continue };
            for (index, device) in
                devices.iter().filter(|(_, device)| kind.is_none_or(|kind| device.kind.name() == kind))
            {
                let parent_netns =
                    device.parent.map_or(Some(netns_id), |(parent, _)| (parent != host).then_some(netns_id));
                let link = Link { parent_netns, ..self.describe_link(ns, *index, device) };
                let found = LinkInOtherNetns { netns_id, link };
                if is_wanted(&found) {
                    return Ok(SearchResult::Found(found));
                }
            }
        }
        Ok(SearchResult::NotFound)
    }

    fn default_routes(&mut self, netns: Netns) -> Result<Vec<DefaultRoute>, KernelError> {
        Ok(self.namespace(netns)?.default_routes())
    }

    fn rules(&mut self) -> Result<Vec<RoutingRule>, KernelError> {
        Ok(self.namespace(Netns::Host)?.rules.clone())
    }

    fn source_rules(&mut self) -> Result<Vec<SourceRule>, KernelError> {
        Ok(self.namespace(Netns::Sandbox)?.source_rules.clone())
    }

    fn policy_rules(&mut self, netns: Netns) -> Result<Vec<PolicyRule>, KernelError> {
        Ok(self.namespace(netns)?.policy_rules.clone())
    }

    fn link_network(&mut self, link: u32) -> Result<LinkNetwork, KernelError> {
        let mut routes = self.routes(Netns::Host, link)?;
        routes.retain(|route| route.gateway.is_some());
        Ok(LinkNetwork { addresses: self.addresses(Netns::Host, link)?, routes })
    }

    fn addresses(&mut self, netns: Netns, link: u32) -> Result<Vec<IpNet>, KernelError> {
        let Some(device) = self.namespace(netns)?.devices.get(&link) else {
            return Err(KernelError::new(format!("list addresses {netns}"), ENODEV, ""));
        };
        Ok(device.addresses().collect())
    }

    fn all_addresses(&mut self, netns: Netns) -> Result<Vec<(u32, IpNet)>, KernelError> {
        let devices = self.namespace(netns)?.devices.iter();
        Ok(devices.flat_map(|(index, device)| device.addresses().map(|net| (*index, net))).collect())
    }

    fn routes(&mut self, netns: Netns, link: u32) -> Result<Vec<Route>, KernelError> {
        let namespace = self.namespace(netns)?;
        if link != 0 && !namespace.devices.contains_key(&link) {
            return Err(KernelError::new(format!("list routes {netns}"), ENODEV, ""));
        }
        Ok(namespace.routes_of_link(link))
    }

    fn fdb(&mut self, netns: Netns, link: u32) -> Result<Vec<FdbEntry>, KernelError> {
        Ok(self.namespace(netns)?.devices.get(&link).map(|device| device.fdb.clone()).unwrap_or_default())
    }

    fn neighbours(&mut self, netns: Netns, link: u32) -> Result<Vec<Neighbour>, KernelError> {
        let Some(device) = self.namespace(netns)?.devices.get(&link) else { return Ok(Vec::new()) };
        Ok(device.neighbours.iter().map(|(ip, mac)| Neighbour { ip: *ip, mac: *mac }).collect())
    }

    fn vlans(&mut self, netns: Netns, link: u32) -> Result<Vec<PortVlan>, KernelError> {
        let failed = |errno| Err(KernelError::new(format!("list the VLANs of a bridge port {netns}"), errno, ""));
        if !self.state.vlan_filtering {
            return failed(EOPNOTSUPP);
        }
        if link == 0 {
            return Ok(Vec::new());
        }
        let device = self.namespace(netns)?.devices.get(&link);
        match device.map(|device| &device.port) {
            Some(Some(port)) => Ok(port.vlans.values().copied().collect()),
            Some(None) => failed(EINVAL),
            None => failed(ENODEV),
        }
    }

    fn route_to(&mut self, netns: Netns, to: IpAddr) -> Result<Option<RouteLookup>, KernelError> {
        Ok(self.namespace(netns)?.lookup(to))
    }

    fn wait_up(&mut self, name: &LinkName) -> Result<Link, KernelError> {
        // Nothing happens in the background here, so a link that is down stays down.
        let missing = || KernelError::new(format!("wait for {name} to come up"), ENODEV, "");
        self.link(Netns::Host, name)?.ok_or_else(missing)
    }

    fn wait_for_address(&mut self, netns: Netns, _link: u32, ip: Ipv6Addr) -> Result<AddressState, KernelError> {
        let is_local = self.route_to(netns, ip.into())?.is_some_and(|route| route.local);
        Ok(if is_local { AddressState::Usable } else { AddressState::Pending })
    }

    fn qdiscs(&mut self, link: u32) -> Result<Qdiscs, KernelError> {
        let found = self.namespace(Netns::Host)?.devices.get(&link).map(|device| device.qdiscs.clone());
        found.ok_or_else(|| KernelError::new(format!("look up the queueing discipline of link {link}"), ENODEV, ""))
    }

    fn has_feature(&mut self, feature: KernelFeature) -> Result<bool, KernelError> {
        let has_kind = feature.link_kind().is_none_or(|kind| !self.state.missing_kinds.contains(kind));
        Ok(has_kind && !self.state.missing_features.contains(&feature))
    }

    fn sysctl(&mut self, netns: Netns, key: &str) -> Result<Option<String>, KernelError> {
        Ok(self.namespace(netns)?.sysctls.get(key).map(|value| value.to_string()))
    }

    fn set_sysctl(&mut self, netns: Netns, key: &str, value: &str) -> Result<(), KernelError> {
        let ns = self.ns_id(netns)?;
        let set = |namespace: &mut Namespace| {
            let before = namespace.ipv6_switches();
            let forwarding = key.starts_with("net/ipv6/") && key.ends_with("/forwarding");
            let was_on = forwarding && namespace.sysctls.get(key) != Some(0);
            namespace.sysctls.set(key, value)?;
            if forwarding && !was_on && namespace.sysctls.get(key) != Some(0) {
                namespace.delete_advertised_routes();
            }
            namespace.sysctl_changed(&before);
            Ok(())
        };
        let done = self.change_namespace(ns, set);
        self.state.run_background_work();
        done.map_err(|refusal| refused(format!("set the sysctl {key} to {value} {netns}"), refusal))
    }

    fn set_ingress_target(&mut self, target: &IngressTarget) -> Result<(), KernelError> {
        let ns = self.ns_id(Netns::Sandbox)?;
        let set = |namespace: &mut Namespace| {
            namespace.ingress_targets.retain(|other| other.link != target.link);
            if !target.addresses.is_empty() {
                namespace.ingress_targets.push(target.clone());
            }
            Ok(())
        };
        self.change_namespace(ns, set).map_err(|refusal| refused("redirect ingress addresses", refusal))
    }

    fn has_ingress_target(&mut self, target: &IngressTarget) -> Result<bool, KernelError> {
        Ok(self.namespace(Netns::Sandbox)?.ingress_targets.contains(target))
    }

    fn state_files(&mut self) -> &mut dyn StateFiles {
        &mut self.state_files
    }

    fn firewall(&mut self) -> &mut dyn Firewall {
        &mut self.firewall
    }

    fn dns_server(&mut self) -> Result<&mut dyn DnsServer, KernelError> {
        Ok(&mut self.dns)
    }
}

impl LockableKernel for FakeKernel {
    fn acquire_host_lock(&mut self, mode: LockMode) -> Result<(), KernelError> {
        self.firewall.lock = Some(mode);
        Ok(())
    }

    fn release_host_lock(&mut self) {
        self.firewall.lock = None;
    }
}
