//! A network namespace: its links, routes, rules and sysctls.

use std::collections::BTreeMap;
use std::net::Ipv6Addr;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use model::{IngressTarget, LinkKind, LinkName, Mac, PolicyRule, Route, RoutingRule, RuleAction, SourceRule};

use crate::device::{Device, NsId};
use crate::refusal::Refusal;
use crate::sysctls::Sysctls;
use crate::{EEXIST, EINVAL, ENODEV, ENOENT, ERANGE};

const TABLE_DEFAULT: u32 = 253;
pub(crate) const TABLE_MAIN: u32 = 254;
pub(crate) const TABLE_LOCAL: u32 = 255;

/// `IFNAMSIZ` without the NUL.
const NAME_LENGTH: usize = 15;

/// A network namespace.
#[derive(Debug, Clone)]
pub(crate) struct Namespace {
    /// Links by index.
    pub(crate) devices: BTreeMap<u32, Device>,
    next_index: u32,
    /// Number of the last event. Addresses and links have the number of the event that added them or brought them up.
    clock: u32,
    /// Routes that were added by requests, with the kernel's default values filled in. `routing` computes the routes
    /// that belong to addresses.
    pub(crate) routes: Vec<Route>,
    pub(crate) rules: Vec<RoutingRule>,
    /// Rules for packets from one address.
    pub(crate) source_rules: Vec<SourceRule>,
    pub(crate) policy_rules: Vec<PolicyRule>,
    /// The links to which ingress addresses are redirected.
    pub(crate) ingress_targets: Vec<IngressTarget>,
    /// Default routes from router advertisements: (index of the link, router).
    pub(crate) routers: Vec<(u32, Ipv6Addr)>,
    pub(crate) sysctls: Sysctls,
    /// Other namespaces that have an id here (`IFLA_LINK_NETNSID`). The id is the position.
    pub(crate) netns_ids: Vec<NsId>,
    /// Nothing holds the namespace any more, but its links are not deleted yet.
    pub(crate) is_dead: bool,
}

impl Namespace {
    /// A new network namespace. It has only `lo`, which is down.
    pub(crate) fn new() -> Self {
        let mut namespace = Self {
            devices: BTreeMap::new(),
            next_index: 1,
            clock: 0,
            routes: Vec::new(),
            rules: kernel_rules(),
            source_rules: Vec::new(),
            policy_rules: Vec::new(),
            ingress_targets: Vec::new(),
            routers: Vec::new(),
            sysctls: Sysctls::new(),
            netns_ids: Vec::new(),
            is_dead: false,
        };
        let lo = Device::new("lo", LinkKind::default(), Mac([0; 6]), 65536);
        namespace.register(Device { is_loopback: true, ..lo });
        namespace
    }

    /// Adds a link and returns its index. The caller has checked its name.
    pub(crate) fn register(&mut self, device: Device) -> u32 {
        let index = self.next_index;
        self.next_index += 1;
        self.sysctls.add_link(&device.name, device.mtu_allows_ipv6());
        self.devices.insert(index, device);
        index
    }

    /// Deletes default routes from router advertisements when IPv6 forwarding is enabled (`rt6_purge_dflt_routers`).
    /// They stay on links where `accept_ra` is 2.
    pub(crate) fn delete_advertised_routes(&mut self) {
        let Self { devices, sysctls, routers, .. } = self;
        routers.retain(|(link, _)| {
            let name = devices.get(link).map_or("", |device| &device.name);
            sysctls.get(&format!("net/ipv6/conf/{name}/accept_ra")) == Some(2)
        });
    }

    /// Adds a routing rule (`RTM_NEWRULE` with `NLM_F_EXCL`).
    pub(crate) fn add_rule(&mut self, rule: &RoutingRule) -> Result<(), Refusal> {
        if self.rules.contains(rule) {
            return Err((EEXIST, ""));
        }
        self.rules.push(rule.clone());
        Ok(())
    }

    /// Deletes a routing rule (`RTM_DELRULE`).
    pub(crate) fn delete_rule(&mut self, rule: &RoutingRule) -> Result<(), Refusal> {
        let at = self.rules.iter().position(|other| other == rule).ok_or((ENOENT, ""))?;
        self.rules.remove(at);
        Ok(())
    }

    /// Advances the event counter, and returns its value. The counter orders routes that are otherwise equal.
    pub(crate) fn next_event(&mut self) -> u32 {
        self.clock += 1;
        self.clock
    }

    /// Returns the index that the next link gets.
    pub(crate) fn next_index(&self) -> u32 {
        self.next_index
    }

    /// Checks that a new link can have this name.
    pub(crate) fn check_new_name(&self, name: &str) -> Result<(), Refusal> {
        let valid = !name.is_empty()
            && name != "."
            && name != ".."
            && !name.contains(|c: char| c == '/' || c == ':' || c.is_ascii_whitespace());
        if name.len() > NAME_LENGTH {
            return Err((ERANGE, "Attribute failed policy validation"));
        }
        if !valid {
            return Err((EINVAL, ""));
        }
        if self.by_name(name).is_some() {
            return Err((EEXIST, ""));
        }
        Ok(())
    }

    /// Returns the index of the link with this name.
    pub(crate) fn by_name(&self, name: &str) -> Option<u32> {
        self.devices.iter().find(|(_, device)| device.name == name).map(|(index, _)| *index)
    }

    /// Returns the index of the link that a request names. `None` if there is no such link.
    pub(crate) fn find(&self, name: &LinkName) -> Option<u32> {
        match name {
            LinkName::Index(index) => self.devices.contains_key(index).then_some(*index),
            LinkName::Name(name) => self.by_name(name),
        }
    }

    /// Returns the index of the link that a request names, or `ENODEV`.
    pub(crate) fn index_of(&self, name: &LinkName) -> Result<u32, Refusal> {
        self.find(name).ok_or((ENODEV, ""))
    }

    /// Indices of the ports of a bridge.
    pub(crate) fn ports(&self, master: u32) -> Vec<u32> {
        self.devices.iter().filter(|(_, device)| device.master() == master).map(|(index, _)| *index).collect()
    }

    /// Gives another namespace an id, if it has none, and returns the id.
    pub(crate) fn assign_netns_id(&mut self, other: NsId) -> i32 {
        let at = self.netns_ids.iter().position(|known| *known == other).unwrap_or_else(|| {
            self.netns_ids.push(other);
            self.netns_ids.len() - 1
        });
        i32::try_from(at).unwrap_or(i32::MAX)
    }
}

/// Returns the routing rules of a new network namespace.
fn kernel_rules() -> Vec<RoutingRule> {
    let all_v4 = IpNet::V4(Ipv4Net::default());
    let all_v6 = IpNet::V6(Ipv6Net::default());
    let rule = |priority, dst, table| RoutingRule {
        priority,
        iif: String::new(),
        dst,
        action: RuleAction::Lookup(table),
        network: 0,
    };
    vec![
        rule(0, all_v4, TABLE_LOCAL),
        rule(32766, all_v4, TABLE_MAIN),
        rule(32767, all_v4, TABLE_DEFAULT),
        rule(0, all_v6, TABLE_LOCAL),
        rule(32766, all_v6, TABLE_MAIN),
    ]
}
