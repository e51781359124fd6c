//! Networks from hand-written configuration files, of which the agent learns only by ADD and from the kernel.

use std::fs;

use agent_protocol::{AdmitRequest, OverlayDefinition, Request, Response};
use ipnet::IpNet;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::cut_off::cut_off;
use super::{NONE, SECOND, VNI, connect, problems};
use crate::agent::simulation::{OverlayLinks, Simulation, address, network_name, simulate, subnet};
use crate::cluster::Members;
use crate::cluster::tests::start_released_agent;
use crate::config::Config;
use crate::transport::Rejection;

const PORT: u16 = 4000;
const OTHER_PORT: u16 = 4001;

/// Runs a test with hosts whose agents have finished their start.
fn with_hosts(hosts: usize, test: impl AsyncFnOnce(&mut Simulation)) {
    simulate(0, hosts, async |simulation| {
        sleep(SECOND * 4).await;
        test(simulation).await;
    });
}

fn request(simulation: &Simulation, host: usize, port: u16) -> AdmitRequest {
    let mut request = simulation.add_request(host, VNI, subnet(VNI));
    request.definition.port = port;
    request
}

/// Starts a container on a host whose file has `port`.
async fn add(simulation: &Simulation, host: usize, port: u16) -> Result<(), String> {
    simulation.add(host, request(simulation, host, port)).await?;
    sleep(SECOND * 3 / 2).await;
    Ok(())
}

/// Starts a container as ADD does while no agent runs.
fn add_without_agent(simulation: &Simulation, host: usize, port: u16) {
    simulation.kernels[host].create_overlay(VNI, OverlayLinks { port, ..OverlayLinks::new(VNI, host) });
    connect(simulation, host, 0);
}

/// Returns the outcome of the plugin's STATUS on a host whose file has `port`.
async fn status(simulation: &Simulation, host: usize, port: u16) -> Result<(), String> {
    simulation.admit(host, AdmitRequest { claim: false, ..request(simulation, host, port) }).await.map(drop)
}

/// Checks that a host was refused because its file has `port`, and the other hosts use the other port.
#[track_caller]
fn assert_port_conflict(outcome: Result<(), String>, port: u16) {
    let other_port = if port == PORT { OTHER_PORT } else { PORT };
    let error = outcome.expect_err("the ports differ");
    assert!(error.contains(&format!("the port is {port} on this host and {other_port} on host")), "{error}");
}

async fn stop_containers(simulation: &Simulation) {
    simulation.kernels.iter().for_each(|kernel| kernel.disconnect_all(VNI));
    sleep(SECOND).await;
}

pub(super) async fn find(simulation: &Simulation, host: usize) -> (Option<OverlayDefinition>, bool) {
    match simulation.ask(host, Request::Find { name: network_name(VNI) }).await {
        Response::Network { network, binding } => (network, binding),
        response => panic!("{response:?} is no network"),
    }
}

/// Returns the definition in the catalog that a host saves.
async fn saved_definition(simulation: &Simulation, host: usize) -> Value {
    simulation.reload(host);
    sleep(SECOND / 100).await;
    let saved = fs::read(simulation.state_directory(host).join("networks.json")).unwrap_or_default();
    serde_json::from_slice::<Value>(&saved).unwrap_or_default()[network_name(VNI)]["network"].clone()
}

#[test]
fn the_first_container_makes_an_entry_that_other_files_must_match() {
    with_hosts(3, async |simulation| {
        add(simulation, 0, PORT).await.unwrap();
        assert_eq!(saved_definition(simulation, 1).await["port"], PORT);
        assert!(add(simulation, 2, OTHER_PORT).await.unwrap_err().ends_with("4001 on this host and 4000 on host0"));
        add(simulation, 1, PORT).await.unwrap();
    });
}

#[test]
fn one_wrong_file_is_refused_if_all_hosts_had_containers_before_their_agents() {
    for (wrong_host, wrong_port, right_port) in [(0, PORT, OTHER_PORT), (0, OTHER_PORT, PORT), (2, OTHER_PORT, PORT)] {
        simulate(0, 4, async |simulation| {
            for host in 0..3 {
                add_without_agent(simulation, host, if host == wrong_host { wrong_port } else { right_port });
            }
            // The agents write the entry between these two checks.
            for pause in [2, 4] {
                sleep(SECOND * pause).await;
                for host in [1, 3] {
                    assert_eq!(status(simulation, host, right_port).await, Ok(()), "host{host} after {pause} s");
                }
                for host in [wrong_host, 3] {
                    assert_port_conflict(status(simulation, host, wrong_port).await, wrong_port);
                }
            }
            assert_eq!(saved_definition(simulation, 3).await["port"], right_port);
        });
    }
}

