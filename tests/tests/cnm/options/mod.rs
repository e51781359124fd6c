//! Every option of `docker network create` and `connect`, of `podman network create` and `connect`, and of their
//! network drivers.
//!
//! For each option, either a function here tests its effect, or docs/reference/network-options.md says why cnm refuses
//! it. The directory `names` has the lists of options of the programs and their drivers.

mod connect;
mod create;
mod defaults;
mod drivers;
mod host_binding;
mod podman_defaults;
mod protecting;
mod slaac;
mod values;
mod vm;

use std::collections::BTreeSet;

use cnm_tests::Feature;

use crate::test_host::TestHost;

/// How cnm treats an option of Docker or podman.
enum Here {
    /// The option works. The function uses it and checks its effect.
    Works(fn()),
    /// The option works on a kernel with this feature.
    WorksWith(Feature, fn()),
    /// cnm refuses `command`. `instead` is the part of the documentation that says what to do instead.
    Refused { command: &'static str, instead: &'static str },
}

use Here::{Refused, Works, WorksWith};

/// A case with the names of its options. Driver options (`-o`) have no dashes.
type Case = (&'static [&'static str], Here);

const CREATE: &[Case] = &[
    (&["--subnet", "--gateway", "--ip-range"], Works(create::subnets)),
    (&["--aux-address"], Works(create::aux_address)),
    (
        &["--ipv4", "--ipv6", "com.docker.network.enable_ipv4", "com.docker.network.enable_ipv6"],
        Works(create::families),
    ),
    (&["--internal"], Works(create::internal)),
    (&["--driver", "--opt"], Works(create::any_driver)),
    (&["--ipam-driver", "--ipam-opt"], Works(create::any_ipam_driver)),
    (&["--label", "--ignore", "--attachable"], Works(create::labels)),
    (&["--scope"], Works(create::scope)),
    (&["--interface-name", "com.docker.network.bridge.name"], Works(create::interface_name)),
    (&["--route"], Works(create::route)),
    (&["blackhole", "unreachable", "prohibit"], Works(create::routes_without_gateway)),
    (&["--disable-dns", "--dns"], Works(create::dns)),
    (
        &["--config-from"],
        Refused { command: "create --config-from x n", instead: "pass the network's options directly" },
    ),
    (
        &["--config-only"],
        Refused { command: "create --config-only n", instead: "run the complete command on each host" },
    ),
    (&["--ingress"], Refused { command: "create --ingress n", instead: "use -o ingress=true instead" }),
];

const CONNECT: &[Case] = &[
    (&["--ip", "--ip6", "--mac-address"], Works(connect::addresses)),
    (&["--alias"], Works(connect::alias)),
    (&["--driver-opt"], Works(connect::driver_options)),
    (&["--gw-priority"], Works(connect::gateway_priority)),
    (&["--link"], Refused { command: "connect --link x n one", instead: "give the other container an --alias" }),
    (
        &["--link-local-ip"],
        Refused {
            command: "connect --link-local-ip 169.254.7.7 n one",
            instead: "add the address in the sandbox: ip address add ADDRESS dev eth0",
        },
    ),
];

