//! Maintains the nftables table `inet cnm-pods` on a Kubernetes node.
//!
//! Each node has its own pod subnets (`podCIDRs`). It reaches another node's pods either through a tunnel (VXLAN or
//! WireGuard), or by a *direct route*, without encapsulation. The table has three jobs:
//!
//! - It applies source NAT, for example to the pods' packets that leave the cluster.
//! - With VXLAN, it accepts the tunnel's packets only from other nodes, and their pods' packets only from the tunnel.
//! - With WireGuard, it drops the pods' packets that would bypass the tunnel unencrypted.
//!
//! The rules depend on this node's settings ([`PodRules`]). The other nodes' addresses and directly routed subnets are
//! elements of nftables sets ([`PodElements`]), so a node can usually join or leave without a change of the rules.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use model::interface::first_address;
use model::pod_policy::{KUBE_PROXY_MARK, transit_address};
use model::{Family, KernelError, Protocol};
use nf_tables::definition::{Chain, set};
use nf_tables::modules::explain_on_node;
use nf_tables::private_table::{self, PrivateTable, Rewrite, commit_in_chunks, plan_elements};
use nf_tables::wire::{
    DataType, Element, Expression, FIRST_REGISTER, Hook, HookPoint, Key, Nft, Operator, Rule, Selector, Set, Table,
    TableFamily, Verdict, intern, octets,
};

const TABLE: Table = Table { family: TableFamily::Inet, name: "cnm-pods" };
const TO_PODS_CHAIN: &str = "to-other-nodes";
const SENDERS_CHAIN: &str = "vxlan-senders";
const OUTSIDE_CHAIN: &str = "outside-of-tunnel";
/// The prefix of the names of the pods' interfaces on the node.
const POD_LINK_PREFIX: &str = "veth";
/// The prefix of the name of flannel's tunnel device.
const FLANNEL_LINK_PREFIX: &str = "flannel";

/// The IPv4 addresses of the other nodes.
static NODES4: Set = Set { table: TABLE, ..set("nodes4", &[DataType::Ipv4]) };
static NODES6: Set = Set { table: TABLE, ..set("nodes6", &[DataType::Ipv6]) };

fn node_set(family: Family) -> &'static Set {
    if family.is_v6() { &NODES6 } else { &NODES4 }
}

/// How this node exchanges packets with the pods of another node's `podCIDR`.
#[derive(Clone, Copy, strum::Display)]
#[strum(serialize_all = "lowercase")]
enum Transport {
    Direct,
    Tunnelled,
}

/// Returns the set for the `podCIDRs` that have this transport, and the family and prefix length of `net`. One plain
/// set per prefix length is faster to update than a single interval set, whose elements the kernel copies for each
/// change.
fn subnet_set(transport: Transport, net: IpNet) -> &'static Set {
    let (version, key): (_, &'static [DataType]) = match net {
        IpNet::V4(_) => (4, &[DataType::Ipv4]),
        IpNet::V6(_) => (6, &[DataType::Ipv6]),
    };
    intern(format!("{transport}{version}_{}", net.prefix_len()), |name| Set { table: TABLE, ..set(name, key) })
}

/// Matches the packets whose `address` is in a subnet with this transport. A set holds only the network addresses of
/// subnets, so the rule applies their `mask` before the lookup.
fn match_subnets(address: fn(Family) -> Selector, transport: Transport, mask: IpNet) -> Rule {
    let family = Family::of(mask.addr());
    Rule::default().family(family).then([
        Expression::Load(address(family), FIRST_REGISTER),
        Expression::Mask(octets(mask.netmask())),
        Expression::Lookup(subnet_set(transport, mask)),
    ])
}

/// The settings of this node from which the rules of `inet cnm-pods` are built.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodRules {
    /// The `podCIDRs` of this node.
    pub pod_cidrs: Vec<IpNet>,
    /// The name of the tunnel device.
    pub tunnel: &'static str,
    /// Where this node receives VXLAN packets, which only other nodes may send. `None` with WireGuard, which
    /// authenticates its senders itself.
    pub vxlan: Option<Vtep>,
    /// The subnets whose packets may enter and leave the node only through the tunnel. Empty without encryption.
    pub encrypted: Vec<IpNet>,
    /// The netmasks that occur among the directly routed subnets ([`PodElements::direct`]). Each netmask gets its own
    /// nftables set and rule. For example, all IPv4 /24 subnets are represented by the one entry `255.255.255.0/24`.
    pub direct_masks: BTreeSet<IpNet>,
    /// The destinations for which the packets of pods are not masqueraded.
    pub unmasqueraded: Vec<IpNet>,
}

