//! The keys of the IPAM plugin `host-local`, which are in the object `ipam`.

use crate::keys::declaration::*;

declare_keys! {
    /// A container gets one address from each inner list, called a range set. Each range in a set is an object with
    /// `subnet`, and optionally `rangeStart`, `rangeEnd` and `gateway`.
    RANGES: List = key("ranges").type_name("list of lists");
    /// The subnet of a range.
    SUBNET: Subnet = key("subnet").default(Described("required in a range"));
    /// The first address of a range.
    RANGE_START: Address = key("rangeStart").default(Described("the subnet's start"));
    /// The last address of a range.
    RANGE_END: Address = key("rangeEnd").default(Described("the subnet's end"));
    /// The gateway of a range. No container gets this address.
    GATEWAY: Address = key("gateway").default(Described("the first of the subnet"));
    /// Addresses of other machines, such as `{"printer": "10.1.2.9"}`. No container gets them, not even on request.
    AUXILIARY_ADDRESSES: Object = key("auxiliaryAddresses").only_cnm();
    /// Copied to the result: `dst`, `gw`, `mtu`, `advmss`, `priority`, `table`, `scope`.
    /// With the `gw` `0.0.0.0` or `::`, the route has no gateway.
    ROUTES: List = key("routes");
    /// A file like `/etc/resolv.conf`, whose settings are copied to the result.
    RESOLV_CONF: Text = key("resolvConf");
    // The reference plugin uses the same directory.
    /// Directory for the reservations.
    DATA_DIR: Text = key("dataDir").default(Word("/var/lib/cni/networks"));
    // In `args`, the reference plugin silently ignores the key, so one file works with both.
    /// A container [gets its earlier addresses back](../../networks.md#addresses-after-a-restart). `cnm network create`
    /// and cnm's drivers for podman and Docker set it.
    STABLE_ADDRESSES: Flag = key("stableAddresses").object("args").default(Off).only_cnm();
}
