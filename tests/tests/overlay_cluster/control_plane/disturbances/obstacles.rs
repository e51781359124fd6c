//! cnm reports other programs on a host that interfere with an overlay.

use crate::control_plane::members::two_members;

#[test]
fn a_probe_of_an_ingress_port_that_the_firewall_blocks_is_reported() {
    let (first, second, _lan) = two_members();
    let ports = r#"--cap {"portMappings":[{"hostPort":8080,"containerPort":80}]}"#;
    let _sandboxes = [&first, &second].map(|host| {
        host.cnm("network create -d overlay --disable-dns --subnet 10.94.0.0/16 -o ingress shop");
        let sandbox = host.sandbox("web");
        host.cnm(&format!("connect shop web {ports}"));
        sandbox
    });
    second.run("nft add table inet own ; add chain inet own out { type filter hook output priority 0 ; }");
    second.run("nft add rule inet own out tcp dport 80 drop");
    second.wait_for_problem("status", &["health checks that cnm sends to 10.94.", "ufw allow out on"]);
    second.run("nft delete table inet own");
    second.wait_for_no_problems();
}

#[test]
fn the_error_names_the_vxlan_port_that_another_device_has() {
    let (first, _second, _lan) = two_members();
    first.cnm("network create -d overlay --disable-dns shop");
    first.run("ip link add other up type vxlan external dstport 4789");
    let _web = first.sandbox("web");
    let error = first.cnm_fails("connect shop web");
    assert!(error.contains("has UDP port 4789"), "{error}");
}