/// Where this node receives VXLAN packets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Vtep {
    /// The node's address.
    pub address: IpAddr,
    /// The name of the interface with the node's address.
    pub uplink: String,
    /// UDP port.
    pub port: u16,
    /// VXLAN network identifier.
    pub vni: u32,
    /// Whether any node is reached through the tunnel.
    pub is_used: bool,
    /// The netmasks that occur among [`PodElements::tunnelled`], in the form of [`PodRules::direct_masks`]. `None` if
    /// the sources of packets are not checked, because all nodes route their pods' packets without the tunnel.
    pub tunnelled_masks: Option<BTreeSet<IpNet>>,
}

/// The set elements that describe the other nodes.
#[derive(Debug, Default)]
pub struct PodElements {
    /// The addresses of the other nodes.
    pub nodes: BTreeSet<IpAddr>,
    /// The other nodes' `podCIDRs` that this node reaches without the tunnel.
    pub direct: BTreeSet<IpNet>,
    /// The other nodes' `podCIDRs` whose packets may arrive only through VXLAN.
    pub tunnelled: BTreeSet<IpNet>,
}

impl PodElements {
    fn to_elements(&self) -> Vec<Element> {
        let nodes = self.nodes.iter().map(|address| (node_set(Family::of(*address)), *address));
        let direct = self.direct.iter().map(|subnet| (subnet_set(Transport::Direct, *subnet), subnet.network()));
        let tunnelled =
            self.tunnelled.iter().map(|subnet| (subnet_set(Transport::Tunnelled, *subnet), subnet.network()));
        let all = nodes.chain(direct).chain(tunnelled);
        all.map(|(set, address)| Element::new(set, Key::default().address(address))).collect()
    }
}

/// The table `inet cnm-pods`, in the network namespace of the thread that opened it.
#[derive(Debug)]
pub struct PodTable {
    nft: Nft,
    /// The settings from which `synchronize` has last written the rules. `None` before the first write.
    written: Option<PodRules>,
}

impl PodTable {
    /// Opens a socket for nf_tables, without creating the table.
    ///
    /// # Errors
    /// If the kernel has no nf_tables.
    pub fn open() -> Result<Self, KernelError> {
        Ok(Self { nft: Nft::open(&[])?.0, written: None })
    }

    /// Creates or corrects the table. Returns the number of changes.
    pub fn synchronize(&mut self, rules: &PodRules, elements: &PodElements) -> Result<usize, KernelError> {
        let mut sets = vec![&NODES4, &NODES6];
        sets.extend(rules.direct_masks.iter().map(|mask| subnet_set(Transport::Direct, *mask)));
        let tunnelled_masks = rules.vxlan.iter().flat_map(|vxlan| &vxlan.tunnelled_masks).flatten();
        sets.extend(tunnelled_masks.map(|mask| subnet_set(Transport::Tunnelled, *mask)));
        let table = PrivateTable {
            table: TABLE,
            comment: "the pod network of Kubernetes; made by cnm",
            sets,
            elements: Some(elements.to_elements()),
            chains: rules.chains(),
            is_whole: true,
        };
        let rewrite = if self.written.as_ref() == Some(rules) { Rewrite::Damaged } else { Rewrite::All };
        let plan = table.plan(&mut self.nft, rewrite)?;
        let count = plan.change_count();
        plan.commit(&mut self.nft).map_err(|error| explain_on_node(&mut self.nft, error))?;
        self.written = Some(rules.clone());
        Ok(count)
    }

    /// Replaces the `old` elements by the `new` elements. Returns the number of changes.
    ///
    /// # Errors
    /// If an element to delete is missing, or an element to add already exists.
    pub fn change(&mut self, old: &PodElements, new: &PodElements) -> Result<usize, KernelError> {
        let steps = plan_elements(old.to_elements(), &new.to_elements());
        commit_in_chunks(&mut self.nft, &steps)?;
        Ok(steps.len())
    }

