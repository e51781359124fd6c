//! A new host on which one input is tried.

use cnm_tests::{
    Chain, Host, NormalizedState, OUTSIDE, Outcome, Plugins, RandomNames, Running, RuntimeArguments, Sandbox, Snapshot,
    UPLINK, eventually,
};
use serde_json::Value;

use super::input::{Input, Ipam};

/// Parts of the paths of `host-local`'s files that stay after DEL.
const KEPT_FILES: [&str; 5] = ["/run/cnm-forwarding/", "/lock", "/last_reserved_ip.", ".idx", ".ips"];

pub(super) struct Site<'a> {
    /// The DHCP server and the plugin's daemon, which must end before the host is deleted.
    _daemons: Vec<Running>,
    input: &'a Input,
    chain: Chain,
    arguments: RuntimeArguments,
    sandbox: Sandbox,
    outside: Sandbox,
    host: Host,
}

impl<'a> Site<'a> {
    pub(super) fn new(input: &'a Input, plugins: &Plugins) -> Self {
        let host = Host::with_plugins(plugins.clone());
        let outside = host.outside();
        let sandbox = host.sandbox("s0");
        host.run("ip link property add dev eth0 altname lan altname enp130s0f0np0v11");
        // The reference plugins leave the host's new links to duplicate address detection, which delays IPv6.
        host.set_sysctl("net/ipv6/conf/default/accept_dad", "0");
        host.write_file("/run/resolv.conf", "nameserver 192.0.2.55\nsearch a.example b.example\noptions ndots:2\n");
        let arguments = RuntimeArguments {
            container: input.variable("CNI_CONTAINERID"),
            ifname: input.variable("CNI_IFNAME"),
            netns: if input.network.plugin == "host" { host.net_path() } else { sandbox.path().to_owned() },
            args: input.cni_args(),
            capabilities: Value::Null,
        };
        let daemons = if input.network.ipam == Ipam::Dhcp { start_dhcp(&host, &outside) } else { Vec::new() };
        let mut chain = Chain::new(input.file.clone());
        if plugins.directory() != Plugins::under_test().directory() {
            // The reference's `dhcp` never gives up on some inputs.
            chain = chain.with_wrapper("timeout 20");
        }
        Self { _daemons: daemons, input, chain, arguments, sandbox, outside, host }
    }

    pub(super) fn snapshot(&self) -> Snapshot {
        self.host.snapshot_with(&self.sandbox)
    }

    /// Calls ADD. After a failure, calls DEL like a runtime.
    pub(super) fn add(&self) -> Result<Value, Outcome> {
        self.chain.add(&self.host, &self.arguments).inspect_err(|_| {
            // The same input may make DEL fail, too.
            let _ = self.chain.del(&self.host, &self.arguments, None);
        })
    }

    /// Describes the `result`, and the state of the host and the container in the snapshot `added`.
    pub(super) fn describe(&self, result: &Value, added: &Snapshot) -> NormalizedState {
        let mut names = RandomNames::default();
        names.collect(&self.host, std::slice::from_ref(&self.sandbox));
        let mut state = NormalizedState::default();
        state.add_document("ADD of s0", result, &names);
        state.add_snapshot("added", added, &names);
        state.add_order_of_default_routes("added", &self.sandbox);
        state
    }

    /// Returns the host's addresses at which another machine gets an answer from the published port.
    pub(super) fn list_open_addresses(&self) -> Vec<&'static str> {
        let _server = self.sandbox.echo_on(80);
        UPLINK.into_iter().filter(|address| self.outside.query_tcp((*address, 8080)).is_some()).collect()
    }

    /// Returns what is wrong with CHECK, a repair and DEL after a successful ADD.
    pub(super) fn finish(&self, result: &Value, before: &Snapshot, added: &Snapshot) -> Vec<String> {
        let Self { host, chain, arguments, .. } = self;
        let describe = |outcome: Outcome| {
            let plugin_and_command = outcome.title.split(" of ").next().unwrap_or_default();
            format!("{plugin_and_command} fails: {}", Vec::from_iter(outcome.stdout.split_whitespace()).join(" "))
        };
        let mut faults = Vec::new();
        if self.input.has_check() {
            faults.extend(chain.check(host, arguments, result).err().map(describe));
            faults.extend(chain.repair(host, arguments, result).err().map(describe));
            // A repair notes in this directory what DEL must remove.
            let repaired = self.snapshot().without(&["file /run/cnm-repaired/"]);
            if let Err(changes) = added.compare(&repaired) {
                faults.extend(changes.trim().lines().map(|change| format!("a repair changes {change}")));
            }
        }

        // Runtimes pass the result to DEL from version 0.4.0 on.
        let result = self.input.has_check().then_some(result);
        faults.extend(chain.del(host, arguments, result).err().map(describe));
        let deleted = self.snapshot();
        for (key, value) in deleted.entries().iter().filter(|(key, value)| before.entries().get(*key) != Some(value)) {
            if !self.may_stay(key, value, &deleted) {
                faults.push(format!("DEL leaves {key}: {value}"));
            }
        }
        faults
    }

    /// Whether the README lets an object stay after DEL: bridges, shared firewall chains, sysctls and some files.
    fn may_stay(&self, key: &str, value: &str, deleted: &Snapshot) -> bool {
        let is_bridge = |name: &str| {
            let link = deleted.entries().get(&format!("host link {name}"));
            link.is_some_and(|link| link.contains(r#""info_kind":"bridge""#))
        };
        let words = Vec::from_iter(key.split([' ', '"']));
        match words[..] {
            [_, "sysctl", ..] => true,
            ["file", path] => path.ends_with('/') || KEPT_FILES.iter().any(|kept| path.contains(kept)),
            ["host", "firewall" | "iptables", ..] => {
                let id = format!(r#"{}\""#, self.arguments.container);
                let marks = ["10.1.", "fd00:1:", "8080", "02:00:00", "veth", &id];
                !marks.iter().any(|mark| key.contains(mark) || value.contains(mark))
            }
            ["host", ..] => words.iter().any(|word| is_bridge(word)),
            // `dnsname` and the plugins that connect nothing bring up `lo`.
            _ => words.contains(&"lo") && (self.input.network.ipam == Ipam::None || self.input.has_plugin("dnsname")),
        }
    }
}

/// Starts a server that has one address to offer, and the plugin's daemon.
fn start_dhcp(host: &Host, outside: &Sandbox) -> Vec<Running> {
    let options = format!(
        "--no-daemon --conf-file=/dev/null --port=0 --interface=eth0 --bind-interfaces --no-ping --leasefile-ro \
         --user=root --dhcp-authoritative --dhcp-range=198.51.100.100,198.51.100.100,1h --listen-address={}",
        OUTSIDE[0]
    );
    let server = outside.start("dnsmasq", &Vec::from_iter(options.split(' ')));
    let daemon = host.start(&format!("{}/dhcp", host.plugins().directory()), &["daemon"]);
    eventually("the DHCP server and the daemon listen", || {
        let sockets = outside.run("ss -Hlun") + &host.run("ss -Hlx");
        if sockets.contains(":67") && sockets.contains("dhcp.sock") { Ok(()) } else { Err(sockets) }
    });
    vec![server, daemon]
}
