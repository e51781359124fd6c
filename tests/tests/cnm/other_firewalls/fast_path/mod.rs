//! The watcher's fast path.

mod vm;

use cnm_tests::Watcher;
use cnm_tests::connectivity::fast_path::table_handle;
use serde_json::json;

use crate::test_host::TestHost;

const SETTINGS: &str = "/etc/cni/cnm-firewall.json";

#[test]
fn a_host_has_no_fast_path_unless_it_asks_and_then_gets_no_warning_on_any_kernel() {
    let host = TestHost::new();
    let watcher = Watcher::start(&host, "/run/conf");
    assert_eq!(table_handle(&host), None);
    assert_eq!(host.cnm_json("status")["fastPath"]["state"], "off");
    assert!(!host.cnm("status").contains("fast path"));
    drop(watcher);

    host.write_file(SETTINGS, r#"{"fastPath": true}"#);
    let watcher = Watcher::start(&host, "/run/conf");
    assert!(host.cnm("status").contains("fast path: o"));
    assert_eq!(host.cnm_json("status")["warnings"], json!([]));
    assert!(watcher.log().iter().all(|line| line.contains("INFO")), "{:?}", watcher.log());
}
