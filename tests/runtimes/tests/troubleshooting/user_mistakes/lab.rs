//! A host with an engine, on which a mistake is made, traced and corrected.

use cnm_runtime_tests::{Docker, Machine, Podman};
use cnm_tests::connectivity::{NamedServer, ask};
use cnm_tests::trace::Shell;
use cnm_tests::{DnsReply, FakeDnsServer, Finished, Firewalld, Host, OUTSIDE, Root, Running, Sandbox, try_eventually};
use serde_json::Value;

use super::{Container, Mistake, remedy};

/// The machine outside has this second address, from a range that Docker likes to use.
const OFFICE: &str = "172.28.5.5";

/// Defines the command `sysctl`, which the root file system with Docker 28 lacks.
const SYSCTL: &str = r#"sysctl() { busybox sysctl "$@"; }"#;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Engine {
    Docker,
    Podman,
}

/// The programs that a host has beside its engine.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum HostKind {
    #[default]
    Plain,
    Firewalld,
    Resolved,
    /// Like Ubuntu.
    ResolvedAndUfw,
}

enum Runtime {
    Docker(Docker),
    Podman(Podman),
}

/// The machine outside has a web server, and is the host's DNS server. It knows only `www.example.com`.
pub(super) struct Lab {
    _dns_server: FakeDnsServer,
    _resolved: Option<Running>,
    _firewalld: Option<Firewalld>,
    outside: Sandbox,
    runtime: Runtime,
}

/// A mistake while it is being corrected.
pub(super) struct Attempt<'a> {
    lab: &'a Lab,
    pub(super) to: String,
    pub(super) networks: Vec<(String, String)>,
    pub(super) containers: Vec<Container>,
    pub(super) host_server: Option<String>,
    from: &'static str,
    pod: Option<&'static str>,
    udp_server: Option<NamedServer>,
}

impl Lab {
    pub(super) fn start(engine: Engine, kind: HostKind) -> Self {
        let root = if engine == Engine::Docker { Root::with_docker() } else { Root::with_podman() };
        let host = Box::new(Host::with_root(&root));
        let outside = host.outside();
        outside.run(&format!("ip address add {OFFICE}/32 dev lo"));
        let dns_server = outside.start_dns_server_with(|name, is_ipv4| match name {
            "www.example.com" if is_ipv4 => DnsReply::Address(OUTSIDE[0].parse().expect("an address")),
            "www.example.com" => DnsReply::Empty,
            _ => DnsReply::NoName,
        });
        host.write_file("/etc/resolv.conf", format!("nameserver {}\n", OUTSIDE[0]));
        host.write_file("/etc/hosts", "127.0.0.1 localhost\n");
        let upstream = OUTSIDE[0].parse().expect("an address");
        let resolved =
            matches!(kind, HostKind::Resolved | HostKind::ResolvedAndUfw).then(|| host.start_resolved(upstream));
        let firewalld = (kind == HostKind::Firewalld).then(|| Firewalld::start(&host));
        if kind == HostKind::ResolvedAndUfw {
            host.run("ufw --force enable");
        }
        let runtime = match engine {
            Engine::Docker => Runtime::Docker(Docker::start(host)),
            Engine::Podman => Runtime::Podman(Podman::with_netavark(host)),
        };

        let lab = Self { _dns_server: dns_server, _resolved: resolved, _firewalld: firewalld, outside, runtime };
        lab.machine().shell("ip netns exec outside busybox httpd -p 80 -h /etc");
        lab
    }

    fn machine(&self) -> &Machine {
        match &self.runtime {
            Runtime::Docker(docker) => docker,
            Runtime::Podman(podman) => podman,
        }
    }

