//! What users do in the random test, and what goes wrong. A step that does not fit the state does nothing.

use std::net::IpAddr;
use std::time::Duration;

use cnm_tests::{Random, eventually};
use nix::sys::signal::Signal;

use super::checks;
use super::world::{Endpoints, INGRESS_PORTS, NETWORKS, Network, System, World};

#[derive(Debug, Clone, Copy)]
enum Step {
    Run,
    /// Starts the last stopped container again, with its name and address.
    RunAgain,
    /// Connects a container to one more network.
    Attach,
    Stop,
    /// A container ends without DEL.
    Crash,
    Create,
    /// Removes a network, and creates it with its other set of flags.
    Change,
    Remove,
    Kill,
    Freeze,
    Thaw,
    Reboot,
    /// The host reboots, and starts its daemons and a container before it has its address.
    BootBeforeUnderlay,
    SwitchOff,
    SwitchOn,
    /// Removes the hosts that are switched off from the cluster. They stay out until all faults end.
    Forget,
    Isolate,
    Cut,
    Heal,
    FlushFirewall,
    Leave,
    Join,
    /// The host leaves, creates a network with other flags, starts a container in it, and joins again.
    JoinWithContainer,
    /// The host is switched off. The others remove that host and a network, and may create the network with other
    /// flags. Then the host returns.
    ReturnAfterRemoval,
    /// The host is cut off, and changes a network that another host uses. Then it returns.
    ChangeWhileCutOff,
    /// The host gets another address.
    Move,
    Pause,
}

/// The steps with their weights.
const WEIGHTS: [(Step, usize); 27] = [
    (Step::Run, 22),
    (Step::RunAgain, 8),
    (Step::Attach, 4),
    (Step::Stop, 9),
    (Step::Crash, 2),
    (Step::Create, 5),
    (Step::Change, 5),
    (Step::Remove, 4),
    (Step::Kill, 7),
    (Step::Freeze, 3),
    (Step::Thaw, 3),
    (Step::Reboot, 3),
    (Step::BootBeforeUnderlay, 3),
    (Step::SwitchOff, 2),
    (Step::SwitchOn, 3),
    (Step::Forget, 2),
    (Step::Isolate, 2),
    (Step::Cut, 2),
    (Step::Heal, 4),
    (Step::FlushFirewall, 4),
    (Step::Leave, 2),
    (Step::Join, 3),
    (Step::JoinWithContainer, 4),
    (Step::ReturnAfterRemoval, 3),
    (Step::ChangeWhileCutOff, 3),
    (Step::Move, 3),
    (Step::Pause, 6),
];

/// Creates each network on some host, and starts the first containers.
pub(super) fn begin(world: &mut World, random: &mut Random) {
    for network in &NETWORKS {
        let (_, creator) = world.systems().nth(random.below(world.machines.len())).expect("a machine");
        creator.cnm(&format!("network create -d overlay {} {}", network.flags[0], network.name));
        world.systems().for_each(|(_, system)| system.wait_for_network(network.name));
    }
    (0..5).for_each(|_| perform(world, Step::Run, random));
}

pub(super) fn perform_any(world: &mut World, random: &mut Random) {
    let steps: Vec<Step> = WEIGHTS.into_iter().flat_map(|(step, weight)| std::iter::repeat_n(step, weight)).collect();
    perform(world, steps[random.below(steps.len())], random);
}

fn perform(world: &mut World, step: Step, random: &mut Random) {
    // Each step takes the same random numbers, so that its outcome does not change the later ones.
    let (host, network, number) = (random.below(world.machines.len()), random.below(4) % 3, random.below(60));
    let network = &NETWORKS[network];
    eprintln!("{step:?} on {}, {}, {number}", world.machines[host].name, network.name);

    break_or_mend(world, step, host, number);
    let World { machines, removed, started, lan } = world;
    let is_any_missing =
        machines.iter().flat_map(|machine| &machine.system).filter(|one| one.is_member()).count() < machines.len();
    if matches!(step, Step::Leave | Step::JoinWithContainer) && !is_any_missing {
        let is_any_frozen = machines.iter().flat_map(|machine| &machine.system).any(|system| system.is_frozen);
        machines[host].has_left_during_fault |=
            is_any_frozen || lan.run("nft list set bridge lan cut").contains("elements");
        machines[host].was_outside = true;
    }
    if let Some(system) = machines[host].system.as_mut().filter(|system| system.is_member()) {
        *started += 1;
        match step {
            Step::Leave if !is_any_missing && !system.is_frozen => leave(system, removed),
            Step::JoinWithContainer if !is_any_missing && !system.is_frozen => {
                leave(system, removed);
                define(system, Step::Change, network, number, removed);
                run(system, &format!("c{started}"), network.name, None, "");
                world.join_all();
            }
            Step::ReturnAfterRemoval => return_after_removal(world, host, network, number),
            Step::BootBeforeUnderlay => boot_before_underlay(world, host, network),
            Step::ChangeWhileCutOff => change_while_cut_off(world, host, network, number),
            Step::Create | Step::Change | Step::Remove => define(system, step, network, number, removed),
            _ => use_containers(system, step, network, (&format!("c{started}"), number), removed),
        }
    }
    // A killed daemon is missing during the next step.
    if !matches!(step, Step::Kill) {
        world.restart_daemons();
    }
}

