//! Firewalls and servers of the host.

use crate::test_host::TestHost;

/// Docker and ufw, for example, create chains that drop forwarded packets.
#[test]
fn status_and_check_name_the_chain_that_drops_the_packets_of_a_network_without_accept_rules() {
    let host = TestHost::new();
    let _web = host.sandbox("web");
    let _outside = host.outside();
    host.add_bridge_network("old");
    host.cnm("connect old web");
    for command in ["status old", "check old web"] {
        host.cnm(command);
    }
    host.run("iptables -P FORWARD DROP");
    for command in ["status old", "check old web"] {
        let error = host.cnm_error(command);
        assert!(error.contains("chain FORWARD of table ip filter drops packets between 10."), "{error}");
        assert!(error.contains(r#"add {"type": "firewall"} to "plugins" in "#), "{error}");
    }
    host.cnm("network create shop");
    host.cnm("status shop");

    // The administrator's own rules count only if they accept both directions.
    host.run("iptables -A FORWARD -o eth0 -j ACCEPT");
    host.assert_refuses("status old", "a reply is dropped");
    host.run("iptables -A FORWARD -m conntrack --ctstate ESTABLISHED -j ACCEPT");
    host.cnm("status old");

    host.cnm("disconnect old web");
    let status = host.cnm("status -v old");
    assert!(status.contains("adds no accept rules") && status.contains("not probed: network old"), "{status}");
}

#[test]
fn connect_publishes_no_port_on_which_a_program_of_the_host_listens() {
    let host = TestHost::new();
    let _web = host.sandbox("web");
    host.cnm("network create shop");
    let publish = |port: u16, protocol: &str, ip: &str| {
        let mapping = format!(r#"{{"hostPort":{port},"containerPort":80,"protocol":"{protocol}","hostIP":"{ip}"}}"#);
        host.run_cnm(&format!(r#"connect shop web --cap {{"portMappings":[{mapping}]}}"#))
    };
    let server = host.echo();
    for protocol in ["tcp", "UDP"] {
        for ip in ["", "0.0.0.0", "127.0.0.1"] {
            let refused = publish(server.port(), protocol, ip);
            let text = refused.error_text();
            assert!(!refused.status.success() && text.contains("a program listens at 127.0.0.1"), "{text}");
        }
    }
    // Listen on the address that systemd-resolved uses.
    let resolver = host.enter(|| std::net::UdpSocket::bind("127.0.0.53:0").unwrap());
    let port = resolver.local_addr().unwrap().port();
    let published = publish(port, "udp", "");
    assert!(published.status.success(), "{}", published.error_text());
}
