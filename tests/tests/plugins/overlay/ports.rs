//! Published ports of an overlay. The machine must have loaded the module `br_netfilter`.

use cnm_tests::Conf;
use serde_json::json;

use super::{HERE, Site, nat_overlay};

/// With `bridge-nf-call-iptables`, the bridge itself sends the packets back, so the port needs the hairpin mode.
#[test]
fn a_container_reaches_its_own_published_port() {
    for bridged_frames_pass_the_firewall in ["0", "1"] {
        let site = Site::new();
        site.set_sysctl("net/bridge/bridge-nf-call-iptables", bridged_frames_pass_the_firewall);
        let (one, result) = site.attach(&nat_overlay(), "one");
        let echo = one.echo();
        let ports = json!({ "portMappings": [{ "hostPort": 8080, "containerPort": echo.port(), "protocol": "tcp" }] });
        let portmap = Conf::new("portmap", "blue").with("runtimeConfig", ports);
        site.add_chained(&portmap, &one, &result).succeeds();
        assert_eq!(one.query_tcp((HERE, 8080)), Some(result.gateway(0)));
        site.check(&nat_overlay().prev_result(&result), &one).succeeds_silently();
    }
}