#[test]
fn of_two_hosts_that_had_a_network_before_their_agents_the_protected_one_wins() {
    for (internal, encrypted) in [(true, false), (false, true)] {
        simulate(0, 3, async |simulation| {
            let open = OverlayDefinition {
                internal: Some(false),
                options: Some([].into()),
                ..OverlayDefinition::default().with_request(&request(simulation, 0, PORT))
            };
            let protected = OverlayDefinition { internal: Some(internal), encrypted, ..open.clone() };
            simulation.ask(0, Request::Define(open)).await;
            // The agent of the protected host is the slower one.
            sleep(SECOND * 3 / 2).await;
            simulation.start(1).await;
            simulation.ask(1, Request::Define(protected.clone())).await;
            sleep(SECOND * 6).await;
            assert_eq!(find(simulation, 2).await, (Some(protected), true));
        });
    }
}

#[test]
fn an_evpn_network_gets_no_entry_even_after_a_flush_of_the_firewall() {
    with_hosts(2, async |simulation| {
        simulation.kernels[0].state().uses_evpn = true;
        connect(simulation, 0, 0);
        // The flush deletes the firewall's list of the EVPN networks, and a repair restores it.
        for is_listed in [true, false, true] {
            simulation.kernels[0].state().has_foreign_overlays = is_listed;
            simulation.reload(0);
            sleep(SECOND * 5).await;
        }
        assert_eq!(find(simulation, 1).await, (None, false));
    });
}

#[test]
fn hosts_that_join_with_containers_do_not_outvote_the_entry() {
    simulate(0, 4, async |simulation| {
        simulation.partition(|host| host >= 2);
        for host in [2, 3] {
            simulation.kill(host).await;
            add_without_agent(simulation, host, OTHER_PORT);
        }
        sleep(SECOND * 4).await;
        add(simulation, 0, PORT).await.unwrap();

        simulation.partition(|_| false);
        for host in [2, 3] {
            simulation.start(host).await;
        }
        sleep(SECOND * 6).await;
        add(simulation, 1, PORT).await.unwrap();
        assert_port_conflict(add(simulation, 2, OTHER_PORT).await, OTHER_PORT);
    });
}

#[test]
fn edited_files_change_the_entry_once_no_container_uses_it() {
    with_hosts(4, async |simulation| {
        for host in [0, 1, 3] {
            add(simulation, host, PORT).await.unwrap();
        }
        simulation.kernels[0].disconnect_all(VNI);
        assert_port_conflict(add(simulation, 0, OTHER_PORT).await, OTHER_PORT);

        // Neither a host that is down keeps the old entry, nor does the first host need to have used it.
        simulation.switch_off(3).await;
        stop_containers(simulation).await;
        sleep(SECOND * 3).await;
        for host in [2, 0] {
            add(simulation, host, OTHER_PORT).await.unwrap();
        }
        assert_eq!(saved_definition(simulation, 1).await["port"], OTHER_PORT);
        assert_eq!(problems(&simulation.status(0).await), ["host3 is down"]);
        assert_port_conflict(add(simulation, 1, PORT).await, PORT);
    });
}

#[test]
fn the_entry_follows_a_subnet_that_is_enlarged_host_by_host() {
    with_hosts(3, async |simulation| {
        let larger: IpNet = subnet(VNI).supernet().unwrap();
        for (new_subnet, in_catalog) in [(subnet(VNI), [subnet(VNI); 2]), (larger, [subnet(VNI), larger])] {
            for (host, expected) in in_catalog.into_iter().enumerate() {
                simulation.kernels[host].disconnect_all(VNI);
                simulation.add(host, simulation.add_request(host, VNI, new_subnet)).await.unwrap();
                sleep(SECOND * 2).await;
                assert_eq!(saved_definition(simulation, 2).await["subnets"], json!([expected]));
            }
        }
    });
}

#[test]
fn deleted_files_leave_their_name_and_their_vni_free() {
    with_hosts(3, async |simulation| {
        for host in 0..2 {
            add(simulation, host, PORT).await.unwrap();
        }
        stop_containers(simulation).await;

        let mut same_vni = request(simulation, 2, OTHER_PORT);
        same_vni.definition.name = "other".into();
        let same_name = AdmitRequest { vni: 6, ..request(simulation, 2, OTHER_PORT) };
        for request in [same_vni, same_name] {
            simulation.admit(2, request).await.unwrap();
        }
    });
}

#[test]
fn links_that_the_agent_still_sees_do_not_undo_a_removal() {
    for hosts in [1, 2] {
        with_hosts(hosts, async |simulation| {
            add(simulation, 0, PORT).await.unwrap();
            sleep(SECOND * 3).await;
            simulation.ask(0, Request::Forget { name: network_name(VNI) }).await;
            sleep(SECOND * 2).await;
            stop_containers(simulation).await;
            assert_eq!(find(simulation, hosts - 1).await, (None, false));
        });
    }
}

