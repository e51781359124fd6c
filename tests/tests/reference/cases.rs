//! The cases for `bridge`, `host-local`, `loopback` and `firewall`.

use cnm_tests::Conf;
use serde_json::json;

/// A configuration, and how the plugin is called with it.
pub(crate) struct Case {
    pub(crate) name: String,
    pub(crate) conf: Conf,
    /// The number of sandboxes.
    pub(crate) endpoints: usize,
    pub(crate) args: String,
    pub(crate) ifname: String,
    /// Whether CHECK is called, too.
    pub(crate) check: bool,
    /// Files that are created first: path and content.
    pub(crate) files: Vec<(String, String)>,
    /// Commands that are run on the host first.
    pub(crate) prepare: Vec<String>,
    /// Commands that are run in each sandbox first.
    pub(crate) prepare_sandbox: Vec<String>,
}

impl Case {
    pub(crate) fn new(name: &str, conf: Conf) -> Self {
        Self {
            name: name.into(),
            conf,
            endpoints: 1,
            args: String::new(),
            ifname: "eth0".into(),
            check: false,
            files: Vec::new(),
            prepare: Vec::new(),
            prepare_sandbox: Vec::new(),
        }
    }

    pub(crate) fn endpoints(mut self, count: usize) -> Self {
        self.endpoints = count;
        self
    }

    pub(crate) fn args(mut self, args: &str) -> Self {
        self.args = args.into();
        self
    }

    pub(crate) fn ifname(mut self, name: &str) -> Self {
        self.ifname = name.into();
        self
    }

    pub(crate) fn checked(mut self) -> Self {
        self.check = true;
        self
    }

    fn file(mut self, path: &str, content: &str) -> Self {
        self.files.push((path.into(), content.into()));
        self
    }

    pub(crate) fn prepared(mut self, line: &str) -> Self {
        self.prepare.push(line.into());
        self
    }

    pub(crate) fn prepared_inside(mut self, line: &str) -> Self {
        self.prepare_sandbox.push(line.into());
        self
    }

    /// Gives each sandbox its interface, as the plugin before this one would, and passes the result of that plugin.
    pub(crate) fn after_another_plugin(mut self) -> Self {
        let previous = json!({ "cniVersion": "1.0.0",
            "interfaces": [{ "name": "eth0", "sandbox": "/run/netns/s0" }],
            "ips": [{ "address": "10.1.2.3/24", "gateway": "10.1.2.1", "interface": 0 },
                    { "address": "fd00:1:2::3/64", "gateway": "fd00:1:2::1", "interface": 0 }],
            "routes": [{ "dst": "0.0.0.0/0" }, { "dst": "192.0.2.0/24", "gw": "10.1.2.7" }], "dns": {} });
        self.conf = self.conf.prev_result(&previous);
        self.with_first_network()
    }

    /// Gives each sandbox the interface `eth0` with addresses and a default route.
    pub(crate) fn with_first_network(self) -> Self {
        [
            "ip link add eth0 address 02:00:00:00:00:01 type veth peer name other address 02:00:00:00:00:02",
            "ip link set other up",
            "ip link set eth0 up",
            "ip addr add 10.1.2.3/24 dev eth0",
            "ip addr add fd00:1:2::3/64 dev eth0 nodad",
            "ip route add default via 10.1.2.1",
            "ip route add 192.0.2.0/24 via 10.1.2.7",
        ]
        .iter()
        .fold(self, |case, line| case.prepared_inside(line))
    }
}

fn network() -> Conf {
    Conf::bridge("web")
}

pub(crate) fn ipv4() -> Conf {
    network().subnet("10.1.2.0/24")
}

pub(crate) fn dual_stack() -> Conf {
    ipv4().subnet("fd00:1:2::/64")
}

fn ipam_network() -> Conf {
    Conf::new("host-local", "pool").with("ipam", json!({ "type": "host-local" }))
}

/// Returns the cases of all plugins.
pub(crate) fn all() -> Vec<Case> {
    [
        keys(),
        addresses(),
        versions(),
        ipam(),
        errors(),
        firewalls(),
        crate::macvlan::all(),
        crate::portmap::all(),
        crate::ptp::all(),
        crate::sbr::all(),
        crate::second_network::all(),
        crate::static_ipam::all(),
    ]
    .into_iter()
    .flatten()
    .collect()
}

