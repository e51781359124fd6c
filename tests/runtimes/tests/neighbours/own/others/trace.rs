//! The outages of `cnm trace` that need a real firewall program or container engine. Each program starts only once.

use cnm_runtime_tests::{Docker, Podman};
use cnm_tests::connectivity::NamedServer;
use cnm_tests::trace::Probe::{Tcp4, Tcp6, Udp4, Udp6};
use cnm_tests::trace::site::{BRIDGE, INBOUND, INBOUND6, Site, TO_HOST};
use cnm_tests::trace::{Connection, Outage, Shell};
use cnm_tests::{Firewalld, Host, Root};

#[test]
fn ufw_is_named_and_the_advice_opens_the_connection() {
    let host = Host::with_root(&Root::debian_13());
    let site = Site::new(Shell::new(&host), BRIDGE);
    site.assert_works(TO_HOST);

    let default_policy = Outage::after("ufw --force enable; cnm repair")
        .cause("firewall", &["ufw on the host", "FORWARD", "ufw route allow to any port 80 proto tcp"])
        .closes(&[Tcp4, Tcp6, Udp4, Udp6]);
    let report = site.check(INBOUND, &default_policy);
    site.shell.run(report["cause"]["advice"].as_str().expect("advice"));
    site.assert_works(INBOUND);

    let input_policy = Outage::default().cause("firewall", &["INPUT", "ufw allow from 10.80.0.2 to any port 5432"]);
    let report = input_policy.assert_traced(&site.shell, &site.connection(TO_HOST));
    site.shell.run(report["cause"]["advice"].as_str().expect("advice"));
    site.assert_works(TO_HOST);

    let deny_rule = Outage::after("ufw route prepend deny to any port 80 proto tcp from 2001:db8:51::2")
        .cause("firewall", &["ufw on the host", "ufw6-user-forward", "ufw delete"])
        .closes(&[Udp4, Udp6]);
    site.check(INBOUND6, &deny_rule);
}

#[test]
fn the_zones_and_strict_forward_ports_of_firewalld_are_named() {
    let host = Host::with_root(&Root::debian_13());
    let _firewalld = Firewalld::start(&host);
    let site = Site::new(Shell::new(&host), BRIDGE);

    host.run("firewall-cmd --add-port=5432/tcp");
    let zone = Outage::after("firewall-cmd --remove-port=5432/tcp")
        .cause("firewall", &["firewalld on the host", "--add-port=5432/tcp"]);
    site.check("198.51.100.2 198.51.100.1:5432", &zone);

    let script = "sed -i s/^StrictForwardPorts=.*/StrictForwardPorts=yes/ /etc/firewalld/firewalld.conf
        firewall-cmd --reload
        cnm repair";
    let strict = Outage::after(script)
        .cause("firewall", &["firewalld on the host", "StrictForwardPorts=yes"])
        .closes(&[Tcp4, Tcp6, Udp4, Udp6]);
    site.check(INBOUND, &strict);
}

#[test]
fn the_containers_and_chains_of_docker_are_named() {
    let docker = Docker::start(Box::new(Host::with_root(&Root::debian_13())));
    let site = Site::new(Shell::with_runner(&docker, |script| docker.try_shell(script)), BRIDGE);
    docker.command("network create --subnet 10.70.0.0/24 back");
    let app = docker.run_container("app", "--network back");
    let db = docker.run_container("db", "--network back --ip 10.70.0.9 --publish 9000:81");
    let _server = NamedServer::start(&db, 81, "server");

    let report = Connection::new(&app, "app 10.70.0.9:81").traced_as("app db:81").assert_works(&site.shell);
    assert_eq!(report["steps"][0]["text"], "the DNS server 127.0.0.11 resolves db to 10.70.0.9");
    let isolation = Outage::after("docker network disconnect back app; docker network connect bridge app")
        .cause("firewall", &["Docker on the host", "-j DROP"]);
    isolation.check(&site.shell, &Connection::new(&app, "app 10.70.0.9:81"));

    let user_rule = Outage::after("iptables -I DOCKER-USER -i uplink -p tcp --dport 80:81 -j DROP")
        .cause("firewall", &["-A DOCKER-USER -i uplink"])
        .closes(&[Tcp4]);
    let report = site.check("198.51.100.2 198.51.100.1:9000", &user_rule);
    assert!(report["steps"].to_string().contains("redirected to db (10.70.0.9:81)"), "{report}");
    user_rule.assert_traced(&site.shell, &site.connection(INBOUND));
    docker.command("rm --force app db");
}

#[test]
fn a_container_of_netavark_is_found_by_its_name() {
    let podman = Podman::with_netavark(Box::new(Host::with_root(&Root::with_podman())));
    let shell = Shell::with_runner(&podman, |script| podman.try_shell(script));
    podman.command("network create --disable-dns --subnet 10.70.0.0/24 back");
    let db = podman.run_container("db", "--network back --ip 10.70.0.9");
    let server = NamedServer::start(&db, 81, "server");
    let connection = Connection::new(&podman, "host 10.70.0.9:81").traced_as("host db:81");
    connection.assert_works(&shell);

    drop(server);
    let outage = Outage::default().cause("server", &["no server listens on port 81/tcp in db"]);
    outage.assert_traced(&shell, &connection);
    outage.assert_status(&shell);
    podman.remove_container("db");
}
