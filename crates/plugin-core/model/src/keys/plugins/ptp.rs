//! The keys of the plugin `ptp`.

use super::bridge;
use crate::keys::declaration::*;

declare_keys! {
    /// Masquerading: packets to other networks get the host's address.
    IP_MASQ: Flag = key("ipMasq").default(Off);
    use bridge::IP_MASQ_BACKEND;
    use bridge::MTU;
    // Ignoring this key does not weaken isolation, because cnm's Kubernetes daemon adds the same routes.
    /// Path of a file that lists subnets, one per line. Packets to these subnets never take the host's default route.
    UNREACHABLE_SUBNETS_FILE: Text = key("unreachableSubnetsFile").only_cnm();
}
