//! The names of cnm's objects that occur only in saved rulesets with another layout.

/// The former chains with a hook. They lead to all other former chains.
pub(super) const FORMER_CHAINS: &str = "between firewall forward gateway-mode-forward inbound postrouting prerouting \
                                        publish-loopback router_advertisements vxlan";

pub(super) const FORMER_SETS: &str = "apart_in apart_members apart_out firewall_members guard_in guard_members \
                                      guard_out inbound4 inbound6 ingress_in ingress_out masq4 masq6 masq_members \
                                      near_host_ports4 near_host_ports6 near_ports4 near_ports6 ports sources \
                                      vxlan_devices vxlan_hosts4 vxlan_hosts6 vxlan_networks vxlan_underlays6 zoned4 \
                                      zoned6";