    /// Deletes the table if it exists.
    pub fn delete(mut self) -> Result<(), KernelError> {
        private_table::delete(&mut self.nft, TABLE).map(drop)
    }
}

impl PodRules {
    /// Returns the table's chains.
    ///
    /// Several rules repeat their IP addresses in their comments. A comparison then notices rules with outdated
    /// addresses, for example after somebody has restored a saved ruleset.
    fn chains(&self) -> Vec<Chain> {
        let chain = |name: &str, hook, rules| Chain { table: TABLE, name: name.into(), hook, rules };
        // Other nodes trust VXLAN packets that have this node's source address. If a pod crafts a VXLAN packet, another
        // program's source NAT (priority 100) could give it that address. So the chain `postrouting` runs earlier, at
        // priority 98, and drops VXLAN packets to other nodes if their source address is not local.
        let nat = Hook::nat(HookPoint::Postrouting, 98);
        let mut chains = vec![
            chain(TO_PODS_CHAIN, None, self.to_other_nodes_rules()),
            chain("postrouting", Some(nat), self.postrouting_rules()),
        ];
        // Masquerade after the administrator's NAT chains (priority 100), so that the administrator's rules win: only
        // the first source NAT of a connection counts.
        let late_nat = Hook::nat(HookPoint::Postrouting, 200);
        chains.push(chain("masquerading", Some(late_nat), self.masquerading_rules()));

        if let Some(vxlan) = &self.vxlan {
            // The VNI is the upper 24 bits of a 32-bit word in the VXLAN header.
            let packets = vxlan.match_vxlan_port().is(Selector::VNI, (vxlan.vni << 8).to_be_bytes());
            let comment = format!("vni {}, port {}", vxlan.vni, vxlan.port);
            let mut rules = vec![packets.verdict(Verdict::Goto(SENDERS_CHAIN.into())).comment(&comment)];
            chains.push(chain(SENDERS_CHAIN, None, vxlan.sender_rules()));
            if let Some(masks) = &vxlan.tunnelled_masks {
                rules.extend(self.find_pod_sources(masks));
                chains.push(chain(OUTSIDE_CHAIN, None, self.outside_rules()));
                chains.push(chain("prerouting", Some(Hook::RAW), rules));
            } else {
                // The pods' forwarded packets do not pass the input hook, so the filter does not slow them down.
                chains.push(chain("input", Some(Hook { point: HookPoint::Input, ..Hook::RAW }), rules));
            }
        }
        if !self.encrypted.is_empty() {
            let egress = Hook::filter(HookPoint::Postrouting, 0);
            chains.extend([
                chain("clear-text-in", Some(Hook::RAW), self.drop_clear_text(Selector::IIFNAME, Rule::saddr)),
                chain("clear-text-out", Some(egress), self.drop_clear_text(Selector::OIFNAME, Rule::daddr)),
            ]);
        }
        chains
    }

    /// Returns the source NAT for packets to other nodes' pods, so that the replies return through this node. Only
    /// packets with a source outside this node's `podCIDR` need that.
    ///
    /// NetworkPolicies take the gateway address for the node. So a machine that addresses a pod directly gets the
    /// transit address instead.
    fn to_other_nodes_rules(&self) -> Vec<Rule> {
        let mut rules = Vec::new();
        for &pod_cidr in &self.pod_cidrs {
            let family = Family::of(pod_cidr.addr());
            let Some(gateway) = first_address(pod_cidr) else { continue };
            let foreign =
                || Rule::default().family(family).address(Selector::saddr(family), pod_cidr, Operator::NotEqual);
            for (packets, source, sender) in [
                (foreign().is(Selector::IIF, [0; 4]).saddr_local(), gateway, "this node"),
                (foreign().redirected(), gateway, "clients of this node's ports"),
                (foreign(), transit_address(pod_cidr), "machines that route through this node"),
            ] {
                let translated = packets.then([Expression::Immediate(octets(source)), Expression::Snat { family }]);
                rules.push(translated.comment(&format!("use the source {source} for {sender}")));
            }
        }
        rules
    }

