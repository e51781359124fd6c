//! An overlay is not taken for removed while podman's file for it cannot be read.

use serde_json::json;

use crate::test_host::{TestHost, cnm_program};

const DIRECTORY: &str = "/etc/containers/networks";
const FILE: &str = "/etc/containers/networks/shop.json";
/// The beginning of a network's file.
const TRUNCATED: &str = r#"{"name": "shop", "driver": "overlay","#;

#[test]
fn an_overlay_of_podman_stays_while_its_file_is_unreadable_or_invalid() {
    let host = TestHost::new();
    let _outside = host.outside();
    let has_overlay = || host.try_run("ip link show vx96").status.success();
    let network = json!({"name": "shop", "id": "1".repeat(64), "driver": "overlay", "network_interface": "shop0",
        "subnets": [{"subnet": "10.96.0.0/16"}], "options": {"ingress": "true", "vni": "96"}});
    host.write_file(FILE, network.to_string());
    host.cnm("repair --ingress");
    assert!(has_overlay());

    for path in [DIRECTORY, FILE] {
        let strace = format!("strace -qq -o /dev/null -P {path} -e inject=?open,openat:error=EIO");
        let error = host.try_run(&format!("{strace} {} repair --ingress", cnm_program())).error_text();
        assert!(error.contains(&format!("cannot read {path}: ")), "{error}");
        assert!(has_overlay(), "{path}");
    }

    host.write_file(FILE, TRUNCATED);
    host.cnm("repair --ingress");
    assert!(has_overlay());

    host.run(&format!("rm {FILE}"));
    host.cnm("repair --ingress");
    assert!(!has_overlay());
}

#[test]
fn an_overlay_that_podman_may_share_is_not_removed() {
    let host = TestHost::new();
    let _outside = host.outside();
    host.cnm("create -d overlay --subnet 10.96.0.0/16 shop");
    host.write_file(FILE, TRUNCATED);
    host.assert_refuses("rm shop", &format!("{FILE} may also describe network shop"));

    host.run(&format!("rm {FILE}"));
    host.cnm("rm shop");
}
