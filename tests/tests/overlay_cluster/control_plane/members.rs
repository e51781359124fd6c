//! Hosts in a LAN that are set up as a user would do it: by `cnm cluster`, with their files in the usual places.

use std::net::IpAddr;
use std::ops::Deref;

use cnm_tests::{Finished, Host, Lan, Running, Sandbox, eventually};
use serde_json::Value;

/// A host without systemd, whose `/etc` can be changed.
pub(crate) struct Member {
    /// Must be declared before `host`, so that the agent ends before its namespaces.
    agent: Option<Running>,
    host: Host,
    name: String,
}

impl Deref for Member {
    type Target = Host;

    fn deref(&self) -> &Host {
        &self.host
    }
}

impl Member {
    /// Creates the host `hN`. It has no interface yet.
    pub(crate) fn new(number: u8) -> Self {
        let host = Host::new();
        host.run("rm -f /etc/overlay-agent.toml");
        host.write_file("/etc/resolv.conf", "nameserver 127.0.0.1\n");
        Self { agent: None, host, name: format!("h{number}") }
    }

    /// Returns the host `hN` at `10.1.2.(9 + N)`. The first one has created the LAN.
    pub(crate) fn in_lan(lan: &Lan, number: u8) -> Self {
        let member = Self::new(number);
        lan.connect(&member, 9 + number);
        member.run("ip route add default via 10.1.2.1");
        member
    }

    /// Runs `cnm`, which may fail.
    pub(crate) fn try_cnm(&self, line: &str) -> Finished {
        self.try_run(&format!("{} {line}", self.plugins().program("cnm").display()))
    }

    #[track_caller]
    pub(crate) fn cnm(&self, line: &str) -> String {
        self.try_cnm(line).expect_success()
    }

    /// Runs `cnm`, which must exit with 1. Returns all that it prints.
    #[track_caller]
    pub(crate) fn cnm_fails(&self, line: &str) -> String {
        let finished = self.try_cnm(line);
        let text = finished.text() + &finished.error_text();
        assert_eq!(finished.status.code(), Some(1), "cnm {line}: {text}");
        text
    }

    /// Returns what `cnm --json` prints, whatever its exit status is.
    pub(crate) fn cnm_json(&self, line: &str) -> Value {
        serde_json::from_str(&self.try_cnm(&format!("--json {line}")).text()).unwrap_or_default()
    }

    /// Starts the agent, as `cnm cluster` asks the user to.
    pub(crate) fn start_agent(&mut self) {
        let script = format!("hostname {}; exec {}", self.name, self.plugins().program("overlay-agent").display());
        self.agent = Some(self.host.start("unshare", &["--uts", "sh", "-c", &format!("{script} 2>>/run/agent.log")]));
        eventually("the agent answers", || self.cnm_json("overlay").get("hosts").cloned().ok_or_else(String::new));
    }

    /// Returns the agent, unless it has ended.
    pub(crate) fn agent(&self) -> Option<&Running> {
        self.agent.as_ref().filter(|agent| agent.is_running())
    }

    pub(crate) fn kill_agent(&mut self) {
        self.agent = None;
    }

    /// Waits until the agent's log has `words`.
    #[track_caller]
    pub(crate) fn wait_for_log(&self, words: &str) {
        eventually(&format!("{} logs {words:?}", self.name), || {
            match self.read_file("/run/agent.log").unwrap_or_default() {
                log if log.contains(words) => Ok(()),
                log => Err(log),
            }
        });
    }

    /// Waits until `cnm` prints `words`, whatever its exit status is.
    #[track_caller]
    pub(crate) fn wait_for_output(&self, line: &str, words: &str) {
        eventually(&format!("cnm {line} prints {words:?}"), || match self.try_cnm(line).text() {
            text if text.contains(words) => Ok(()),
            text => Err(text),
        });
    }

    /// Runs `cnm cluster rm` for a host whose agent has ended. That host answers no pings meanwhile, as if it were off.
    pub(crate) fn remove_host(&self, other: &Self) {
        other.run(
            "nft add table inet off ; add chain inet off output { type filter hook output priority 0 ; policy drop ; }",
        );
        self.wait_for(&other.name, "down", true);
        self.cnm(&format!("cluster rm {}", other.name));
        other.run("nft delete table inet off");
    }

    /// Joins the cluster of another host, and waits for it.
    pub(crate) fn join(&mut self, other: &Self) {
        self.cnm(&format!("cluster join {}", other.cnm("cluster token")));
        self.start_agent();
        self.wait_for(&other.name, "alive", true);
        other.wait_for(&self.name, "alive", true);
    }

