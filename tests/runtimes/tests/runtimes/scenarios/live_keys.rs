//! Changes each key that reaches running containers, in each kind of file, by `cnm network update` and by an editor.

use std::net::TcpStream;
use std::time::Duration;

use cnm_runtime_tests::{Docker, Machine, Podman, RootlessPodman};
use cnm_tests::cluster::{Agents, Cluster, Family, Plan};
use cnm_tests::connectivity::allow_lists::Surroundings;
use cnm_tests::{Host, Namespace, Root, eventually};

use crate::overlay::start_agent;

const PUBLISHED: &str = "10.1.2.10:8080";

/// A key, a value that refuses a connection, and a value that allows it. In the file, `edit` turns one into the other.
struct Key {
    name: &'static str,
    values: [&'static str; 2],
    edit: [&'static str; 2],
}

const ALLOW_TO: Key = Key { name: "allowTo", values: ["10.1.2.20:81", "10.1.2.20:80"], edit: [":81", ":80"] };
const ALLOW_FROM: Key = Key { name: "allowFrom", values: ["10.1.2.29", "10.1.2.20"], edit: [".29\"", ".20\""] };
const ACCEPT: Key = Key { name: "acceptPublishedPorts", values: ["false", "true"], edit: ["false", "true"] };
const PEERS: Key =
    Key { name: "peers", values: ["10.1.2.10,10.1.2.29", "10.1.2.10,10.1.2.20"], edit: [".29\"", ".20\""] };

/// A host with the network `box`.
struct Site<'a> {
    host: &'a Host,
    cnm: &'a dyn Fn(&str) -> String,
}

fn connects(client: &Namespace, server: &str) -> bool {
    client.enter(|| TcpStream::connect_timeout(&server.parse().expect("an address"), Duration::from_secs(2)).is_ok())
}

impl Site<'_> {
    /// Leaves the key with the value that allows the connection.
    fn assert_follows(&self, key: &Key, client: &Namespace, server: &str) {
        let Key { name, values: [refusing, allowing], edit: [to_refuse, to_allow] } = *key;
        for (value, is_open) in [(refusing, false), (allowing, true)] {
            (self.cnm)(&format!("network update box -o {name}={value}"));
            assert_eq!(connects(client, server), is_open, "{name}={value}");
        }

        let file = (self.cnm)("inspect box --format {{.File}}");
        for (old, new, is_open) in [(to_allow, to_refuse, false), (to_refuse, to_allow, true)] {
            let content = self.host.read_file(file.trim()).expect("the network's file");
            let (start, rest) = content.split_at(content.rfind(&format!("\"{name}\"")).expect("the key"));
            self.host.write_file(file.trim(), start.to_owned() + &rest.replacen(old, new, 1));
            (self.cnm)("repair");
            assert_eq!(connects(client, server), is_open, "{name} with {new}");
        }
    }

    /// `app` publishes its port 80.
    fn assert_firewall_follows(&self, around: &Surroundings, app: &Namespace) {
        let _server = app.echo_on(80);
        self.host.run("iptables -P FORWARD DROP");
        self.assert_follows(&ACCEPT, &around.lan.station, PUBLISHED);
        self.assert_follows(&ALLOW_FROM, &around.lan.station, PUBLISHED);
        self.assert_follows(&ALLOW_TO, app, "10.1.2.20:80");

        (self.cnm)("network update box --unset allowTo --unset allowFrom");
        assert!(connects(app, "10.1.2.1:80") && connects(&around.lan.router, PUBLISHED));
        (self.cnm)("status");
    }
}

mod cnm_only {
    use super::*;

    #[test]
    fn in_a_file_of_cnm() {
        let host = Machine::with_programs(&[]);
        let around = Surroundings::new(&host);
        let cnm = |line: &str| host.try_cnm(&[("NETCONFPATH", "/run/conf")], line).expect_success();
        let app = host.sandbox("app");
        cnm("create box");
        cnm("connect box app -p 8080:80");
        Site { host: &host, cnm: &cnm }.assert_firewall_follows(&around, &app);
    }