#[test]
fn an_edited_file_on_a_host_that_is_cut_off_changes_only_that_host() {
    with_hosts(3, async |simulation| {
        for host in [2, 0] {
            add(simulation, host, PORT).await.unwrap();
        }
        cut_off(simulation, 2).await;
        simulation.kernels[2].disconnect_all(VNI);
        add(simulation, 2, OTHER_PORT).await.unwrap();
        assert_eq!(simulation.status(2).await.problems.iter().find(|problem| problem.vni.is_some()), None);

        simulation.partition(|_| false);
        sleep(SECOND * 6).await;
        add(simulation, 1, PORT).await.unwrap();
        assert_port_conflict(add(simulation, 2, OTHER_PORT).await, OTHER_PORT);
    });
}

#[test]
fn a_host_that_is_cut_off_does_not_undo_the_edit_of_the_other_files() {
    with_hosts(3, async |simulation| {
        add(simulation, 2, PORT).await.unwrap();
        cut_off(simulation, 2).await;
        // The host that is cut off writes an entry, too, because it enlarges its subnet.
        simulation.kernels[2].disconnect_all(VNI);
        let mut larger = simulation.add_request(2, VNI, subnet(VNI).supernet().unwrap());
        larger.definition.port = PORT;
        simulation.add(2, larger).await.unwrap();
        sleep(SECOND * 3).await;
        add(simulation, 0, OTHER_PORT).await.unwrap();

        simulation.partition(|_| false);
        sleep(SECOND * 6).await;
        add(simulation, 1, OTHER_PORT).await.unwrap();
    });
}

#[test]
fn a_file_does_not_undo_a_removal_with_the_settings_of_a_host_that_conflicts() {
    with_hosts(4, async |simulation| {
        let created = |icc: &str, version| OverlayDefinition {
            options: Some([("icc".to_owned(), icc.to_owned())].into()),
            version: Some(version),
            ..OverlayDefinition::default().with_request(&request(simulation, 0, PORT))
        };
        for (host, network) in [(0, created("false", 1)), (1, created("false", 1)), (2, created("true", 2))] {
            simulation.ask(host, Request::Define(network)).await;
            sleep(SECOND).await;
        }
        // The file does not say whether it has `icc`, so it conflicts with neither. Only its host can write the entry.
        add(simulation, 3, PORT).await.unwrap();
        simulation.kill(1).await;
        simulation.ask(0, Request::Forget { name: network_name(VNI) }).await;
        sleep(SECOND * 2).await;
        assert_eq!(saved_definition(simulation, 0).await["options"], json!({"icc": "false"}));
    });
}

/// Replaces the agent of a host by one of another release, which has containers with `port` but writes no entry.
async fn run_release(simulation: &mut Simulation, host: usize, version: &str, port: u16) -> Members {
    simulation.kill(host).await;
    let network = json!({
        "name": network_name(VNI), "port": port, "mtu": 1450, "subnets": [subnet(VNI)],
        "vtep": address(host), "gateways": [], "generation": 1,
    });
    let about_host = json!({"name": format!("host{host}"), "epoch": 1, "id": host, "version": version});
    let pairs = [("host".to_owned(), about_host.to_string()), (VNI.to_string(), network.to_string())];
    let config = Config::read(&simulation.write_config(host)).unwrap();
    start_released_agent(&simulation.lan, (address(host), config.port).into(), &config, &pairs.into()).await
}

#[test]
fn an_outdated_agent_is_kept_out_and_both_sides_learn_why() {
    simulate(0, 3, async |simulation| {
        let outdated = run_release(simulation, 2, "0.8.0", PORT).await;
        sleep(SECOND * 4).await;
        add(simulation, 0, OTHER_PORT).await.expect("the outdated host has no say");
        let found = problems(&simulation.status(0).await);
        assert!(matches!(&found[..], [msg] if msg.contains("host2") && msg.contains("older than 0.9.0")), "{found:?}");
        assert!(outdated.socket.statistics().senders_with(Rejection::OtherVersion).any(|sender| sender == address(0)));
    });
}

#[test]
fn an_agent_of_the_last_release_has_a_say() {
    simulate(0, 3, async |simulation| {
        let released = run_release(simulation, 2, "0.9.0", PORT).await;
        sleep(SECOND * 4).await;
        add(simulation, 0, PORT).await.unwrap();
        assert_eq!(problems(&simulation.status(0).await), NONE);
        assert_port_conflict(status(simulation, 1, OTHER_PORT).await, OTHER_PORT);
        assert_eq!(released.socket.statistics().senders_with(Rejection::OtherVersion).count(), 0);
    });
}
