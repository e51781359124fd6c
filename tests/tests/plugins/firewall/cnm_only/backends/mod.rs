//! The firewall's behaviour, written once in `situations` and `changes`, and tested with real traffic for nftables,
//! iptables and mixtures of them.
//!
//! To add a behaviour, write a function in one of these two modules, and list it at the end of this file.

mod changes;
mod damage;
mod probes;
mod released;
mod site;
mod situations;

use cnm_tests::Plugins;
use site::{Backends, Site};

const NFTABLES: Backends = Backends::all("nftables");
const IPTABLES: Backends = Backends::all("iptables");
const MIXED: Backends = Backends { portmap: "nftables", ..IPTABLES };

/// Which backends the containers of a test use.
#[derive(Debug, Clone, Copy)]
struct Setup {
    /// The backends of the container `web`.
    web: Backends,
    /// The backends of all other containers.
    others: Backends,
    is_legacy: bool,
}

impl Setup {
    const fn uniform(backends: Backends) -> Self {
        Self { web: backends, others: backends, is_legacy: false }
    }

    /// Gives each plugin of the other containers the backend that `web` does not use.
    fn mixed(web: Backends) -> Self {
        Self { web, others: web.opposite(), is_legacy: false }
    }

    const fn legacy(self) -> Self {
        Self { is_legacy: true, ..self }
    }

    /// Returns the mixtures that only the slow tests run.
    fn further_mixtures() -> Vec<Self> {
        let half =
            [NFTABLES, Backends { masquerade: "iptables", ..NFTABLES }, Backends { firewall: "iptables", ..NFTABLES }];
        let mut setups = Vec::from_iter(half.iter().flat_map(|web| [Self::mixed(*web), Self::mixed(web.opposite())]));
        setups.push(Self::mixed(MIXED.opposite()));
        setups.extend([Self::mixed(MIXED).legacy(), Self::mixed(MIXED.opposite()).legacy()]);
        setups
    }
}

/// Runs a row of the table on a new host, and then disconnects all containers.
fn run(setup: Setup, behaviour: fn(&mut Site)) {
    let mut site = Site::new(setup);
    behaviour(&mut site);
    site.disconnect_all(&Plugins::under_test());
}

/// Defines a module of tests for each behaviour.
macro_rules! test_with_all_backends {
    ($table:ident: $($name:ident),* $(,)?) => {$(
        mod $name {
            use super::{IPTABLES, MIXED, NFTABLES, Setup, run};
            use super::$table::$name as behaviour;

            #[test]
            fn nftables() {
                run(Setup::uniform(NFTABLES), behaviour);
            }

            #[test]
            fn iptables() {
                run(Setup::uniform(IPTABLES), behaviour);
            }

            #[test]
            fn mixed() {
                run(Setup::mixed(MIXED), behaviour);
            }

            mod slow {
                use super::{IPTABLES, Setup, behaviour, run};

                #[test]
                fn legacy_iptables() {
                    run(Setup::uniform(IPTABLES).legacy(), behaviour);
                }

                #[test]
                fn further_mixtures() {
                    Setup::further_mixtures().into_iter().for_each(|setup| run(setup, behaviour));
                }
            }
        }
    )*};
}

/// Defines the tests of the situations, and lists them in `SITUATIONS` for the modules `damage` and `released`.
macro_rules! situations {
    ($($name:ident),* $(,)?) => {
        const SITUATIONS: &[fn(&mut Site)] = &[$(situations::$name),*];
        test_with_all_backends!(situations: $($name),*);
    };
}

situations!(
    two_networks,
    two_interfaces,
    masquerading_and_published_ports,
    outbound_address,
    masq_all_and_no_snat,
    conditions,
    forged_loopback_addresses,
    forward_chain_that_drops,
    ingress_policies,
    gateway_mode_nat,
    gateway_mode_routed,
    trusted_interfaces,
);

test_with_all_backends!(
    changes: del_of_one_interface,
    failed_add_of_one_interface,
    gc,
    del_of_one_network,
    port_conflict,
    port_shared_by_conditions,
    changed_ports,
    changed_backends,
);
