//! The outages of `cnm trace` that need a real firewall program or container engine. Each program starts only once.

use cnm_runtime_tests::{Docker, Podman};
use cnm_tests::connectivity::NamedServer;
use cnm_tests::trace::Probe::{Out4, Tcp4, Tcp6, Udp4, Udp6};
use cnm_tests::trace::site::{BRIDGE, INBOUND, INBOUND6, Site, TO_HOST};
use cnm_tests::trace::{Connection, Outage, Shell};
use cnm_tests::{Firewalld, Host, OUTSIDE, Root};

#[test]
fn ufw_is_named_and_the_advice_opens_the_connection() {
    let host = Host::with_root(&Root::debian_13());
    let site = Site::new(Shell::new(&host), BRIDGE);
    site.assert_works(TO_HOST);

    let default_policy = Outage::after("ufw --force enable; cnm repair")
        .cause(
            "firewall",
            &["ufw on the host", "FORWARD", "ufw route allow from 198.51.100.2 to 10.80.0.3 port 80 proto tcp"],
        )
        .closes(&[Tcp4, Tcp6, Udp4, Udp6]);
    let report = site.check(INBOUND, &default_policy);
    site.shell.run(report["cause"]["advice"].as_str().expect("advice"));
    site.assert_works(INBOUND);

    let input_policy =
        Outage::default().cause("firewall", &["INPUT", "ufw allow from 10.80.0.2 to 10.80.0.1 port 5432"]);
    let report = input_policy.assert_traced(&site.shell, &site.connection(TO_HOST));
    site.shell.run(report["cause"]["advice"].as_str().expect("advice"));
    site.assert_works(TO_HOST);

    site.shell.run("ufw route allow to any port 80 proto tcp");
    let deny_rule = Outage::after("ufw route prepend deny to any port 80 proto tcp from 2001:db8:51::2")
        .cause("firewall", &["ufw on the host", "ufw6-user-forward", "ufw route prepend allow"])
        .closes(&[Udp4, Udp6]);
    let report = site.check(INBOUND6, &deny_rule);
    site.shell.run(report["cause"]["advice"].as_str().expect("advice"));
    site.assert_works(INBOUND6);
}

#[test]
fn the_zones_and_strict_forward_ports_of_firewalld_are_named() {
    let host = Host::with_root(&Root::debian_13());
    let _firewalld = Firewalld::start(&host);
    let site = Site::new(Shell::new(&host), BRIDGE);

    host.run("firewall-cmd --add-port=5432/tcp");
    let zone = Outage::after("firewall-cmd --remove-port=5432/tcp")
        .cause("firewall", &["firewalld on the host", "--zone=public", "source address=198.51.100.2 port port=5432"]);
    let report = site.check("198.51.100.2 198.51.100.1:5432", &zone);
    site.shell.run(report["cause"]["advice"].as_str().expect("advice"));
    site.assert_works("198.51.100.2 198.51.100.1:5432");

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
    // Docker's server forwards a query with its id, so the copy looks like the probe.
    let _upstream = site.outside.start_dns_server([192, 0, 2, 80].into());
    docker.write_file("/etc/resolv.conf", "nameserver 198.51.100.2\n");
    docker.command("restart --signal KILL app");
    let app = docker.container("app");
    for _ in 0..10 {
        assert_eq!(site.shell.trace("cnm trace app 127.0.0.11:53/udp")["verdict"], "reached");
    }

    let isolation = Outage::after("docker network disconnect back app; docker network connect bridge app")
        .cause("firewall", &["db is in the network back", "app is in the network bridge"]);
    isolation.check(&site.shell, &Connection::new(&app, "app 10.70.0.9:81"));

    let user_rule = Outage::after("iptables -I DOCKER-USER -i eth0 -p tcp --dport 80:81 -j DROP")
        .cause("firewall", &["-A DOCKER-USER -i eth0"])
        .closes(&[Tcp4]);
    let report = site.check("198.51.100.2 198.51.100.1:9000", &user_rule);
    assert!(report["steps"].to_string().contains("redirected to db (10.70.0.9:81)"), "{report}");
    user_rule.assert_traced(&site.shell, &site.connection(INBOUND));

    let flush = Outage::default().cause("firewall", &["none of Docker's rules", "restart Docker"]);
    site.shell.run("iptables -F; iptables -P FORWARD DROP");
    flush.assert_traced(&site.shell, &Connection::new(&app, "app 198.51.100.2:443"));
    docker.command("rm --force app db");
}

