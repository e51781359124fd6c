//! Tests of the plugin `firewall` on hosts that drop forwarded packets. As in a runtime, it is called after the plugin
//! `bridge`.
//!
//! The tests in `cnm_only` are about features that the reference plugin does not have. All other tests also pass with
//! the reference plugin.

mod cnm_only;
mod policy;
mod requests;
mod smoke;

use cnm_tests::{Conf, Host, Sandbox};
use serde_json::Value;

/// Commands after which the host drops forwarded packets.
const IPTABLES_DROPS: &str = "iptables-nft -P FORWARD DROP";
const IP6TABLES_DROPS: &str = "ip6tables-nft -P FORWARD DROP";

/// A network: the configurations of `bridge` and `firewall`.
struct Network {
    bridge: Conf,
    firewall: Conf,
}

impl Network {
    /// Creates a network with the bridge `br-<name>` and the subnets `10.<number>.0.0/24` and `fd00:<number>::/64`.
    fn new(name: &str, number: u8) -> Self {
        let bridge =
            Conf::bridge(name).subnet(&format!("10.{number}.0.0/24")).subnet(&format!("fd00:{number}::/64")).with_nat();
        Self { bridge, firewall: Conf::new("firewall", name) }
    }

    /// Sets a key of `firewall`.
    fn with(mut self, key: &str, value: impl Into<Value>) -> Self {
        self.firewall = self.firewall.with(key, value);
        self
    }

    fn version(mut self, version: &str) -> Self {
        (self.bridge, self.firewall) = (self.bridge.version(version), self.firewall.version(version));
        self
    }

    /// Runs ADD of both plugins.
    #[track_caller]
    fn add(&self, host: &Host, sandbox: &Sandbox) -> Value {
        let result = host.add(&self.bridge, sandbox).succeeds();
        host.add(&self.firewall.clone().prev_result(&result), sandbox).succeeds()
    }

    #[track_caller]
    fn attach(&self, host: &Host, name: &str) -> (Sandbox, Value) {
        let sandbox = host.sandbox(name);
        let result = self.add(host, &sandbox);
        (sandbox, result)
    }

    /// Runs DEL of both plugins.
    #[track_caller]
    fn del(&self, host: &Host, sandbox: &Sandbox, result: &Value) {
        for conf in [&self.firewall, &self.bridge] {
            host.del(&conf.clone().prev_result(result), sandbox).succeeds_silently();
        }
    }

    /// Runs DEL of both plugins without prevResult.
    #[track_caller]
    fn del_without_prev_result(&self, host: &Host, sandbox: &Sandbox) {
        for conf in [&self.firewall, &self.bridge] {
            host.del(conf, sandbox).succeeds_silently();
        }
    }
}

/// Returns the addresses in a result, without prefix lengths.
fn addresses(result: &Value) -> Vec<String> {
    let list = result["ips"].as_array().into_iter().flatten();
    list.filter_map(|ip| ip["address"].as_str()?.split('/').next().map(str::to_owned)).collect()
}
