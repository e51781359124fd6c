//! The rules of Docker with the backend iptables, and a container on its bridge.

use cnm_tests::Sandbox;
use cnm_tests::connectivity::NamedServer;

use super::{DIRECT_ACCESS, Functions, Neighbour, Stage, assert_good_neighbours, functions_of_docker};

/// The IPv4 rules that Docker writes for one container with the published port 9000.
const IPV4: &str = "
*nat
:DOCKER - [0:0]
-A PREROUTING -m addrtype --dst-type LOCAL -j DOCKER
-A OUTPUT ! -d 127.0.0.0/8 -m addrtype --dst-type LOCAL -j DOCKER
-A POSTROUTING -s 172.17.0.0/16 ! -o docker0 -j MASQUERADE
-A DOCKER ! -i docker0 -p tcp -m tcp --dport 9000 -j DNAT --to-destination 172.17.0.2:80
COMMIT
*filter
:FORWARD DROP [0:0]
:DOCKER - [0:0]
:DOCKER-BRIDGE - [0:0]
:DOCKER-CT - [0:0]
:DOCKER-FORWARD - [0:0]
:DOCKER-ISOLATION-STAGE-1 - [0:0]
:DOCKER-ISOLATION-STAGE-2 - [0:0]
:DOCKER-USER - [0:0]
-A FORWARD -j DOCKER-USER
-A FORWARD -j DOCKER-FORWARD
-A DOCKER -d 172.17.0.2/32 ! -i docker0 -o docker0 -p tcp -m tcp --dport 80 -j ACCEPT
-A DOCKER ! -i docker0 -o docker0 -j DROP
-A DOCKER-BRIDGE -o docker0 -j DOCKER
-A DOCKER-CT -o docker0 -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A DOCKER-FORWARD -j DOCKER-CT
-A DOCKER-FORWARD -j DOCKER-ISOLATION-STAGE-1
-A DOCKER-FORWARD -j DOCKER-BRIDGE
-A DOCKER-FORWARD -i docker0 -j ACCEPT
-A DOCKER-ISOLATION-STAGE-1 -i docker0 ! -o docker0 -j DOCKER-ISOLATION-STAGE-2
-A DOCKER-ISOLATION-STAGE-2 -o docker0 -j DROP
COMMIT
";

struct DockerRules {
    container: Sandbox,
    _server: NamedServer,
}

impl Neighbour for DockerRules {
    fn start(stage: &Stage<'_>) -> Self {
        let host = stage.host;
        host.write_file("/run/docker.v4", IPV4);
        host.run("iptables-restore --noflush /run/docker.v4");
        host.run("ip6tables -P FORWARD DROP");
        host.run("ip6tables -N DOCKER-USER");
        host.run("ip6tables -A FORWARD -j DOCKER-USER");
        let container = host.sandbox("docker");
        host.ip_batch(&[
            "link add docker0 type bridge",
            "link add veth0 type veth peer name eth0 netns docker",
            "link set veth0 master docker0 up",
            "link set docker0 up",
            "address add 172.17.0.1/16 dev docker0",
        ]);
        container.ip_batch(&[
            "link set lo up",
            "link set eth0 up",
            "address add 172.17.0.2/16 dev eth0",
            "route add default via 172.17.0.1",
        ]);
        host.set_sysctl("net/ipv4/ip_forward", "1");
        container.assert_reaches("172.17.0.1");
        let server = NamedServer::start(&container, 80, "docker");
        Self { container, _server: server }
    }

    fn functions(&self, stage: &Stage<'_>) -> Functions {
        let mut functions = functions_of_docker(stage, &self.container);
        stage.ask(&mut functions, "host", stage.host, "172.17.0.2:80");
        functions
    }
}

#[test]
fn containers_are_connected_beside_docker() {
    assert_good_neighbours::<DockerRules>(&[DIRECT_ACCESS]);
}
