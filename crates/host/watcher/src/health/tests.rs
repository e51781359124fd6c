//! Runs the follower in virtual time, against an engine whose events are dropped, delayed, reordered and repeated at
//! random. Meanwhile, inspections and writes fail, other programs change the files, and the watcher restarts.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant, SystemTime};

use cni_protocol::Error;
use cni_runtime::cache::{Changes, SavedResult};
use cni_runtime::container::{ENGINE_ID, POD_NAME, name};
use engine_client::container::{ContainerInfo, Event, SentSignal};
use engine_client::docker::api::parse;
use engine_client::owner::{DOCKERS_PORTS, followed_id};
use model::{AttachmentId, Readiness};
use nix::libc::{SIGHUP, SIGTERM};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;

use super::docker::DockerEngine;
use super::engine::{Containers, Engine, Summary};
use super::follower::Follower;
use super::host::Host;
use super::podman::PodmanEngine;

const IDS: [&str; 4] = ["a", "b", "c", "d"];
const NETWORKS: [&str; 2] = ["back", "front"];
/// The longest delay of an event.
const MAX_DELAY: Duration = Duration::from_secs(8);
/// The time without disturbances after which the files must be right. It is shorter than the engines' intervals of
/// inspections, so the polls have to find the lost events.
const CALM: Duration = Duration::from_secs(20);

/// A run of a container.
struct Run {
    number: u32,
    started_at: SystemTime,
    name: String,
    /// The status of the health check.
    status: &'static str,
    has_been_healthy: bool,
    is_paused: bool,
    /// Whether the container has got its stop signal, and no `cnm drain --undo` has followed.
    is_stopping: bool,
}

impl Run {
    fn inspect(&self, id: &str) -> ContainerInfo {
        let started_at = humantime::format_rfc3339_nanos(self.started_at).to_string();
        let state = json!({"Running": true, "Paused": self.is_paused, "StartedAt": started_at, "Health": {"Status": self.status}});
        parse(&json!({"Id": id, "Name": self.name, "State": state})).unwrap()
    }

    fn expected_health(&self) -> Readiness {
        match self.status {
            _ if self.is_paused => Readiness::Paused,
            _ if self.is_stopping => Readiness::Stopping,
            "starting" => Readiness::Starting,
            "unhealthy" => Readiness::Unhealthy,
            _ => Readiness::Ready,
        }
    }
}

/// The engine and the host's files.
struct World {
    rng: StdRng,
    is_docker: bool,
    start: Instant,
    elapsed: Duration,
    /// Whether the containers change, and inspections and writes fail.
    is_disturbed: bool,
    runs: BTreeMap<&'static str, Run>,
    /// The events on their way, each with the time of its arrival.
    events: Vec<(Duration, Event)>,
    /// Each attachment's saved result and health.
    files: BTreeMap<(String, String), (SavedResult, Readiness)>,
    stop_signals: BTreeMap<String, SystemTime>,
    inspection_count: u32,
}

impl World {
    fn time(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + self.elapsed
    }

    fn fail_at_random(&mut self) -> Result<(), Error> {
        if self.is_disturbed && self.rng.random_bool(0.2) { Err(Error::internal("it fails")) } else { Ok(()) }
    }

    /// Sends an event up to three times, but at least `min_copies` times.
    fn send(&mut self, event: &Event, min_copies: u32) {
        for _ in 0..self.rng.random_range(min_copies..=3) {
            let delay = MAX_DELAY.mul_f64(self.rng.random::<f64>().powi(3));
            self.events.push((self.elapsed + delay, event.clone()));
        }
    }

    /// Lets some time pass, in which a container may change.
    fn pass(&mut self, duration: Duration) {
        self.elapsed += duration + Duration::from_millis(1);
        if self.is_disturbed && self.rng.random_bool(0.3) {
            let id = IDS[self.rng.random_range(..IDS.len())];
            self.change(id);
            self.send(&Event::Changed(id.to_owned()), 0);
            self.elapsed += Duration::from_millis(1);
        }
    }

    fn change(&mut self, id: &'static str) {
        let status = ["", "starting", "healthy", "unhealthy"][self.rng.random_range(..4_usize)];
        let signal = SentSignal { container: id.to_owned(), number: SIGTERM, time: self.time() };
        let kind = self.rng.random_range(0..10);
        let Some(run) = self.runs.get_mut(id) else { return self.start(id) };
        match kind {
            0 => self.start(id),
            1 => self.stop(id),
            2 => run.is_paused ^= true,
            3 if self.is_docker => run.name = format!("{id}-{}", self.elapsed.as_millis()),
            // Nothing else shows a signal, so its event is not dropped.
            4 if self.is_docker => {
                run.is_stopping = true;
                self.send(&Event::Signalled(signal), 1);
            }
            5 if self.is_docker => self.send(&Event::Signalled(SentSignal { number: SIGHUP, ..signal }), 0),
            // Another program changes the file.
            6 => {
                let health = [Readiness::Ready, Readiness::Stopping][self.rng.random_range(..2_usize)];
                self.files.entry((NETWORKS[0].into(), id.into())).and_modify(|file| file.1 = health);
            }
            _ => {
                run.status = status;
                run.has_been_healthy |= matches!(status, "" | "healthy");
            }
        }
    }

