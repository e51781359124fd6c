//! The keys of the plugin `bandwidth`.

use crate::keys::declaration::*;

declare_keys! {
    /// Limit for the traffic to a container, in bits per second. A rate needs a burst; if both are 0, there is no
    /// limit.
    INGRESS_RATE: Bits = key("ingressRate").default(Described("no limit")).option(Cluster(Integer(0)));
    /// How many bits may be sent at once, above `ingressRate`; at least one packet. A good burst is 0.1 s of traffic:
    /// for the rate 10000000 (10 Mbit/s), use 1000000 (1 Mbit).
    INGRESS_BURST: Bits = key("ingressBurst").option(Cluster(Integer(0)));
    /// Limit for the traffic from a container, in bits per second.
    EGRESS_RATE: Bits = key("egressRate").default(Described("no limit")).option(Cluster(Integer(0)));
    /// How many bits may be sent at once, above `egressRate`.
    EGRESS_BURST: Bits = key("egressBurst").option(Cluster(Integer(0)));
    /// Traffic to or from these subnets has no limit.
    UNSHAPED_SUBNETS: List = key("unshapedSubnets").type_name("list of subnets");
    /// Only traffic to or from these subnets is limited. Cannot be combined with `unshapedSubnets`.
    SHAPED_SUBNETS: List = key("shapedSubnets").type_name("list of subnets").default(Described("all"));
}