    /// Returns the rules that find the packets which have a pod's source, but come neither from a pod of this node nor
    /// from the tunnel.
    fn find_pod_sources(&self, tunnelled_masks: &BTreeSet<IpNet>) -> Vec<Rule> {
        let in_tunnel = leave_chain(Rule::default().iifname(self.tunnel), "allow traffic in the tunnel");
        let mut rules = vec![allow_local_pods(Selector::IIFNAME), in_tunnel];
        let examine = |rule: Rule, sender: &str| rule.verdict(Verdict::Goto(OUTSIDE_CHAIN.into())).comment(sender);
        for pod_cidr in &self.pod_cidrs {
            rules.push(examine(Rule::default().saddr(*pod_cidr), &format!("packets from {pod_cidr}")));
        }
        for mask in tunnelled_masks {
            let packets = match_subnets(Selector::saddr, Transport::Tunnelled, *mask);
            rules.push(examine(packets, "packets from other nodes' pods"));
        }
        rules
    }

    /// Returns the rules that drop the packets which [`Self::find_pod_sources`] has found.
    fn outside_rules(&self) -> Vec<Rule> {
        let mut rules = vec![
            leave_chain(Rule::default().iifname("lo"), "allow this node's own traffic"),
            leave_chain(Rule::default().by_reverse_path(), "allow the interfaces of an earlier pod network"),
            // At the end of a move, the nodes delete flannel's routes one after the other.
            leave_chain(Rule::default().is(Selector::IIFNAME, FLANNEL_LINK_PREFIX), "allow flannel's tunnel"),
        ];
        for subnet in &self.unmasqueraded {
            let reason = format!("pods keep their source if they send to a node in {subnet}");
            rules.push(leave_chain(Rule::default().daddr(*subnet).daddr_local(), &reason));
        }
        rules.push(Rule::default().verdict(Verdict::Drop).comment("a pod's address is forged outside of the tunnel"));
        rules
    }

    /// Returns rules that keep pod traffic from entering or leaving the node unencrypted.
    ///
    /// The rules drop a packet if its address is in one of the `encrypted` subnets, unless its interface is the tunnel,
    /// a local pod's veth or `lo`.
    ///
    /// The arguments select which interface and address are checked:
    /// - For incoming packets, pass the input interface and `Rule::saddr`.
    /// - For outgoing packets, pass the output interface and `Rule::daddr`.
    fn drop_clear_text(&self, interface: Selector, match_address: fn(Rule, IpNet) -> Rule) -> Vec<Rule> {
        let mut rules = vec![allow_local_pods(interface)];
        for (name, reason) in
            [(self.tunnel, "allow traffic in the encrypted tunnel"), ("lo", "allow this node's own traffic")]
        {
            rules.push(leave_chain(Rule::default().is(interface, Key::default().ifname(name).into_bytes()), reason));
        }
        for subnet in &self.encrypted {
            let reason = format!("the pods in {subnet} must use {}", self.tunnel);
            rules.push(match_address(Rule::default(), *subnet).verdict(Verdict::Drop).comment(&reason));
        }
        rules
    }

    /// Returns the rules of the chain `postrouting`. The chain runs before other programs' source NAT.
    fn postrouting_rules(&self) -> Vec<Rule> {
        let mut rules = Vec::new();
        if let Some(vxlan) = &self.vxlan {
            let forwarded =
                vxlan.match_node_destination(vxlan.match_vxlan_port()).saddr_not_local().verdict(Verdict::Drop);
            rules
                .push(forwarded.comment("do not forward VXLAN packets to nodes: masquerading would make them trusted"));
        }

        // Skip the packets that kube-proxy has marked. kube-proxy's own rules masquerade them and clear the mark.
        let marked = Rule::default().has_all_bits(Selector::MARK, KUBE_PROXY_MARK.to_ne_bytes().to_vec());
        rules.push(leave_chain(marked, "skip packets that kube-proxy has marked for its own masquerading"));
        rules.extend(self.match_pod_destinations(&Verdict::Goto(TO_PODS_CHAIN.into())));
        rules
    }

    /// Returns the rules that match packets addressed to pods. Packets for this node's pods get the verdict `return`.
    /// Packets for other nodes' pods get `verdict`, whether they take the tunnel or a direct route.
    fn match_pod_destinations(&self, verdict: &Verdict) -> Vec<Rule> {
        let to_pods = |rule: Rule, reason: &str| rule.verdict(verdict.clone()).comment(reason);

        let mut rules = Vec::new();
        for pod_cidr in &self.pod_cidrs {
            let packets = Rule::default().daddr(*pod_cidr);
            rules.push(leave_chain(packets, "keep the source address of packets to this node's pods"));
        }
        let reason = format!("packets to other nodes' pods, through {}", self.tunnel);
        rules.push(to_pods(Rule::default().oifname(self.tunnel), &reason));
        for mask in &self.direct_masks {
            let packets = match_subnets(Selector::daddr, Transport::Direct, *mask);
            rules.push(to_pods(packets, "packets to other nodes' pods, by a direct route"));
        }
        rules
    }