fn keys() -> Vec<Case> {
    vec![
        Case::new("layer 2", network()).endpoints(2),
        Case::new("v4", ipv4()).endpoints(2),
        Case::new("v6", network().subnet("fd00:1:2::/64")),
        Case::new("dual stack", dual_stack()).endpoints(2),
        Case::new("cni0", Conf::new("bridge", "web").subnet("10.1.2.0/24")),
        Case::new("isGateway", dual_stack().with("isGateway", true)).endpoints(2).checked(),
        Case::new("isDefaultGateway", dual_stack().with("isDefaultGateway", true)).endpoints(2).checked(),
        Case::new("forceAddress", ipv4().with("isGateway", true).with("forceAddress", true))
            .prepared("ip link add br-web type bridge")
            .prepared("ip addr add 10.9.9.1/24 dev br-web"),
        Case::new("mtu", ipv4().with("mtu", 1400)).endpoints(2),
        Case::new("hairpinMode", ipv4().with("hairpinMode", true).with("isGateway", true)).checked(),
        Case::new("promiscMode", ipv4().with("promiscMode", true).with("isGateway", true)).checked(),
        Case::new("macspoofchk", ipv4().with("macspoofchk", true).with("isGateway", true)),
        Case::new("ipMasq by iptables", dual_stack().with_nat().with("ipMasqBackend", "iptables"))
            .endpoints(2)
            .checked(),
        Case::new("ipMasq by default", dual_stack().with_nat()),
        Case::new("existing bridge", ipv4()).prepared("ip link add br-web type bridge ageing_time 12300"),
        Case::new("another name", ipv4()).ifname("net7"),
        Case::new("podman", podman()).endpoints(2).checked(),
    ]
}

/// Returns the plugin `bridge` in Debian's file 87-podman-bridge.conflist.
fn podman() -> Conf {
    let ipam = json!({
        "type": "host-local",
        "routes": [{ "dst": "0.0.0.0/0" }],
        "ranges": [[{ "subnet": "10.88.0.0/16", "gateway": "10.88.0.1" }]]
    });
    let conf = Conf::new("bridge", "podman").version("0.4.0").with("bridge", "cni-podman0").with("isGateway", true);
    conf.with("ipMasq", true).with("hairpinMode", true).with("ipMasqBackend", "iptables").with("ipam", ipam)
}

fn addresses() -> Vec<Case> {
    let routes =
        json!([{ "dst": "192.0.2.0/24" }, { "dst": "203.0.113.0/24", "gw": "10.1.2.7" }, { "dst": "fd00:9::/48" }]);
    vec![
        Case::new("routes", dual_stack().with("isGateway", true).ipam("routes", routes)),
        Case::new("default route of the lease", ipv4().with("isGateway", true).routes(&["0.0.0.0/0"])),
        Case::new("IP=", ipv4()).args("IgnoreUnknown=1;IP=10.1.2.77"),
        Case::new("MAC=", ipv4()).args("IgnoreUnknown=1;MAC=02:00:00:00:00:0a"),
        Case::new(
            "runtimeConfig",
            ipv4().with("runtimeConfig", json!({ "mac": "02:00:00:00:00:0c", "ips": ["10.1.2.9"] })),
        ),
        Case::new(
            "args.cni",
            ipv4().with("args", json!({ "cni": { "mac": "02:00:00:00:00:0b", "ips": ["10.1.2.8"] } })),
        ),
        Case::new("K8S arguments", ipv4()).args("K8S_POD_NAME=a;IgnoreUnknown=true;K8S_POD_UID=b"),
        Case::new("two sets of a family", ipv4().subnet("10.7.0.0/16")),
        Case::new(
            "own gateway",
            network()
                .with("isGateway", true)
                .range_set(json!([{ "subnet": "10.1.2.0/24", "rangeStart": "10.1.2.20", "gateway": "10.1.2.254" }])),
        ),
        Case::new("dns", ipv4().with("dns", json!({ "nameservers": ["192.0.2.53"], "search": ["a.example"] }))),
        Case::new(
            "letters",
            Conf::new("bridge", "web")
                .with("BRIDGE", "br-web")
                .with("ISGateway", true)
                .with("Documentation", "x")
                .with("ipam", json!({ "Type": "host-local", "SUBNET": "10.1.2.0/24" })),
        ),
        Case::new("null", ipv4().with("mtu", json!(null)).with("vlan", json!(null)).with("dns", json!(null))),
    ]
}

fn versions() -> Vec<Case> {
    let versions = ["0.1.0", "0.2.0", "0.3.0", "0.3.1", "0.4.0", "1.0.0"];
    let each = versions.iter().flat_map(|version| {
        let conf = dual_stack().with("isDefaultGateway", true).version(version);
        let none = Conf::new("loopback", "lo").version(version);
        let checked = version.starts_with("0.4") || version.starts_with('1');
        let check = move |case: Case| if checked { case.checked() } else { case };
        [
            check(Case::new(&format!("bridge {version}"), conf)),
            check(Case::new(&format!("loopback {version}"), none)),
            Case::new(
                &format!("host-local {version}"),
                ipam_network().subnet("10.1.2.0/24").subnet("fd00::/64").version(version),
            ),
        ]
    });
    each.chain([Case::new("no version", ipv4().without("cniVersion"))]).collect()
}