#[test]
fn status_probes_the_interface_by_which_a_docker_container_leaves() {
    let docker = Docker::start(Box::new(Host::with_root(&Root::debian_13())));
    let shell = Shell::with_runner(&docker, |script| docker.try_shell(script));
    let _outside = docker.outside();
    docker.command("network create -d cnm-overlay --ipam-driver cnm-overlay --subnet 10.94.0.0/16 shop");
    let web = docker.run_container("web", "--network shop");
    web.assert_reaches(OUTSIDE[0]);
    let status = shell.status();
    assert_eq!(status.probes_in_state("open"), [Out4], "{status}");

    shell.run(
        "nft 'add table inet guard; add chain inet guard gate { type filter hook forward priority 0; policy drop; }'",
    );
    shell.run("cnm repair");
    web.assert_cannot_reach(OUTSIDE[0]);
    let status = shell.status();
    assert_eq!(status.probes_in_state("closed"), [Out4], "{status}");
    assert!(status.problems.to_string().contains("leave through docker_gwbridge"), "{status}");
    docker.command("rm --force web");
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

#[test]
fn netavarks_rules_are_restored_by_the_advice_after_firewalld_has_lost_them() {
    let host = Box::new(Host::with_root(&Root::debian_13()));
    let outside = host.outside();
    let firewalld = Firewalld::start(&host);
    let podman = Podman::with_netavark(host);
    // Declare firewalld after podman, so that it ends before the host.
    let _firewalld = firewalld;
    let shell =
        Shell::with_runner(&podman, |script| podman.try_shell(&format!("{}; {script}", podman.shell_function())));
    let web = podman.run_container("web", "--publish 8080:80");
    let _servers = [NamedServer::start(&web, 80, "server"), NamedServer::start(&outside, 443, "server")];

    for (connection, damage, words) in [
        (Connection::new(&web, "web 198.51.100.2:443"), "firewall-cmd --reload", "does not trust the network podman"),
        (Connection::new(&outside, INBOUND), "nft delete table inet netavark", "no firewall rule redirects"),
    ] {
        connection.assert_works(&shell);
        shell.run(damage);
        let report = Outage::default().cause("firewall", &[words]).assert_traced(&shell, &connection);
        shell.run(report["cause"]["advice"].as_str().expect("advice"));
        connection.assert_works(&shell);
    }
    podman.remove_container("web");
}

#[test]
fn a_crashed_container_gets_its_logs_and_a_stopped_one_a_start() {
    let docker = Docker::start(Box::new(Host::with_root(&Root::debian_13())));
    let shell = Shell::with_runner(&docker, |script| docker.try_shell(script));
    docker.command("network create shop");
    let _app = docker.run_container("app", "--network shop");
    let _web = docker.run_container("web", "--network shop");
    docker.command("stop --time 0 web");
    let group = docker.control_group();
    shell.run(&format!("docker run --cgroup-parent={group} --name db --network shop busybox sh -c 'exit 3' || :"));

    let crash = Outage::default().cause("name", &["has exited with status 3", "docker logs"]);
    crash.assert_named_in(&shell.trace("cnm trace app db:80"));
    assert_eq!(shell.trace("cnm trace app web:80")["cause"]["advice"], "docker start web");

    // A killed program has the same status as a stopped one.
    shell.run(&format!("docker run --cgroup-parent={group} --name job --network shop busybox sh -c 'exit 137' || :"));
    Outage::default().cause("name", &["status 137", "docker logs"]).assert_named_in(&shell.trace("cnm trace app job"));
    shell.run(&format!("docker run --cgroup-parent={group} --name broken --network shop busybox /missing || :"));
    let failure = Outage::default().cause("name", &["its start has failed", "/missing"]);
    failure.assert_named_in(&shell.trace("cnm trace app broken"));
    docker.command("rm --force app web db job broken");
}

#[test]
fn status_raises_no_alarm_about_podmans_own_networks() {
    let podman = Podman::with_netavark(Box::new(Host::with_root(&Root::debian_13())));
    let shell = Shell::with_runner(&podman, |script| podman.try_shell(script));
    let outside = podman.outside();
    // Debian's podman brings this file, although it uses netavark.
    podman.write_file(
        "/etc/cni/net.d/87-podman-bridge.conflist",
        r#"{"cniVersion": "0.4.0", "name": "podman", "plugins": [{"type": "bridge", "bridge": "cni-podman0",
            "isGateway": true, "ipam": {"type": "host-local", "ranges": [[{"subnet": "10.88.0.0/16"}]]}}]}"#,
    );
    let _app = podman.run_container("app", "");
    podman.command("network create -d cnm-bridge front");
    podman.command("network create --disable-dns back");
    let web = podman.run_container("web", "--network front --network back --publish 8080:80");
    let _server = NamedServer::start(&web, 80, "server");
    Connection::new(&outside, INBOUND).assert_works(&shell);

    let status = shell.status();
    assert!(status.is_success && !status.problems.to_string().contains("podman0"), "{status}");
    assert_eq!(status.probes[&Tcp4]["state"], "open", "{status}");
    podman.remove_container("web");
    podman.remove_container("app");
}
