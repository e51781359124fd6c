//! Tests of the IPAM plugin `host-local`.
//!
//! The tests in `cnm_only` are about features that the reference plugin does not have. All other tests also pass with
//! the reference plugin.

mod cnm_only;
mod requests;
mod smoke;
mod store;

use cnm_tests::{AddResult, Conf, Host, Outcome};

/// The directory of the test network's reserved addresses.
const STORE: &str = "/var/lib/cni/networks/pool";

/// Returns the test network `pool`, without addresses.
fn pool() -> Conf {
    Conf::host_local("pool")
}

/// Calls host-local for the `eth0` of a container. It does not use the namespace, which does not exist.
#[track_caller]
fn call(host: &Host, verb: &str, conf: &Conf, container: &str) -> Outcome {
    let call = host.call_plugin("host-local", verb).conf(conf).container(container);
    call.ifname("eth0").netns("/run/netns/none").run()
}

#[track_caller]
fn add(host: &Host, conf: &Conf, container: &str) -> AddResult {
    call(host, "ADD", conf, container).result()
}