    /// Waits until a field of another host in `cnm cluster ls` has a value. All fields of an unknown host are null.
    #[track_caller]
    pub(crate) fn wait_for(&self, name: &str, field: &str, value: impl Into<Value>) {
        let value = value.into();
        eventually(&format!("{} lists {name} with {field} = {value}", self.name), || {
            let hosts = self.cnm_json("cluster ls");
            let host = hosts.as_array().into_iter().flatten().find(|host| host["name"] == name);
            let is_equal = hosts.is_array() && host.map_or(&Value::Null, |host| &host[field]) == &value;
            if is_equal { Ok(()) } else { Err(hosts.to_string()) }
        });
    }

    /// Waits until `cnm network ls` lists a network.
    #[track_caller]
    pub(crate) fn wait_for_network(&self, name: &str) {
        eventually(&format!("{} lists {name}", self.name), || {
            let names = self.cnm("network ls --format {{.Name}}");
            if names.lines().any(|line| line == name) { Ok(()) } else { Err(names) }
        });
    }

    /// Connects a new container. Returns it with its address.
    #[track_caller]
    pub(crate) fn connect(&self, network: &str, name: &str) -> (Sandbox, IpAddr) {
        self.wait_for_network(network);
        let sandbox = self.sandbox(name);
        let result: Value = serde_json::from_str(&self.cnm(&format!("--json connect {network} {name}"))).expect("JSON");
        let address = result["ips"][0]["address"].as_str().and_then(|address| address.split('/').next());
        (sandbox, address.and_then(|address| address.parse().ok()).expect("an address"))
    }

    /// Waits until `cnm status` has exit status 0.
    #[track_caller]
    pub(crate) fn wait_for_no_problems(&self) {
        eventually(&format!("{} has no problems", self.name), || match self.try_cnm("status") {
            finished if finished.status.success() => Ok(()),
            finished => Err(finished.text() + &finished.error_text()),
        });
    }

    /// Waits until `cnm` fails, and prints all these words.
    #[track_caller]
    pub(crate) fn wait_for_problem(&self, line: &str, words: &[&str]) {
        eventually(&format!("cnm {line} reports {words:?}"), || {
            let finished = self.try_cnm(line);
            let text = finished.text() + &finished.error_text();
            if !finished.status.success() && words.iter().all(|word| text.contains(word)) { Ok(()) } else { Err(text) }
        });
    }
}

/// Creates two hosts in a cluster, and their LAN. Drop the LAN first.
pub(crate) fn two_members() -> (Member, Member, Lan) {
    let mut first = Member::new(1);
    let lan = Lan::new(&first);
    first.cnm("cluster init");
    first.start_agent();
    let mut second = Member::in_lan(&lan, 2);
    second.join(&first);
    (first, second, lan)
}

/// Creates two hosts in a cluster that have only these addresses.
pub(crate) fn public_members(addresses: [&str; 2]) -> (Member, Member, Lan) {
    let mut first = Member::new(1);
    let lan = Lan::new(&first);
    let mut second = Member::in_lan(&lan, 2);
    for (host, address) in [&first, &second].into_iter().zip(addresses) {
        let (flag, default) = if address.contains(':') { ("nodad", "::/0") } else { ("", "0.0.0.0/0") };
        host.run("ip address flush dev eth0 scope global");
        host.run(&format!("ip address add {address} dev eth0 {flag}"));
        host.run(&format!("ip route replace {default} dev eth0"));
    }

    first.cnm("cluster init");
    first.start_agent();
    second.join(&first);
    (first, second, lan)
}

/// Connects two hosts by the interfaces `private0`, with the addresses 172.30.0.1 and 172.30.0.2.
pub(crate) fn add_private_link(first: &Host, second: &Host) {
    first.run(&format!("ip link add private0 type veth peer name private0 netns {}", second.net_path()));
    for (host, last) in [(first, 1), (second, 2)] {
        host.ip_batch(&[format!("address add 172.30.0.{last}/24 dev private0"), "link set private0 up".into()]);
    }
}

/// Waits until a container answers the pings of another one.
#[track_caller]
pub(crate) fn wait_until_reached(from: &Sandbox, to: IpAddr, when: &str) {
    eventually(when, || if from.ping(to) { Ok(()) } else { Err(format!("{} does not reach {to}", from.label())) });
}