fn ipam() -> Vec<Case> {
    let resolv = "nameserver 192.0.2.53\nsearch a.example\n";
    let previous = json!({ "cniVersion": "1.0.0", "interfaces": [{ "name": "eth9" }], "dns": {} });
    vec![
        Case::new(
            "host-local three sets",
            ipam_network().subnet("10.1.2.0/24").subnet("fd00::/64").subnet("10.9.0.0/16"),
        )
        .endpoints(3),
        Case::new(
            "host-local dns",
            ipam_network().subnet("10.1.2.0/24").ipam("resolvConf", "/etc/cni/r").routes(&["0.0.0.0/0"]),
        )
        .file("/etc/cni/r", resolv),
        Case::new("host-local dataDir", ipam_network().subnet("10.1.2.0/24").ipam("dataDir", "/run/reservations"))
            .endpoints(2),
        Case::new("host-local old files", ipam_network().subnet("10.1.2.0/24"))
            .file("/var/lib/cni/networks/pool/10.1.2.2", "s0")
            .file("/var/lib/cni/networks/pool/10.1.2.3", "other\r\neth0"),
        Case::new("host-local wraps", ipam_network().range_set(json!([{ "subnet": "10.1.2.0/29" }])))
            .endpoints(5)
            .file("/var/lib/cni/networks/pool/last_reserved_ip.0", "10.1.2.5"),
        Case::new("loopback chained", Conf::new("loopback", "lo").prev_result(&previous)),
        Case::new("loopback lo", Conf::new("loopback", "lo")).ifname("lo").checked(),
    ]
}

fn errors() -> Vec<Case> {
    vec![
        Case::new("hairpin and promisc", ipv4().with("hairpinMode", true).with("promiscMode", true)),
        Case::new("negative vlan", ipv4().with("vlan", -1)),
        Case::new("mtu as text", ipv4().with("mtu", "1500")),
        Case::new("bad subnet", ipv4().subnet("10.1.2.0/33")),
        Case::new("overlapping sets", ipv4().subnet("10.1.0.0/16")),
        Case::new("host bits", network().subnet("10.1.2.3/24")),
        Case::new("no ranges", network().with("ipam", json!({ "type": "host-local" }))),
        Case::new("unknown ipam", network().with("ipam", json!({ "type": "no-such-ipam" }))),
        Case::new("ipam with a slash", network().with("ipam", json!({ "type": "../host-local" }))),
        Case::new("exhausted", network().range_set(json!([{ "subnet": "10.1.2.0/30" }]))).endpoints(2),
        Case::new("taken address", ipv4()).endpoints(2).args("IgnoreUnknown=1;IP=10.1.2.50"),
        Case::new("outside address", ipv4()).args("IgnoreUnknown=1;IP=192.0.2.1"),
        Case::new("gateway asked for", ipv4()).args("IgnoreUnknown=1;IP=10.1.2.1"),
        Case::new("unknown args", ipv4()).args("SOMETHING=1"),
        Case::new("malformed args", ipv4()).args("SOMETHING"),
        Case::new("gateway of another", ipv4().with("isGateway", true))
            .prepared("ip link add br-web type bridge")
            .prepared("ip addr add 10.9.9.1/24 dev br-web"),
        Case::new("bridge is no bridge", ipv4()).prepared("ip link add br-web type veth peer name other"),
        Case::new("unknown version", ipv4().version("9.9.9")),
        Case::new("no name", ipv4().without("name")),
        Case::new("bad name", ipv4().with("name", "../x")),
        Case::new("long ifname", ipv4()).ifname("an-interface-name-too-long"),
    ]
}

/// Returns the cases of the plugin `firewall`. The plugin before it did not run, so there is only its result.
fn firewalls() -> Vec<Case> {
    let previous = json!({ "cniVersion": "1.0.0",
        "interfaces": [{ "name": "br-web" }, { "name": "veth1a2b3c4d" }, { "name": "eth0", "sandbox": "/run/netns/s0" }],
        "ips": [{ "address": "10.1.2.3/24", "gateway": "10.1.2.1", "interface": 2 },
                { "address": "fd00:1:2::3/64", "interface": 2 }],
        "routes": [{ "dst": "0.0.0.0/0" }], "dns": { "nameservers": ["192.0.2.53"] } });
    let old = json!({ "cniVersion": "0.4.0", "interfaces": [{ "name": "br-web" }],
        "ips": [{ "version": "4", "address": "10.1.2.3/24" }], "dns": {} });
    let conf = || Conf::new("firewall", "web").with("backend", "iptables");
    vec![
        Case::new("firewall", conf().prev_result(&previous)).checked(),
        Case::new("firewall same-bridge", conf().prev_result(&previous).with("ingressPolicy", "same-bridge")).checked(),
        Case::new("firewall admin", conf().prev_result(&previous).with("iptablesAdminChainName", "MINE")).checked(),
        Case::new("firewall 0.4.0", conf().version("0.4.0").prev_result(&old)).checked(),
        Case::new("firewall unchained", conf()),
        Case::new("firewall 0.3.1", conf().version("0.3.1").prev_result(&old)),
        Case::new("firewall unknown policy", conf().prev_result(&previous).with("ingressPolicy", "closed")),
    ]
}
