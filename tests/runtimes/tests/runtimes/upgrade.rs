//! What the upgrade tests of Docker's and podman's drivers have in common: two hosts with systemd run containers with a
//! release, and `cnm install` upgrades one host after the other.

use std::net::{IpAddr, SocketAddr};

use cnm_runtime_tests::Systemd;
use cnm_tests::cluster::AGENT_KEY;
use cnm_tests::connectivity::{Connection, NamedServer, ask_patiently, watch_connections};
use cnm_tests::daemons::list_daemons;
use cnm_tests::{Finished, Host, Lan, Namespace, Plugins, Root, Sandbox, eventually};

/// The links of a host that cnm has not created.
const OTHER_LINKS: [&str; 4] = ["lo", "eth0", "docker0", "docker_gwbridge"];

/// The program that runs the containers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Engine {
    Docker,
    Podman,
}

/// A host with an engine, in the overlay `shop`.
struct EngineHost {
    systemd: Systemd,
    engine: Engine,
    address: IpAddr,
    /// The options that each container of the engine needs.
    run_options: String,
}

/// A running container, with a server on port 80.
struct Container<'a> {
    host: &'a EngineHost,
    name: &'static str,
    address: IpAddr,
    published_port: u16,
    sandbox: Sandbox,
    _server: NamedServer,
}

impl EngineHost {
    /// Installs a release, starts the daemons, and creates the overlay. The host's address is 10.1.2.`number`.
    fn start(host: Host, number: u8, engine: Engine) -> Self {
        Plugins::last_release().copy_to(&host, "/root/old");
        host.plugins().copy_to(&host, "/root/new");
        host.write_file("/etc/overlay-agent.toml", format!("seeds = [\"10.1.2.10\"]\nkey = \"{AGENT_KEY}\"\n"));
        host.run("chmod 600 /etc/overlay-agent.toml");
        let systemd = Systemd::with_engines(host, &format!("h{number}"));
        systemd.run("/root/old/cnm install");
        systemd.run("systemctl start overlay-agent");
        eventually("the agent answers", || match systemd.try_run("cnm overlay") {
            finished if finished.status.success() => Ok(()),
            finished => Err(finished.error_text()),
        });

        let (driver, run_options) = match engine {
            Engine::Docker => {
                systemd.run("systemctl start cnm-overlay.socket docker");
                ("-d cnm-overlay --ipam-driver cnm-overlay", "--dns 169.254.53.53".to_owned())
            }
            Engine::Podman => ("-d overlay", String::new()),
        };
        let host = Self { systemd, engine, address: [10, 1, 2, number].into(), run_options };
        host.command(&format!("import {} busybox", host.systemd.image()));
        host.command(&format!("network create {driver} --subnet 10.94.0.0/16 shop"));
        host
    }

    /// Runs a command of the engine, which must succeed.
    #[track_caller]
    fn command(&self, line: &str) -> String {
        self.try_command(line).expect_success()
    }

    /// Runs a command of the engine, which may fail.
    #[track_caller]
    fn try_command(&self, line: &str) -> Finished {
        let program = match self.engine {
            Engine::Docker => "docker",
            Engine::Podman => "podman",
        };
        self.systemd.try_run(&format!("{program} {line}"))
    }

