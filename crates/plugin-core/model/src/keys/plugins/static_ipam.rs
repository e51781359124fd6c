//! The keys of the IPAM plugin `static`, which are in the object `ipam`.

use super::host_local;
use crate::keys::declaration::*;

declare_keys! {
    /// Each entry has an `address` with a prefix length, and may have a `gateway`.
    ADDRESSES: List = key("addresses");
    use host_local::ROUTES;
    /// Copied to the result: `nameservers`, `domain`, `search`, `options`.
    DNS: Object = key("dns");
}