    #[test]
    fn in_hand_written_files() {
        const OVERLAY: &str = r#""type": "vxlan-overlay", "vni": 95, "peers": ["10.1.2.10", "10.1.2.11"],
            "isDefaultGateway": true, "ipMasq": true, "ipam": {"type": "host-local", "subnet": "10.95.0.0/16"}"#;
        let list = format!(r#""plugins": [{{{OVERLAY}}}]"#);
        for (file, keys) in [("box.conf", OVERLAY), ("box.conflist", &list)] {
            let host = Machine::with_programs(&[]);
            let around = Surroundings::new(&host);
            let peer = &around.lan.station;
            peer.ip_batch(&[
                "link add vx up type vxlan id 95 remote 10.1.2.10 dstport 4789",
                "addr add 10.95.20.2/16 dev vx",
            ]);
            host.write_file(
                &format!("/run/conf/{file}"),
                format!(r#"{{"cniVersion": "1.0.0", "name": "box", {keys}}}"#),
            );
            let try_cnm = |line: &str| host.try_cnm(&[("NETCONFPATH", "/run/conf")], line);
            let site = Site { host: &host, cnm: &|line| try_cnm(line).expect_success() };
            let app = host.sandbox("app");
            assert!(try_cnm("connect box app").error_text().contains("without hostPrefix"));
            assert!(try_cnm("status").text().contains("without hostPrefix"));
            let _ = try_cnm("connect box app --args IgnoreUnknown=1;IP=10.95.0.2").expect_success();

            site.assert_follows(&PEERS, &app, "10.95.20.2:80");
            assert!(try_cnm("update box --remove peers=10.1.2.10").error_text().contains("not among the peers"));
            if file.ends_with("list") {
                site.assert_follows(&ALLOW_TO, &app, "10.1.2.20:80");
            }
        }
    }
}

mod slow {
    use super::*;

    mod main_path {
        use super::*;

        #[test]
        fn in_podmans_file() {
            let _service;
            let podman = Podman::with_netavark(Box::new(Host::with_root(&Root::with_podman())));
            let around = Surroundings::new(&podman);
            let cnm = |line: &str| podman.try_cnm(&[], line).expect_success();
            podman.command("network create -d cnm-bridge --label cnm.allowTo=none box");
            let app = podman.run_container("app", "--network box -p 8080:80");
            Site { host: &podman, cnm: &cnm }.assert_firewall_follows(&around, &app);

            // The API service does not notice an editor that writes in place.
            cnm("network update box -o allowTo=10.1.2.20:80");
            drop(podman.run_container("peer", "--network box"));
            _service = podman.start_command("system service --time 0 unix:///run/api.sock");
            let remote = |line: &str| podman.try_shell(&format!("podman --url unix:///run/api.sock {line}"));
            eventually("the service has read the network", || match remote("network inspect box") {
                inspected if inspected.status.success() => Ok(()),
                failed => Err(failed.error_text()),
            });
            let file = cnm("inspect box --format {{.File}}");
            podman.write_file(file.trim(), podman.read_file(file.trim()).unwrap().replace(":80", ":81"));
            cnm("repair");
            let _ = remote("restart --time 0 peer").expect_success();
            assert!(!connects(&app, "10.1.2.20:80"));
        }
    }

    #[test]
    fn in_rootless_podmans_file() {
        let podman = RootlessPodman::new();
        let _around = Surroundings::new(&podman);
        let try_cnm = |line: &str| podman.try_run_as_user(&format!("/opt/cni/bin/cnm {line}"));
        podman.command("network create -d cnm-bridge box");
        podman.command("run -d --name app --network box local/busybox sleep 1000");
        let pid = podman.command("inspect --format {{.State.Pid}} app").trim().parse().expect("a process id");
        let site = Site { host: &podman, cnm: &|line| try_cnm(line).expect_success() };
        site.assert_follows(&ALLOW_TO, &podman.sandbox_of_process("app", pid), "10.1.2.20:80");
        assert!(try_cnm("update box -o allowFrom=none").error_text().contains("hides the client"));
    }

    /// The key concerns only ingress ports, so the client asks a host without the container.
    #[test]
    fn in_the_file_of_dockers_driver() {
        let cluster = Cluster::build(Plan::hosts(2).switched().root(&Root::with_docker()));
        let _configured = Agents::configure(&cluster);
        let mut agents = Vec::new();
        let hosts = Vec::from_iter(cluster.hosts().map(|host| Docker::start(&**host)));
        for docker in &hosts {
            agents.push(start_agent(docker));
            let options = "--subnet 10.94.0.0/16 -o ingress";
            docker.command(&format!("network create -d cnm-overlay --ipam-driver cnm-overlay {options} box"));
        }
        let app = hosts[1].run_container("app", "--network box -p 8080:80");
        let _server = app.echo_on(80);
        let docker = &hosts[0];
        let port = format!("{}:8080", cluster.host(1).address(Family::V4, 0));
        eventually("the port is open", || if connects(cluster.outside(), &port) { Ok(()) } else { Err(port.clone()) });
        docker.run("iptables -P FORWARD DROP");
        Site { host: docker, cnm: &|line| docker.cnm(line) }.assert_follows(&ACCEPT, cluster.outside(), &port);

        assert!(docker.try_cnm(&[], "update box -o allowTo=none").error_text().contains("cannot be enforced"));

        // Docker shows a network's labels to the driver only after it has created the network.
        let options = "--subnet 10.95.0.0/16 --label cnm.allowTo=none";
        docker.command(&format!("network create -d cnm-overlay --ipam-driver cnm-overlay {options} labelled"));
        let refused = docker.try_command("run --rm --network labelled busybox true").error_text();
        assert!(refused.contains("the label cnm.allowTo"), "{refused}");
    }
}
