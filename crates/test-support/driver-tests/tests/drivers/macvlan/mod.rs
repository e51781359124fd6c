//! Tests of `macvlan` on the fake kernel.

mod check;
mod host_links;

use driver_tests::{Case, DUAL, L2, TestSetup, TestedDriver, V4, V6};
use fake_kernel::FakeKernel;
use macvlan::Macvlan;
use model::{LinkName, OwnerTag};

use crate::common::{golden, prepare};

#[derive(Debug, Clone)]
struct MacvlanSetup;

type TestHost = driver_tests::TestHost<MacvlanSetup>;

const CASES: &[Case] = &[
    Case { name: "v4", keys: r#""mode": "bridge""#, ..V4 },
    Case { name: "v6", keys: r#""master": "up0", "mode": "private""#, ..V6 },
    Case { name: "l2", keys: r#""master": "up0", "mode": "vepa", "mtu": 1400"#, ..L2 },
    Case { name: "vlan", keys: r#""master": "up0.10", "mtu": 1300"#, ..DUAL },
    Case { name: "internal", keys: r#""internal": true"#, ..V4 },
    Case { name: "access", keys: r#""hostAccess": true, "hostAddress": ["10.1.0.253", "fd00:1::253"]"#, ..DUAL },
    Case { name: "internal access", keys: r#""internal": true, "hostAccess": true"#, ..DUAL },
    Case {
        name: "everything",
        keys: r#""parent": "up0.4000", "hostAccess": true, "hostAddress": "10.1.0.253", "bcqueuelen": 2000, "mtu": 1400"#,
        ..DUAL
    },
];

impl TestSetup for MacvlanSetup {
    type Plugin = TestedDriver<Macvlan>;
    const CASES: &'static [Case] = CASES;

    /// Adds the interface up0 with the default route.
    fn prepare_host(kernel: &mut FakeKernel) {
        prepare::add_uplink_with_default_route(kernel, "10.1.0.254/24", "10.1.0.1");
    }
}

driver_tests::test_driver!(MacvlanSetup, concurrent: &["v4", "vlan", "internal access", "everything"]);

/// The name of a link that ADD has created on the host: `dm-` or `mv-` and a hash of the network's name.
fn name_on_host(prefix: &str) -> LinkName {
    LinkName::Name(format!("{prefix}-{}", &OwnerTag::short_hash("web")[..12]))
}

#[test]
fn descriptions_match_the_golden_files() {
    let mut host = FakeKernel::without_sandbox();
    prepare::add_uplink_with_default_route(&mut host, "10.1.2.10/24", "10.1.2.1");
    golden::compare_driver_on_host::<Macvlan>("macvlan", 40, host);
}
