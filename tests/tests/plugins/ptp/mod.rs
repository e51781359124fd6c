//! Tests of the plugin `ptp`.
//!
//! The tests in `cnm_only` are about features that the reference plugin does not have. All other tests also pass with
//! the reference plugin.

mod cnm_only;
mod smoke;

use cnm_tests::Conf;

/// Returns a network with IPv4 and IPv6, default routes and masquerading.
fn network() -> Conf {
    Conf::new("ptp", "web")
        .subnet("10.1.2.0/24")
        .subnet("fd00:1:2::/64")
        .routes(&["0.0.0.0/0", "::/0"])
        .with("ipMasq", true)
}