const DRIVERS: &[Case] = &[
    (&["mtu", "com.docker.network.driver.mtu"], Works(drivers::mtu)),
    (&["metric", "no_default_route"], Works(drivers::routes)),
    (&["com.docker.network.host_ipv4", "com.docker.network.host_ipv6"], Works(drivers::outbound_address)),
    (&["outbound_addr4", "outbound_addr6"], Works(drivers::outbound_address)),
    (&["com.docker.network.bridge.enable_ip_masquerade"], Works(drivers::masquerading)),
    (&["com.docker.network.bridge.enable_icc"], Works(drivers::icc)),
    (&["acceptPublishedPorts"], Works(drivers::accept_published_ports)),
    (&["isolate"], Works(drivers::isolate)),
    (
        &["com.docker.network.bridge.gateway_mode_ipv4", "com.docker.network.bridge.gateway_mode_ipv6"],
        Works(drivers::gateway_mode),
    ),
    (&["com.docker.network.bridge.host_binding_ipv4"], Works(drivers::host_binding)),
    (&["com.docker.network.bridge.trusted_host_interfaces"], Works(drivers::trusted_interfaces)),
    (&["ingressRate", "egressRate", "ingressBurst", "egressBurst"], Works(drivers::limits)),
    (&["com.docker.network.container_iface_prefix"], Works(drivers::interface_prefix)),
    (&["mode", "macvlan_mode", "parent", "bclim"], Works(drivers::macvlan)),
    (&["host_interface_name"], Works(drivers::host_interface_name)),
    (&["vlan"], WorksWith(Feature::VlanFiltering, vm::vlan)),
    (&["vrf"], WorksWith(Feature::Vrf, vm::vrf)),
    (&["ipvlan_mode", "ipvlan_flag"], WorksWith(Feature::Ipvlan, vm::ipvlan)),
    (&["com.docker.network.driver.overlay.vxlanid_list"], Works(drivers::vni)),
    (&["encrypted", "ingress"], Works(drivers::overlay)),
    (
        &["com.docker.network.bridge.inhibit_ipv4"],
        Refused {
            command: "create -o com.docker.network.bridge.inhibit_ipv4=true n",
            instead: "for a bridge without an IP address, create the bridge yourself, and add -o mode=unmanaged",
        },
    ),
    (
        &["com.docker.network.advertise_addr_nmsgs", "com.docker.network.advertise_addr_ms"],
        Refused {
            command: "create -o com.docker.network.advertise_addr_ms=100 n",
            instead: "leave it out: the kernel announces a new container's addresses by itself",
        },
    ),
];

fn names(cases: &'static [Case]) -> BTreeSet<&'static str> {
    cases.iter().flat_map(|(names, _)| names.iter().copied()).collect()
}

#[test]
fn every_option_of_docker_and_podman_has_a_case() {
    let create = [include_str!("names/docker-network-create.txt"), include_str!("names/podman-network-create.txt")];
    let connect = [include_str!("names/docker-network-connect.txt"), include_str!("names/podman-network-connect.txt")];
    let drivers = include_str!("names/drivers.txt").lines().filter(|line| !line.starts_with('#'));
    let with_create = names(CREATE).into_iter().chain(names(DRIVERS)).collect::<BTreeSet<_>>();
    for (options, cases) in [
        (create.into_iter().flat_map(str::lines).collect::<BTreeSet<_>>(), &with_create),
        (connect.into_iter().flat_map(str::lines).collect(), &names(CONNECT)),
        (drivers.collect(), &with_create),
    ] {
        assert!(options.len() >= 8, "{options:?}");
        let missing: Vec<_> = options.difference(cases).collect();
        assert!(missing.is_empty(), "without a case: {missing:?}");
    }
}

/// Runs all cases that need no special kernel.
#[track_caller]
fn check_all(cases: &[Case]) {
    let documentation = include_str!("../../../../docs/reference/network-options.md");
    let host = TestHost::new();
    let _one = host.sandbox("one");
    for (names, here) in cases {
        eprintln!("{names:?}");
        match here {
            Works(check) => check(),
            // Checked in the module `vm`.
            WorksWith(..) => {}
            Refused { command, instead } => {
                let refused = host.run_cnm(&format!("network {command}"));
                assert!(
                    !refused.status.success() && refused.error_text().contains(instead),
                    "{}",
                    refused.error_text()
                );
                for name in *names {
                    let row = documentation.lines().find(|line| line.contains(&format!("`{name}`")));
                    let row = row
                        .unwrap_or_else(|| panic!("docs/reference/network-options.md does not have {name}"))
                        .replace('`', "");
                    assert!(row.to_lowercase().contains(&instead.to_lowercase()), "{name}: {row}");
                }
            }
        }
    }
}

#[test]
fn options_of_create_work_or_are_explained() {
    check_all(CREATE);
}

#[test]
fn options_of_connect_work_or_are_explained() {
    check_all(CONNECT);
}

#[test]
fn options_of_drivers_work_or_are_explained() {
    check_all(DRIVERS);
}