/// Performs the steps that disturb or restore machines, daemons and the LAN.
#[expect(clippy::disallowed_methods, reason = "a pause is one of the steps")]
fn break_or_mend(world: &mut World, step: Step, host: usize, number: usize) {
    let World { machines, removed, lan, .. } = world;
    let cut = |one: &str, other: &str| {
        lan.run(&format!("nft add element bridge lan cut {{ {one} . {other} , {other} . {one} }}"));
    };
    let name = machines[host].name.clone();
    let others: Vec<String> =
        machines.iter().map(|machine| machine.name.clone()).filter(|other| *other != name).collect();

    match step {
        Step::Pause => std::thread::sleep(Duration::from_secs([1, 3, 6][number % 3])),
        Step::Heal => drop(lan.run("nft flush set bridge lan cut")),
        Step::Cut => cut(&name, &others[number % others.len()]),
        Step::Isolate => others.iter().for_each(|other| cut(&name, other)),
        Step::Thaw => machines.iter_mut().flat_map(|machine| &mut machine.system).for_each(System::thaw),
        Step::SwitchOn => machines.iter_mut().for_each(|machine| machine.switch_on(lan)),
        Step::SwitchOff => removed.extend(machines[host].switch_off(lan)),
        Step::Reboot => {
            removed.extend(machines[host].switch_off(lan));
            machines[host].switch_on(lan);
        }
        Step::Move => {
            let last = 1 + u8::try_from(number % 7).expect("small");
            // Two machines keep the addresses that the others know.
            let staying = machines.iter().filter(|machine| !machine.has_moved && machine.name != name).count();
            if staying >= 2 && machines.iter().all(|machine| machine.last != last) {
                (machines[host].last, machines[host].has_moved) = (last, true);
                machines[host].set_address(lan);
            }
        }
        Step::Forget => {
            for off in machines.iter().filter(|machine| machine.system.is_none()) {
                machines[host]
                    .system
                    .iter()
                    .for_each(|system| drop(system.attempt(&format!("cluster rm {}", off.name))));
            }
            machines.iter_mut().for_each(|machine| machine.was_outside |= machine.system.is_none());
        }
        Step::Join => world.join_all(),
        _ => machines[host].system.iter_mut().for_each(|system| harm(system, step, number)),
    }
}

/// Performs the steps that harm the daemons or the firewall of a host.
fn harm(system: &mut System, step: Step, number: usize) {
    match (step, number % 4) {
        (Step::FlushFirewall, _) => drop(system.run("nft flush ruleset")),
        (Step::Kill, 0) => system.kill_processes("cnm-resolver"),
        (Step::Kill, 1) => system.kill_processes("repair --watch"),
        (Step::Kill, _) => system.member.kill_agent(),
        // Freeze the resolver only briefly, because each ADD waits for it.
        (Step::Freeze, 0) => {
            for (id, _) in system.processes().into_iter().filter(|(_, line)| line.contains("cnm-resolver")) {
                let script = format!("kill -STOP {id} && sleep 4 && kill -CONT {id}");
                system.jobs.push(system.member.start("sh", &["-c", &script]));
            }
        }
        (Step::Freeze, daemon) => {
            let daemon = if daemon == 1 { system.watcher.as_ref() } else { system.agent() };
            daemon.iter().for_each(|daemon| daemon.signal(Signal::SIGSTOP));
            system.is_frozen = true;
        }
        _ => {}
    }
}