    /// Returns the rules that masquerade the pods' packets, except to other pods and to the `unmasqueraded` subnets.
    fn masquerading_rules(&self) -> Vec<Rule> {
        let mut rules = self.match_pod_destinations(&Verdict::Return);
        for subnet in &self.unmasqueraded {
            rules.push(leave_chain(Rule::default().daddr(*subnet), &format!("do not masquerade packets to {subnet}")));
        }
        // Choose the source ports at random. Otherwise simultaneous connections of two pods can get the same port, and
        // lose a packet.
        for pod_cidr in &self.pod_cidrs {
            let masquerade = Rule::default().saddr(*pod_cidr).then([Expression::MasqueradeRandomly]);
            rules.push(masquerade.comment("give packets that leave the cluster the node's address"));
        }
        rules
    }
}

/// Completes `rule` so that the packets that it matches skip the rest of the chain.
fn leave_chain(rule: Rule, reason: &str) -> Rule {
    rule.verdict(Verdict::Return).comment(reason)
}

/// Lets the packets whose `interface` belongs to a pod of this node skip the rest of the chain.
fn allow_local_pods(interface: Selector) -> Rule {
    // The kernel compares only the bytes of `POD_LINK_PREFIX`, without a terminating NUL. So the rule matches `veth*`.
    leave_chain(Rule::default().is(interface, POD_LINK_PREFIX), "allow the traffic of this node's pods")
}

impl Vtep {
    fn match_vxlan_port(&self) -> Rule {
        Rule::default().port(Protocol::Udp, Selector::DPORT, self.port)
    }

    fn match_node_destination(&self, rule: Rule) -> Rule {
        let family = Family::of(self.address);
        rule.family(family).lookup(&[Selector::daddr(family)], node_set(family))
    }

    /// Returns the rules that accept VXLAN packets from other nodes, and drop all other VXLAN packets to any node.
    fn sender_rules(&self) -> Vec<Rule> {
        let family = Family::of(self.address);
        let from_node =
            || Rule::default().daddr(self.address.into()).lookup(&[Selector::saddr(family)], node_set(family));
        let mut rules = Vec::new();
        // With IPv4, accept other nodes' packets even if this node sends nothing through the tunnel. Other nodes may
        // still use the tunnel while the cluster changes its routing mode.
        //
        // With IPv6, accept the packets only while this node uses the tunnel. When the tunnel is unused, a pod could
        // forge its node's source address in a VXLAN packet. The pod's node would forward that packet, for two reasons:
        // - cnm's VXLAN filter is then in the input hook, where it does not see forwarded packets.
        // - The kernel's own check, which refuses to forward packets with a local source address, exists only for IPv4.
        if self.is_used || !family.is_v6() {
            let reason = format!("allow VXLAN packets from a node to {} on {}", self.address, self.uplink);
            rules.push(from_node().iifname(&self.uplink).verdict(Verdict::Accept).comment(&reason));
        }
        if self.is_used {
            // A node's VXLAN packets may also arrive on an interface other than the uplink. Accept them if the route
            // back to that node goes through the same interface (reverse path check).
            let reason = "allow VXLAN packets from a node, if the route to it uses this interface";
            rules.push(from_node().by_reverse_path().verdict(Verdict::Accept).comment(reason));
        }
        rules.extend([
            // Drop all other VXLAN packets to this node. Otherwise any sender could inject packets into the tunnel.
            Rule::default()
                .daddr_local()
                .verdict(Verdict::Drop)
                .comment("drop VXLAN packets of unknown senders, which would inject packets into the tunnel"),
            // Drop the VXLAN packets that this node would forward to another node. A pod could have given them this
            // node's source address, which the other node trusts.
            self.match_node_destination(Rule::default())
                .verdict(Verdict::Drop)
                .comment("do not forward VXLAN packets to nodes: a pod may forge this node's address"),
        ]);
        rules
    }
}
