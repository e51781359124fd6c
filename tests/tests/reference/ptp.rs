//! The cases of `ptp`.

use cnm_tests::Conf;
use serde_json::json;

use crate::cases::Case;

/// Returns all cases.
pub(crate) fn all() -> Vec<Case> {
    let case = |name: &str, conf: Conf| Case::new(&format!("ptp {name}"), conf);
    let ipv4 = || Conf::new("ptp", "web").subnet("10.1.2.0/24");
    let dual_stack = || ipv4().subnet("fd00:1:2::/64");
    vec![
        case("v4", ipv4()).endpoints(2).checked(),
        case("dual stack", dual_stack().routes(&["0.0.0.0/0", "::/0"])).endpoints(2).checked(),
        case("mtu", ipv4().with("mtu", 1400)).checked(),
        case("masquerade", dual_stack().with("ipMasq", true).with("ipMasqBackend", "iptables")).endpoints(2).checked(),
        case("dns", ipv4().with("dns", json!({ "nameservers": ["192.0.2.53"] }))),
        case("0.3.1", dual_stack().version("0.3.1")),
        case("exhausted", Conf::new("ptp", "web").subnet("10.1.2.0/30")).endpoints(2),
    ]
}