    /// Starts or restarts a container.
    fn start(&mut self, id: &'static str) {
        let number = self.rng.random();
        let run = Run {
            number,
            started_at: self.time(),
            name: id.into(),
            status: "starting",
            has_been_healthy: false,
            is_paused: false,
            is_stopping: false,
        };
        for network in NETWORKS {
            let mut saved = SavedResult {
                id: AttachmentId::new(network, id, "eth0"),
                netns: format!("/run/netns/netns-{}", run.number),
                args: vec![(POD_NAME.into(), run.name.clone()), (ENGINE_ID.into(), id.into())],
                ..SavedResult::default()
            };
            if self.is_docker {
                saved.capabilities.insert(DOCKERS_PORTS.into(), json!([]));
            }
            self.files.insert((network.into(), id.into()), (saved, Readiness::Starting));
        }
        self.runs.insert(id, run);
    }

    fn stop(&mut self, id: &str) {
        self.runs.remove(id);
        self.files.retain(|(_, container), _| container != id);
    }

    fn assert_files_are_right(&self, context: &str) {
        for ((network, id), (saved, health)) in &self.files {
            let run = &self.runs[id.as_str()];
            assert_eq!(*health, run.expected_health(), "{context}: {id} in {network}");
            assert_eq!(name(saved), Some(run.name.as_str()), "{context}: {id} in {network}");
        }
    }
}

/// An engine with the constants of the real engine `E`.
struct FakeEngine<E>(Rc<RefCell<World>>, std::marker::PhantomData<E>);

impl<E: Engine> Engine for FakeEngine<E> {
    const NAME: &str = E::NAME;
    const POLL_INTERVAL: Duration = E::POLL_INTERVAL;
    const INSPECTION_INTERVAL: Duration = E::INSPECTION_INTERVAL;
    const MAX_INSPECTED: usize = E::MAX_INSPECTED;

    fn container_id(saved: &SavedResult) -> Option<&str> {
        E::container_id(saved)
    }

    fn wait_for_events(&mut self, _: &Containers, timeout: Duration) -> Vec<Event> {
        let world = &mut *self.0.borrow_mut();
        world.pass(timeout);
        world.events.extract_if(.., |(arrival, _)| *arrival <= world.elapsed).map(|(_, event)| event).collect()
    }

    fn poll(&mut self, _: &Containers) -> Result<BTreeMap<String, Summary>, Error> {
        let world = &mut *self.0.borrow_mut();
        world.fail_at_random()?;
        let summarise = |id, run: &Run| Summary {
            health: run.inspect(id).state.health(),
            name: world.is_docker.then(|| run.name.clone()),
        };
        Ok(world.runs.iter().map(|(id, run)| ((*id).to_owned(), summarise(id, run))).collect())
    }

    fn inspect(&mut self, _: &Containers, ids: &[&str]) -> Result<Vec<ContainerInfo>, Error> {
        let world = &mut *self.0.borrow_mut();
        let inspect = |id: &&str| world.runs.get(id).map_or(ContainerInfo::without_process(id), |run| run.inspect(id));
        let inspections = ids.iter().map(inspect).collect();
        world.inspection_count += 1;
        // The answer may be outdated when it arrives.
        world.pass(Duration::from_millis(50));
        world.fail_at_random().map(|()| inspections)
    }
}

struct FakeHost {
    world: Rc<RefCell<World>>,
    known_results: Vec<SavedResult>,
}

impl Host for FakeHost {
    fn now(&self) -> Instant {
        let world = self.world.borrow();
        world.start + world.elapsed
    }

    fn read_saved_results(&mut self) -> Changes {
        let current = Vec::from_iter(self.world.borrow().files.values().map(|(saved, _)| saved.clone()));
        let former = std::mem::replace(&mut self.known_results, current.clone());
        let added = current.iter().filter(|saved| !former.contains(saved)).cloned().collect();
        Changes { added, removed: former.into_iter().filter(|saved| !current.contains(saved)).collect(), error: None }
    }

    fn read_health(&self, attachments: &[&AttachmentId]) -> Result<Vec<Option<Readiness>>, Error> {
        let world = &mut *self.world.borrow_mut();
        world.fail_at_random()?;
        Ok(attachments.iter().map(|id| Some(world.files.get(&key(id))?.1)).collect())
    }

