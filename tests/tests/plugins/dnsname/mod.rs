//! Tests of the plugin `dnsname` and of `cnm-resolver`. As in a runtime, the plugin is called after the one that
//! connects the container.
//!
//! There is no reference plugin with which these tests could run.

mod authority;
mod bad_input;
mod crash;
mod detach;
mod forwarding;
mod gateway;
mod isolation;
mod redirection;
mod scale;
mod server;
mod smoke;
mod upgrade;
mod virtual_addresses;

use std::net::IpAddr;

use cnm_tests::{AddResult, Call, Conf, Host, Outcome, Sandbox};
use serde_json::json;

/// The directory with the names.
const DIRECTORY: &str = "/run/cnm-dns/networks";

/// A bridge network on which containers find each other by name.
struct Network {
    bridge: Conf,
    dns: Conf,
    /// The host's addresses in the network, which also answer the containers' DNS queries.
    servers: [IpAddr; 2],
}

impl Network {
    /// Creates a network with the subnets 10.1.`number`.0/24 and fd00:1:`number`::/64.
    fn new(name: &str, number: u8) -> Self {
        let subnets = [format!("10.1.{number}.0/24"), format!("fd00:1:{number}::/64")];
        let bridge = Conf::bridge(name).version("1.1.0").with("isDefaultGateway", true);
        Self {
            bridge: subnets.iter().fold(bridge, |conf, subnet| conf.subnet(subnet)),
            dns: Conf::new("dnsname", name).version("1.1.0").with("domainName", "dns.podman"),
            servers: [ip(&format!("10.1.{number}.1")), ip(&format!("fd00:1:{number}::1"))],
        }
    }

    /// Connects a new container with this name and these aliases.
    #[track_caller]
    fn attach(&self, host: &Host, name: &str, aliases: &[&str]) -> Container {
        let sandbox = host.sandbox(name);
        self.connect(host, sandbox, "eth0", aliases)
    }

    /// Connects a sandbox by an interface. The container has the name of the sandbox.
    #[track_caller]
    fn connect(&self, host: &Host, sandbox: Sandbox, ifname: &str, aliases: &[&str]) -> Container {
        let before = host.call("ADD", &self.bridge, &sandbox).ifname(ifname).run().result();
        let runtime = json!({ "aliases": { self.dns.name(): aliases } });
        let dns = self.dns.clone().prev_result(&before).with("runtimeConfig", runtime);
        let result = self.call(host, "ADD", &dns, &sandbox).ifname(ifname).run().result();
        Container { dns: dns.prev_result(&result), sandbox, result }
    }

    fn call<'h>(&self, host: &'h Host, command: &str, dns: &Conf, sandbox: &Sandbox) -> Call<'h> {
        host.call(command, dns, sandbox).args(&format!("IgnoreUnknown=1;K8S_POD_NAME={}", sandbox.name()))
    }

    #[track_caller]
    fn check(&self, host: &Host, container: &Container) -> Outcome {
        self.call(host, "CHECK", &container.dns, &container.sandbox).run()
    }

    /// Disconnects a container, with as little information as possible.
    #[track_caller]
    fn detach(&self, host: &Host, container: &Container) {
        for conf in [&self.dns, &self.bridge] {
            host.call("DEL", conf, &container.sandbox).netns("").run().succeeds_silently();
        }
    }
}

/// A connected container.
struct Container {
    sandbox: Sandbox,
    /// The configuration of `dnsname` for CHECK.
    dns: Conf,
    result: AddResult,
}

impl Container {
    fn addresses(&self) -> Vec<IpAddr> {
        self.result.addresses().iter().map(ipnet::IpNet::addr).collect()
    }
}

fn ip(text: &str) -> IpAddr {
    text.parse().expect("an IP address")
}

/// The address of the DNS server inside containers.
const RESOLVER: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(127, 0, 0, 11));

/// Returns the processes of the resolver on a host.
fn servers(host: &Host) -> Vec<i32> {
    let all = host.processes().into_iter();
    all.filter(|(_, line)| line.contains("cnm-resolver")).map(|(id, _)| id).collect()
}