/// Performs the steps that start and stop containers. A new one gets `name`.
fn use_containers(
    system: &mut System,
    step: Step,
    network: &Network,
    (name, number): (&str, usize),
    removed: &mut Vec<Endpoints>,
) {
    let own = number.checked_rem(system.containers.len());
    match (step, own) {
        (Step::Run, _) => {
            let port = INGRESS_PORTS.get(number % 3).filter(|_| network.name == NETWORKS[0].name);
            run(system, name, network.name, port.copied(), "");
        }
        (Step::RunAgain, _) => {
            let Some(old) = removed.pop() else { return };
            let (network, addresses) = old.addresses.first_key_value().expect("a network");
            let port = old.ingress_port.filter(|_| *network == NETWORKS[0].name);
            if !run(system, &old.name, network, port, &format!("--ip {}", addresses[0])) {
                removed.insert(0, old);
            }
        }
        (Step::Attach, Some(own)) => {
            let mut endpoints = system.containers[own].endpoints.clone();
            // A published port answers by the default route, which another network might take.
            if endpoints.ingress_port.is_none() && !endpoints.addresses.contains_key(network.name) {
                system.attach(&mut endpoints, network.name, None, "");
                system.containers[own].endpoints = endpoints;
            }
        }
        (Step::Stop, Some(own)) => {
            let name = system.containers[own].endpoints.name.clone();
            removed.extend(system.stop(|container| container.name == name));
        }
        (Step::Crash, Some(own)) if !system.is_frozen => {
            let container = system.containers.remove(own);
            let endpoints = system.destroy(container);
            system.wait_for_deleted_veths();
            endpoints.addresses.keys().for_each(|network| drop(system.attempt(&format!("prune {network}"))));
            removed.push(endpoints);
        }
        _ => {}
    }
}

/// Tries to start a container. Returns whether it runs.
fn run(system: &mut System, name: &str, network: &'static str, port: Option<u16>, flags: &str) -> bool {
    let mut container = system.create_container(name);
    let is_connected = system.attach(&mut container.endpoints, network, port, flags);
    if is_connected {
        system.containers.push(container)
    } else {
        drop(system.destroy(container))
    }
    is_connected
}

/// Performs the steps that create and remove networks.
fn define(system: &mut System, step: Step, network: &Network, number: usize, removed: &mut Vec<Endpoints>) {
    let (name, way) = (network.name, system.way_of(network));
    if !matches!(step, Step::Create) {
        removed.extend(system.stop(|container| container.addresses.contains_key(name)));
        system.attempt(&format!("network rm {name}"));
    }
    let flags = match (step, way) {
        (Step::Change, way) => network.flags[1 - way.unwrap_or_default()],
        (Step::Create, None)
            if number.is_multiple_of(3) && system.attempt(&format!("network exists {name}")).is_some() =>
        {
            ""
        }
        (Step::Create, None) => network.flags[number % 2],
        _ => return,
    };
    system.attempt(&format!("network create -d overlay {flags} {name}"));
}

fn boot_before_underlay(world: &mut World, host: usize, network: &Network) {
    break_or_mend(world, Step::Reboot, host, 0);
    world.machines[host].system.iter().for_each(|system| drop(system.run("ip -4 address flush dev eth0")));
    world.restart_daemons();

    let name = format!("c{}", world.started);
    run(world.machines[host].system.as_mut().expect("a running machine"), &name, network.name, None, "");
    world.machines[host].set_address(&world.lan);
}

fn return_after_removal(world: &mut World, host: usize, network: &Network, number: usize) {
    // After the pause, the other hosts accept that the host is down.
    for step in [Step::Thaw, Step::SwitchOff, Step::Pause] {
        break_or_mend(world, step, host, 1);
    }
    break_or_mend(world, Step::Forget, (host + 1) % world.machines.len(), 0);

    let mut others: Vec<&mut System> = world.machines.iter_mut().flat_map(|machine| &mut machine.system).collect();
    for system in &mut others {
        define(system, Step::Remove, network, number, &mut world.removed);
    }
    if let Some(system) = others.first_mut()
        && number.is_multiple_of(2)
    {
        define(system, Step::Change, network, number, &mut world.removed);
    }
    world.machines[host].switch_on(&world.lan);
}

/// Checks that a host that is cut off changes only itself: a host that could start a container before still can.
fn change_while_cut_off(world: &mut World, host: usize, network: &Network, number: usize) {
    let witness = (host + 1) % world.machines.len();
    let starts_container = |world: &mut World| {
        world.started += 1;
        let name = format!("c{}", world.started);
        run(world.machines[witness].system.as_mut().expect("a running machine"), &name, network.name, None, "")
    };
    // Let the changes from earlier faults arrive first, so that they are not blamed on this one.
    end_faults(world);
    wait_until_all_are_alive(world);
    let has_started_before = starts_container(world);

    for step in [Step::Isolate, Step::Pause] {
        break_or_mend(world, step, host, 1);
    }
    let system = world.machines[host].system.as_mut().expect("a running machine");
    define(system, Step::Change, network, number, &mut world.removed);

    break_or_mend(world, Step::Heal, host, 0);
    wait_until_all_are_alive(world);
    assert!(!has_started_before || starts_container(world), "the host that was cut off has changed {}", network.name);
}

