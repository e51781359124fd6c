//! All versions of the CNI specification.

use cnm_tests::Host;

use crate::bandwidth::{bandwidth, limits, network};

#[test]
fn all_versions_with_interfaces_are_supported() {
    for version in ["0.3.0", "0.3.1", "0.4.0", "1.0.0", "1.1.0"] {
        let host = Host::new();
        let (one, attached) = host.attach(&network().version(version), "one");
        let conf = limits(8_000_000, 8_000_000).version(version);
        let result = host.add_chained(&conf, &one, &attached).result();
        assert_eq!(result["cniVersion"], version);
        assert_eq!(result.interfaces().len(), attached.interfaces().len() + 1);
        assert_eq!(result.addresses(), attached.addresses());
        if version >= "0.4.0" {
            host.check(&conf.clone().prev_result(&result), &one).succeeds_silently();
        }
        host.del(&conf, &one).succeeds_silently();
    }
}

/// Results before 0.3.0 have no interfaces.
#[test]
fn older_versions_are_supported_without_limits() {
    for version in ["0.1.0", "0.2.0"] {
        let host = Host::new();
        let (one, attached) = host.attach(&network().version(version), "one");
        let result = host.add_chained(&bandwidth().version(version), &one, &attached).result();
        assert_eq!(result, attached);
        host.add_chained(&limits(8_000_000, 0).version(version), &one, &attached)
            .fails()
            .assert_contains(&["no interfaces provided"]);
    }
}