    fn write_health(&mut self, saved: &SavedResult, health: Readiness) -> Result<(), Error> {
        let world = &mut *self.world.borrow_mut();
        world.fail_at_random()?;
        let (current, saved_health) = world.files.get_mut(&key(&saved.id)).expect("the attachment exists");
        let was_ready = world.runs[current.id.container.as_str()].has_been_healthy;
        assert!(was_ready || health != Readiness::Ready, "a new run gets the health of an earlier one");
        *saved_health = health;
        Ok(())
    }

    fn read_stop_signal(&self, id: &str) -> Result<Option<SystemTime>, Error> {
        let world = &mut *self.world.borrow_mut();
        world.fail_at_random().map(|()| world.stop_signals.get(id).copied())
    }

    fn write_stop_signal(&mut self, id: &str, time: SystemTime) -> Result<(), Error> {
        let world = &mut *self.world.borrow_mut();
        world.fail_at_random().map(|()| _ = world.stop_signals.insert(id.to_owned(), time))
    }

    fn remove_stop_signal(&mut self, id: &str) -> Result<(), Error> {
        self.world.borrow_mut().stop_signals.remove(id);
        Ok(())
    }

    fn rename(&mut self, saved: &SavedResult, container: &ContainerInfo) {
        let world = &mut *self.world.borrow_mut();
        assert_eq!(followed_id(saved), Some(container.id.as_str()));
        if world.fail_at_random().is_ok() {
            world.files.entry(key(&saved.id)).and_modify(|file| file.0.args[0].1 = container.name().to_owned());
        }
    }

    fn log_failed_save(&mut self, _: Error) {}

    fn report_problem(&mut self, _: Option<&String>) {}
}

fn key(attachment: &AttachmentId) -> (String, String) {
    (attachment.network.clone(), attachment.container.clone())
}

fn new_world<E: Engine>(seed: u64) -> Rc<RefCell<World>> {
    Rc::new(RefCell::new(World {
        rng: StdRng::seed_from_u64(seed),
        is_docker: E::NAME == DockerEngine::NAME,
        start: Instant::now(),
        elapsed: Duration::ZERO,
        is_disturbed: false,
        runs: BTreeMap::new(),
        events: Vec::new(),
        files: BTreeMap::new(),
        stop_signals: BTreeMap::new(),
        inspection_count: 0,
    }))
}

fn start_watcher<E: Engine>(world: &Rc<RefCell<World>>) -> Follower<FakeEngine<E>, FakeHost> {
    let host = FakeHost { world: Rc::clone(world), known_results: Vec::new() };
    Follower::new(FakeEngine(Rc::clone(world), std::marker::PhantomData), host)
}

fn run<E: Engine>(follower: &mut Follower<E, FakeHost>, world: &RefCell<World>, duration: Duration) {
    let end = world.borrow().elapsed + duration;
    while world.borrow().elapsed < end {
        follower.step();
    }
}

fn assert_files_follow_the_engine<E: Engine>(seed: u64) {
    let world = new_world::<E>(seed);
    let mut follower = start_watcher::<E>(&world);
    for round in 0..6 {
        world.borrow_mut().is_disturbed = true;
        run(&mut follower, &world, Duration::from_secs(15));
        world.borrow_mut().is_disturbed = false;
        run(&mut follower, &world, CALM);
        world.borrow().assert_files_are_right(&format!("seed {seed}, round {round}"));

        // `cnm drain --undo` for one container, and sometimes a restart of the watcher.
        let id = IDS[round % IDS.len()];
        world.borrow_mut().stop_signals.remove(id);
        world.borrow_mut().runs.entry(id).and_modify(|run| run.is_stopping = false);
        if round % 2 == 1 {
            follower = start_watcher(&world);
        }
    }
}

#[test]
fn the_files_follow_docker_whatever_happens_to_its_events() {
    (0..25).for_each(assert_files_follow_the_engine::<DockerEngine>);
}

#[test]
fn the_files_follow_podman_whatever_happens_to_its_events() {
    (0..25).for_each(assert_files_follow_the_engine::<PodmanEngine>);
}

#[test]
fn idle_containers_share_one_run_of_podman_whenever_they_have_started() {
    let world = new_world::<PodmanEngine>(0);
    let mut follower = start_watcher::<PodmanEngine>(&world);
    for id in IDS {
        world.borrow_mut().start(id);
        run(&mut follower, &world, Duration::from_secs(7));
    }

    world.borrow_mut().inspection_count = 0;
    run(&mut follower, &world, 5 * PodmanEngine::INSPECTION_INTERVAL);
    assert_eq!(world.borrow().inspection_count, 5);
}
