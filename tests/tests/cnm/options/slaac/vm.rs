//! SLAAC with ipvlan, which needs a kernel module.

use cnm_tests::{Feature, require_features};

#[test]
fn an_ipvlan_has_slaac_only_with_the_option() {
    require_features(&[Feature::Ipvlan]);
    super::check_driver("ipvlan");
}