    /// Runs a script that may use the commands `cnm` and `engine`, and the engine's own command.
    fn try_run(&self, script: &str) -> Finished {
        let functions = match &self.runtime {
            Runtime::Docker(_) => r#"engine() { docker "$@"; }; image=busybox"#.to_owned(),
            Runtime::Podman(podman) => {
                format!(r#"{}; engine() {{ podman "$@"; }}; image=local/busybox"#, podman.shell_function())
            }
        };
        let machine = self.machine();
        Shell::with_runner(machine, |script| machine.try_shell(script))
            .try_run(&format!("{functions}\n{SYSCTL}\n{script}"))
    }

    pub(super) fn run(&self, script: &str) -> Result<String, String> {
        let output = self.try_run(script);
        if output.status.success() { Ok(output.text()) } else { Err(format!("{script}: {}", output.error_text())) }
    }

    /// Makes a mistake, traces it, and applies the remedy. The error says what has gone wrong.
    pub(super) fn check(&self, mistake: &Mistake) -> Result<(), String> {
        self.with_mistake(mistake, |attempt| attempt.correct(mistake).map(drop))
    }

    /// Makes a mistake, which may have several causes, and applies remedies until the connection works.
    pub(super) fn follow_remedies(&self, mistake: &Mistake) -> Result<(), String> {
        self.with_mistake(mistake, |attempt| attempt.follow_remedies())
    }

    pub(super) fn with_mistake(
        &self,
        mistake: &Mistake,
        correct: impl FnOnce(&mut Attempt<'_>) -> Result<(), String>,
    ) -> Result<(), String> {
        let networks = mistake.networks.iter().map(|(name, options)| ((*name).to_owned(), (*options).to_owned()));
        let mut attempt = Attempt {
            lab: self,
            from: mistake.from,
            pod: mistake.pod,
            to: mistake.to.to_owned(),
            networks: networks.collect(),
            containers: mistake.containers.clone(),
            host_server: mistake.host_server.map(str::to_owned),
            udp_server: None,
        };
        let result = attempt.make(mistake).and_then(|()| correct(&mut attempt));
        attempt.remove_all()?;
        self.run(mistake.clean_up)?;
        result.map_err(|error| format!("{mistake:?}: {error}"))
    }
}

impl Attempt<'_> {
    fn make(&mut self, mistake: &Mistake) -> Result<(), String> {
        self.create_all()?;
        if self.to.contains("IP") {
            self.to = self.to.replace("IP", &self.list_web_addresses()?.pop().unwrap_or_default());
        }
        self.run(&mistake.damage)
    }

    fn follow_remedies(&mut self) -> Result<(), String> {
        const MAX_REMEDIES: usize = 8;
        // The remedies that are still in effect.
        let mut followed = Vec::new();
        for _ in 0..MAX_REMEDIES {
            let report = self.trace()?;
            match (report["verdict"] == "reached", self.connect()) {
                (true, Ok(())) => return Ok(()),
                (false, Err(_)) => {}
                (_, real) => return Err(format!("after {followed:?}, the client says {real:?}, but: {report:#}")),
            }
            let advice = report["cause"]["advice"].as_str().unwrap_or_default().to_owned();
            if advice.is_empty() || followed.contains(&advice) {
                return Err(format!("after {followed:?}, there is no new remedy: {report:#}"));
            }

            let definitions = format!("{:?} {:?}", self.networks, self.containers);
            remedy::apply(self, &advice).map_err(|error| format!("the remedy {advice:?} fails: {error}"))?;
            if definitions != format!("{:?} {:?}", self.networks, self.containers) {
                // New containers lack what a command has done to the old ones.
                followed.retain(|old: &String| !old.starts_with("docker ") && !old.starts_with("podman "));
            }
            followed.push(advice);
            self.wait_for_servers()?;
        }
        Err(format!("the connection still fails after {followed:?}"))
    }

    /// Waits until each running container listens. A remedy may have started it just now.
    fn wait_for_servers(&self) -> Result<(), String> {
        for Container { name, listens_on, .. } in &self.containers {
            let status = self.lab.run(&format!("engine inspect --format '{{{{.State.Status}}}}' {name}"))?;
            if let Some(address) = listens_on.as_ref().filter(|_| status.trim() == "running") {
                try_eventually(|| self.run(&format!("engine exec {name} busybox netstat -ltn | grep -w {address}")))?;
            }
        }
        Ok(())
    }

    /// Traces the connection, and applies the remedy. Returns the remedy.
    pub(super) fn correct(&mut self, mistake: &Mistake) -> Result<String, String> {
        // The C library may prefer one replica, so the connection need not ever fail.
        if !mistake.fails_sometimes && self.connect().is_ok() {
            return Err("the real connection works".into());
        }

        let report = self.trace()?;
        let text = report["cause"]["text"].as_str().unwrap_or_default();
        if report["verdict"] != "dropped" || !mistake.words.iter().all(|word| text.contains(word)) {
            return Err(format!("the cause is not named: {report:#}"));
        }
        let advice = report["cause"]["advice"].as_str().ok_or(format!("there is no remedy: {report:#}"))?;

        remedy::apply(self, advice).map_err(|error| format!("the remedy {advice:?} fails: {error}"))?;
        self.wait_for_connection().map_err(|error| format!("the remedy {advice:?} does not help: {error}"))?;
        self.run(mistake.check).map_err(|error| format!("the remedy {advice:?} does harm: {error}"))?;
        let report = self.trace()?;
        if report["verdict"] != "reached" {
            return Err(format!("it works after {advice:?}, but: {report:#}"));
        }
        Ok(advice.to_owned())
    }

    pub(super) fn wait_for_connection(&self) -> Result<(), String> {
        try_eventually(|| self.connect())
    }

    /// Checks that the container `bystander` runs, and reaches neither `web` nor the connection's server.
    pub(super) fn check_bystander(&self) -> Result<(), String> {
        let mut servers = vec![self.to.clone()];
        if self.containers.iter().any(|container| container.name == "web") {
            servers = self.list_web_addresses()?;
        }
        for server in servers {
            let fetch = format!("timeout 2 busybox wget -q -O /dev/null http://{server}/hosts || echo refused");
            if self.lab.run(&format!("engine exec bystander busybox sh -c 'busybox {fetch}'"))?.trim() != "refused" {
                return Err(format!("the bystander reaches {server}"));
            }
        }
        Ok(())
    }

    fn list_web_addresses(&self) -> Result<Vec<String>, String> {
        let format = "{{range .NetworkSettings.Networks}}{{.IPAddress}} {{end}}";
        let addresses = self.lab.run(&format!("engine inspect --format '{format}' web"))?;
        let addresses = Vec::from_iter(addresses.split_whitespace().map(str::to_owned));
        if addresses.is_empty() { Err("web has no address".into()) } else { Ok(addresses) }
    }

    pub(super) fn run(&self, script: &str) -> Result<(), String> {
        self.lab.run(script).map(drop)
    }

    /// Creates the networks, the containers and the host's server.
    pub(super) fn create_all(&mut self) -> Result<(), String> {
        for (name, options) in &self.networks {
            self.run(&format!("engine network create {options} {name}"))?;
        }
        let group = self.lab.machine().control_group();
        if let Some(options) = self.pod {
            let infra = "--infra-image $image --infra-command 'sleep 9999' --share net --share-parent=false";
            self.run(&format!("engine pod create --cgroup-parent={group} {infra} {options}"))?;
        }
        for Container { name, options, listens_on } in &self.containers {
            let command = listens_on.as_ref().map_or("sleep 9999".into(), |port| format!("httpd -f -h /etc -p {port}"));
            self.run(&format!(
                "engine run --detach --cgroup-parent={group} --stop-signal KILL --env RES_OPTIONS=timeout:2 \
                 --name {name} {options} $image {command}"
            ))?;
            if let Some(address) = listens_on {
                try_eventually(|| self.run(&format!("engine exec {name} busybox netstat -ltn | grep -w {address}")))?;
            }
        }
        // cnm's driver adds a container's names after the start. `cnm check` waits for that.
        for (name, _) in self.networks.iter().filter(|(_, options)| options.contains("cnm-overlay")) {
            self.containers
                .iter()
                .try_for_each(|container| self.run(&format!("cnm check {name} {}", container.name)))?;
        }
        if let Some(address) = &self.host_server {
            self.run(&format!("busybox httpd -f -h /etc -p {address} >/dev/null 2>&1 & echo $! >/run/server.pid"))?;
            try_eventually(|| self.run(&format!("ss -Hltn | grep {address}")))?;
        }
        if self.to.ends_with("/udp") {
            let web = match &self.lab.runtime {
                Runtime::Docker(docker) => docker.container("web"),
                Runtime::Podman(podman) => podman.container("web"),
            };
            self.udp_server = Some(NamedServer::start(&web, 53, "server"));
        }
        Ok(())
    }

    pub(super) fn remove_all(&mut self) -> Result<(), String> {
        self.udp_server = None;
        // A container that has joined another one's network namespace must go first.
        for Container { name, .. } in self.containers.iter().rev() {
            self.run(&format!("engine rm --force {name}"))?;
        }
        if self.pod.is_some() {
            self.run("engine pod rm --all --force --time 0")?;
        }
        self.run("engine network prune --force; if test -e /run/server.pid; then kill $(cat /run/server.pid); fi")?;
        self.run("rm -f /run/server.pid")
    }

    /// Opens the real connection once.
    fn connect(&self) -> Result<(), String> {
        if let Some(server) = self.to.strip_suffix("/udp") {
            let reply = ask(&self.lab.outside, server.parse().expect("an address"), true);
            return if reply.starts_with("server ") { Ok(()) } else { Err(reply) };
        }
        let client = match self.from {
            "host" => String::new(),
            // The machine's other address is the default.
            OFFICE => "ip -n outside route replace 198.51.100.1 dev eth0 src 172.28.5.5; ip netns exec outside".into(),
            from if from == OUTSIDE[0] => "ip -n outside route flush 198.51.100.1; ip netns exec outside".into(),
            service if service.contains('/') => format!("engine exec {}-1", service.replace('/', "-")),
            container => format!("engine exec {container}"),
        };
        if !self.to.contains(':') {
            return self.run(&format!("{client} busybox ping -c 1 -W 2 {}", self.to));
        }
        self.run(&format!("{client} busybox timeout 4 busybox wget -q -O /dev/null http://{}/hosts", self.to))
    }

    pub(super) fn trace(&self) -> Result<Value, String> {
        let output = self.lab.try_run(&format!("cnm trace --json {} {}", self.from, self.to));
        serde_json::from_slice(&output.stdout).map_err(|_| output.error_text())
    }
}