/// Waits until each host gets heartbeats from all others, and has had time to merge their catalogs.
fn wait_until_all_are_alive(world: &mut World) {
    checks::settle("heartbeats", || checks::heartbeats(world));
    break_or_mend(world, Step::Pause, 0, 1);
}

fn leave(system: &mut System, removed: &mut Vec<Endpoints>) {
    removed.extend(system.stop(|_| true));
    system.attempt(&format!("network rm --force {}", NETWORKS[0].name));
    system.attempt("cluster leave");
}

/// Ends all faults, so that every machine runs, is reachable and is a cluster member.
pub(super) fn end_faults(world: &mut World) {
    for step in [Step::Heal, Step::Thaw, Step::SwitchOn, Step::Join] {
        break_or_mend(world, step, 0, 0);
        world.restart_daemons();
    }

    // A removed host needs a moment to learn of its removal.
    if world.machines.iter().any(|machine| machine.was_outside) {
        break_or_mend(world, Step::Pause, 0, 1);
        world.join_removed();
    }
}

/// Follows the advice of `cnm cluster leave`: removes the former identity of each host that could not say goodbye.
pub(super) fn remove_unnoticed_leavers(world: &World) {
    for leaver in world.machines.iter().filter(|machine| machine.has_left_during_fault) {
        // The command is refused if only the running host has that name.
        world.systems().for_each(|(_, system)| drop(system.try_cnm(&format!("cluster rm {}", leaver.name))));
    }
}

/// Follows the advice of `cnm status`: hosts whose definition differs recreate the network with the definition of the
/// first host that is not told to change. If there is no such host, all hosts create the network again.
pub(super) fn correct_definitions(world: &mut World) {
    for network in &NETWORKS {
        let name = network.name;
        let first = world
            .systems()
            .filter(|(_, system)| !checks::is_told_to_remove(system, name))
            .find_map(|(_, system)| system.way_of(network));
        let mut wrong: Vec<&mut System> = world.machines.iter_mut().flat_map(|machine| &mut machine.system).collect();
        wrong.retain(|system| first.is_none() || system.way_of(network).is_some_and(|way| Some(way) != first));

        for system in &mut wrong {
            world.removed.extend(system.stop(|container| container.addresses.contains_key(name)));
            system.cnm(&format!("network rm --force {name}"));
        }
        for system in wrong {
            // `network create` is refused until this host has learned that the other hosts have removed their
            // definitions.
            let line = format!("network create -d overlay {} {name}", network.flags[first.unwrap_or_default()]);
            eventually("the network is created again", || system.attempt(&line).ok_or_else(|| line.clone()));
        }
    }
}

/// Stops the containers whose static IP was assigned while another host that uses the address could not advertise it.
/// `cnm status` must report each of them.
pub(super) fn correct_requested_addresses(world: &mut World) {
    let all: Vec<Endpoints> = world.containers().map(|container| container.endpoints.clone()).collect();
    let ipv4 = |one: &Endpoints| -> Vec<IpAddr> { one.addresses.values().map(|addresses| addresses[0]).collect() };
    let is_twice = |one: &Endpoints| {
        let mut others = all.iter().filter(|other| other.name != one.name).flat_map(ipv4);
        one.is_requested && others.any(|address| ipv4(one).contains(&address))
    };
    for (_, system) in world.systems() {
        if system.containers.iter().any(|container| is_twice(&container.endpoints)) {
            system.wait_for_problem("status", &["has lost its address"]);
        }
    }
    for system in world.machines.iter_mut().flat_map(|machine| &mut machine.system) {
        world.removed.extend(system.stop(is_twice));
    }
}

/// Starts a container with a published port on each host, and one in the internal network.
pub(super) fn start_last_containers(world: &mut World) {
    let systems = world.machines.iter_mut().flat_map(|machine| &mut machine.system);
    for (number, system) in systems.enumerate() {
        for (network, port) in [(NETWORKS[0].name, Some(INGRESS_PORTS[0])), (NETWORKS[2].name, None)] {
            let name = format!("last-{network}{number}");
            eventually("a container starts", || {
                run(system, &name, network, port, "").then_some(()).ok_or_else(|| name.clone())
            });
        }
    }
}

pub(super) fn remove_everything(world: &mut World) {
    let names = NETWORKS.map(|network| network.name).join(" ");
    for system in world.machines.iter_mut().flat_map(|machine| &mut machine.system) {
        system.stop(|_| true);
        system.cnm(&format!("network rm --force {names}"));
    }
    for (_, system) in world.systems() {
        eventually("no host has a network", || {
            let listed = system.cnm("network ls --filter driver=overlay --format {{.Name}}");
            if listed.is_empty() { Ok(()) } else { Err(listed) }
        });
    }
    world.systems().for_each(|(_, system)| drop(system.cnm("cluster leave")));
}
