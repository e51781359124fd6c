//! The rules of kube-proxy in the mode iptables, with a service on a port that a container has published.

use cnm_tests::OUTSIDE;
use cnm_tests::connectivity::first_port;

use crate::{Functions, Neighbour, Stage, assert_good_neighbours};

/// Address of the service. Its only server is the machine outside.
const SERVICE: &str = "10.96.0.1";

fn rules(port: u16) -> String {
    let server = format!("{}:80", OUTSIDE[0]);
    format!(
        "
*nat
:KUBE-MARK-MASQ - [0:0]
:KUBE-NODEPORTS - [0:0]
:KUBE-POSTROUTING - [0:0]
:KUBE-SEP-AAAAAAAAAAAAAAAA - [0:0]
:KUBE-SERVICES - [0:0]
:KUBE-SVC-AAAAAAAAAAAAAAAA - [0:0]
-A PREROUTING -m comment --comment \"kubernetes service portals\" -j KUBE-SERVICES
-A OUTPUT -m comment --comment \"kubernetes service portals\" -j KUBE-SERVICES
-A POSTROUTING -m comment --comment \"kubernetes postrouting rules\" -j KUBE-POSTROUTING
-A KUBE-MARK-MASQ -j MARK --set-xmark 0x4000/0x4000
-A KUBE-POSTROUTING -m mark ! --mark 0x4000/0x4000 -j RETURN
-A KUBE-POSTROUTING -j MARK --set-xmark 0x4000/0x0
-A KUBE-POSTROUTING -j MASQUERADE --random-fully
-A KUBE-SEP-AAAAAAAAAAAAAAAA -p tcp -m tcp -j DNAT --to-destination {server}
-A KUBE-SERVICES -d {SERVICE}/32 -p tcp -m tcp --dport {port} -j KUBE-SVC-AAAAAAAAAAAAAAAA
-A KUBE-SERVICES -m addrtype --dst-type LOCAL -j KUBE-NODEPORTS
-A KUBE-SVC-AAAAAAAAAAAAAAAA -j KUBE-MARK-MASQ
-A KUBE-SVC-AAAAAAAAAAAAAAAA -j KUBE-SEP-AAAAAAAAAAAAAAAA
COMMIT
*filter
:KUBE-FIREWALL - [0:0]
:KUBE-FORWARD - [0:0]
-A INPUT -j KUBE-FIREWALL
-A OUTPUT -j KUBE-FIREWALL
-A FORWARD -m comment --comment \"kubernetes forwarding rules\" -j KUBE-FORWARD
-A KUBE-FIREWALL ! -s 127.0.0.0/8 -d 127.0.0.0/8 -m conntrack ! --ctstate RELATED,ESTABLISHED,DNAT -j DROP
-A KUBE-FORWARD -m conntrack --ctstate INVALID -j DROP
-A KUBE-FORWARD -m mark --mark 0x4000/0x4000 -j ACCEPT
-A KUBE-FORWARD -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
COMMIT
"
    )
}

struct KubeProxy {
    port: u16,
}

impl Neighbour for KubeProxy {
    fn start(stage: &Stage<'_>) -> Self {
        // Use the port that the first container publishes.
        let port = first_port("web") + 10;
        stage.host.write_file("/run/kube-proxy", rules(port));
        stage.host.run("iptables-restore --noflush /run/kube-proxy");
        Self { port }
    }

    fn functions(&self, stage: &Stage<'_>) -> Functions {
        let mut functions = Functions::new();
        stage.ask(&mut functions, "host", stage.host, &format!("{SERVICE}:{}", self.port));
        functions
    }
}

#[test]
fn containers_are_connected_beside_kube_proxy() {
    assert_good_neighbours::<KubeProxy>(&[]);
}