    #[track_caller]
    fn run_container(&self, name: &'static str, network: &str, published_port: u16) -> Container<'_> {
        let options = format!("--pull=never --stop-timeout=0 {} -p {published_port}:80", self.run_options);
        self.command(&format!("run -d --name {name} --network {network} {options} busybox sleep 600"));
        self.open_container(name, network, published_port)
    }

    /// Starts the server in a running container.
    #[track_caller]
    fn open_container(&self, name: &'static str, network: &str, published_port: u16) -> Container<'_> {
        let inspect = |field: &str| self.command(&format!("container inspect --format {{{{{field}}}}} {name}"));
        let pid = inspect(".State.Pid").trim().parse().expect("a process id");
        let address = inspect(&format!(".NetworkSettings.Networks.{network}.IPAddress"));
        let address = address.trim().parse().expect("an address");
        let sandbox = self.systemd.sandbox_of_process(name, pid);
        let server = NamedServer::start(&sandbox, 80, name);
        Container { host: self, name, address, published_port, sandbox, _server: server }
    }

    #[track_caller]
    fn upgrade(&self) {
        let installed = self.systemd.try_run("/root/new/cnm install");
        let output = installed.expect_success();
        assert_eq!(installed.error_text(), "", "{output}");
        for (name, installed) in [
            ("cnm", "/usr/local/bin/cnm"),
            ("cnm", "/usr/local/libexec/netavark/overlay"),
            ("cnm", "/usr/local/libexec/netavark/cnm-bridge"),
            ("overlay-agent", "/usr/local/bin/overlay-agent"),
            ("cnm-resolver", "/opt/cni/bin/cnm-resolver"),
        ] {
            self.systemd.run(&format!("cmp /root/new/{name} {installed}"));
        }
        eventually("no daemon runs a deleted binary", || match list_daemons(&self.systemd.machine().processes()) {
            daemons if daemons == [("cnm-resolver", false), ("overlay-agent", false)] => Ok(()),
            daemons => Err(format!("{daemons:?}")),
        });
    }

    /// Checks that no link, rule or address of the removed containers and networks is left.
    #[track_caller]
    fn assert_nothing_is_left(&self) {
        eventually("nothing is left", || {
            let mut left = String::new();
            let links = self.systemd.machine().links();
            left.extend(links.iter().map(|link| link.name.as_str()).filter(|name| !OTHER_LINKS.contains(name)));
            let rules = self.systemd.run("nft --stateless list ruleset");
            left.extend(rules.lines().filter(|line| line.contains("10.94.") || line.contains("10.95.")));
            left += &self.systemd.run("find /var/lib/cni /var/lib/cnm -name 10.9[45].*");
            if left.is_empty() { Ok(()) } else { Err(left) }
        });
    }
}

impl Container<'_> {
    /// Returns the connection from another container to this container's address.
    fn connection_from<'a>(&'a self, client: &'a Container<'_>) -> Connection<'a> {
        Connection { client: &client.sandbox, target: (self.address, 80).into(), server: self.name }
    }

    /// Returns the connection from another machine to this container's published port.
    fn published_connection_from<'a>(&'a self, client: &'a Namespace) -> Connection<'a> {
        Connection { client, target: SocketAddr::new(self.host.address, self.published_port), server: self.name }
    }

    /// Checks that this container resolves the server's name, and connects to the server.
    #[track_caller]
    fn assert_finds(&self, server: &Container<'_>) {
        assert_answers(&server.connection_from(self));
        eventually(&format!("{} resolves {}", self.name, server.name), || {
            let response =
                self.host.try_command(&format!("exec {} nslookup -type=a {}", self.name, server.name)).text();
            if response.contains(&format!("Address: {}\n", server.address)) { Ok(()) } else { Err(response) }
        });
    }
}

#[track_caller]
fn assert_answers(connection: &Connection<'_>) {
    eventually(&format!("{connection:?} works"), || match ask_patiently(connection.client, connection.target, false) {
        answer if answer.starts_with(connection.server) => Ok(()),
        answer => Err(answer),
    });
}

/// Upgrades two hosts from a release, while their containers keep their connections, published ports and names. The new
/// drivers then connect further containers, restart an old one, and remove everything.
pub(crate) fn assert_containers_survive_the_upgrade(engine: Engine) {
    let root = match engine {
        Engine::Docker => Root::with_docker(),
        Engine::Podman => Root::with_podman(),
    };
    let [first, second] = [(); 2].map(|()| Host::with_root(&root));
    let lan = Lan::new(&first);
    lan.connect(&second, 11);
    second.run("ip route add default via 10.1.2.1");
    let first = EngineHost::start(first, 10, engine);
    let second = EngineHost::start(second, 11, engine);

    let web = first.run_container("web", "shop", 8080);
    let store = second.run_container("store", "shop", 8080);
    web.assert_finds(&store);
    store.assert_finds(&web);
    // Only podman has a driver for bridges.
    let mut on_bridge = None;
    if engine == Engine::Podman {
        first.command("network create -d cnm-bridge --subnet 10.95.0.0/24 office");
        on_bridge = Some(first.run_container("wiki", "office", 8081));
    }

    let mut connections = vec![web.connection_from(&store), store.connection_from(&web)];
    for container in [&web, &store].into_iter().chain(&on_bridge) {
        connections.push(container.published_connection_from(&lan.station));
    }
    let (mail, failures) = watch_connections(&connections, || {
        first.upgrade();
        let mail = first.run_container("mail", "shop", 8082);
        mail.assert_finds(&store);
        store.assert_finds(&mail);
        second.upgrade();
        mail
    });
    assert!(failures.is_empty(), "{}", failures.join("\n"));

    assert_ne!(mail.address, web.address);
    web.assert_finds(&store);
    store.assert_finds(&web);
    if let Some(wiki) = &on_bridge {
        let printer = first.run_container("printer", "office", 8083);
        printer.assert_finds(wiki);
        wiki.assert_finds(&printer);
    }
    for host in [&first, &second] {
        eventually("cnm status finds no problem", || match host.systemd.try_run("cnm status") {
            finished if finished.status.success() => Ok(()),
            finished => Err(finished.text() + &finished.error_text()),
        });
    }

    drop(store);
    second.command("restart -t 0 store");
    let store = second.open_container("store", "shop", 8080);
    web.assert_finds(&store);
    assert_answers(&store.published_connection_from(&lan.station));

    if on_bridge.take().is_some() {
        first.command("rm --force wiki printer");
        first.command("network rm office");
    }
    drop((web, mail, store));
    for (host, containers) in [(&first, "web mail"), (&second, "store")] {
        host.command(&format!("rm --force {containers}"));
        host.command("network rm shop");
        host.assert_nothing_is_left();
    }
}
