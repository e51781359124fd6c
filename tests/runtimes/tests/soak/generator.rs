//! Invents random steps that fit the model. The seed fixes the steps, but not their timing.

use cnm_tests::Random;

use crate::model::{Container, Model};
use crate::network::{Driver, NETWORKS, Network};
use crate::step::{ALIASES, DAEMONS, HOST_PORTS, NAMES, Step};

/// How often each verb is chosen. These verbs can run at the same time as others.
const CONCURRENT_VERBS: [(&str, usize); 13] = [
    ("run", 24),
    ("start", 8),
    ("stop", 3),
    ("kill", 2),
    ("die", 3),
    ("restart", 5),
    ("rm", 8),
    ("connect", 14),
    ("disconnect", 6),
    ("reload", 4),
    ("update", 4),
    ("flush", 3),
    ("slay", 5),
];
/// These verbs run alone. `burst` stands for several concurrent verbs.
const OTHER_VERBS: [(&str, usize); 12] = [
    ("burst", 14),
    ("create", 8),
    ("remove", 2),
    ("route", 14),
    ("ufw", 4),
    ("unwatched", 2),
    ("cut", 2),
    ("heal", 25),
    ("jobs", 3),
    ("reboot", 2),
    ("crash", 2),
    ("upgrade", 25),
];
/// These verbs change nothing in the model. They only accompany concurrent verbs and `jobs`.
const ACCOMPANYING_VERBS: [&str; 2] = ["prune", "rush"];
/// The verbs that end a host's daemons.
const DAEMON_ENDING_VERBS: [&str; 4] = ["slay", "unwatched", "reboot", "crash"];

const BURST_LENGTH: usize = 4;
/// How often arguments are chosen for a verb before another verb gets its turn.
const ATTEMPTS: usize = 12;

/// The number of containers that the release starts, before any other step.
const FIRST_CONTAINERS: usize = 4;

pub(crate) struct Generator {
    random: Random,
    /// Chooses the [`ACCOMPANYING_VERBS`], so that they do not affect a seed's other actions.
    accompaniment: Random,
    model: Model,
    count: usize,
    /// With an even seed, the second host's daemons run until the end, so that their leaks show.
    spares_second_host: bool,
}

/// Returns the verbs of all actions.
pub(crate) fn list_verbs() -> impl Iterator<Item = &'static str> {
    let verbs = CONCURRENT_VERBS.into_iter().chain(OTHER_VERBS).map(|(verb, _)| verb);
    verbs.filter(|verb| *verb != "burst").chain(ACCOMPANYING_VERBS)
}

impl Generator {
    pub(crate) fn new(seed: u64) -> Self {
        // The multiplication makes the first numbers of small seeds differ.
        let random = Random(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1);
        let accompaniment = Random(seed.wrapping_mul(0xc2b2_ae3d_27d4_eb4f) | 1);
        Self { random, accompaniment, model: Model::new(), count: 0, spares_second_host: seed.is_multiple_of(2) }
    }

    fn choose_verb(&mut self, verbs: &[(&'static str, usize)]) -> &'static str {
        let tickets = Vec::from_iter(verbs.iter().flat_map(|&(verb, weight)| std::iter::repeat_n(verb, weight)));
        self.random.choose(&tickets)
    }

    fn invent_step(&mut self) -> String {
        loop {
            let verb = self.choose_verb(&[&CONCURRENT_VERBS[..], &OTHER_VERBS].concat());
            if verb == "burst" {
                let burst = self.invent_burst();
                return self.accompany(burst);
            }
            if let Some(action) = self.invent_action(verb) {
                let is_concurrent = verb == "jobs" || CONCURRENT_VERBS.iter().any(|(other, _)| *other == verb);
                return if is_concurrent { self.accompany(action) } else { action };
            }
        }
    }

    /// Lets `cnm prune` run at the same time as about every second step, in one of the networks that the step names or
    /// in a network of cnitool. In the latter, more containers start meanwhile.
    fn accompany(&mut self, step: String) -> String {
        let host = parse(&step).actions[0].host + 1;
        let is_candidate = |network: &Network| {
            network.driver == Driver::Cnitool || step.split([' ', ',']).any(|word| word == network.name)
        };
        let Network { name, driver, .. } =
            self.accompaniment.choose(&Vec::from_iter(NETWORKS.into_iter().filter(is_candidate)));

        let mut accompanied = format!("{step} & prune {host} {name}");
        if driver == Driver::Cnitool {
            accompanied += &format!(" & rush {host} {name}");
        }
        let fits = self.model.clone().apply(&parse(&accompanied));
        if fits && self.accompaniment.below(2) == 0 { accompanied } else { step }
    }

    /// Returns actions whose order does not matter: each fits alone, and they share no container, port or list.
    fn invent_burst(&mut self) -> String {
        let list_claims = |action: &str| {
            let is_claim = |word: &&str| word.starts_with("app") || word.starts_with("808") || *word == "update";
            Vec::from_iter(action.split(' ').filter(is_claim).map(str::to_owned))
        };
        let mut actions = Vec::new();
        let mut claims = Vec::new();
        while actions.len() < BURST_LENGTH {
            let verb = self.choose_verb(&CONCURRENT_VERBS);
            if let Some(action) = self.invent_action(verb)
                && !list_claims(&action).iter().any(|claim| claims.contains(claim))
            {
                claims.extend(list_claims(&action));
                actions.push(action);
            }
        }
        actions.join(" & ")
    }

    fn invent_action(&mut self, verb: &str) -> Option<String> {
        (0..ATTEMPTS).find_map(|_| {
            let host = self.random.below(2);
            if host == 1 && self.spares_second_host && DAEMON_ENDING_VERBS.contains(&verb) {
                return None;
            }
            let text = format!("{verb} {} {}", host + 1, self.invent_arguments(verb, host)?).trim().to_owned();
            self.model.clone().apply(&parse(&text)).then_some(text)
        })
    }

    fn invent_arguments(&mut self, verb: &str, host: usize) -> Option<String> {
        let alias = self.random.choose(&ALIASES);
        Some(match verb {
            "run" => {
                let name = self.random.choose(&NAMES);
                let port =
                    HOST_PORTS.get(self.random.below(HOST_PORTS.len() + 1)).map_or("-".to_owned(), u16::to_string);
                let policy = self.random.choose(&["no", "always"]);
                format!("{name} {} {alias} {port} {policy}", self.choose_networks(host))
            }
            "start" | "stop" | "kill" | "die" | "restart" | "rm" | "reload" => {
                self.choose_container(host)?.0.to_owned()
            }
            "connect" => format!("{} {} {alias}", self.choose_container(host)?.0, self.choose_network(host).name),
            "disconnect" => {
                let (name, network) = self.choose_container(host)?;
                format!("{name} {}", network.name)
            }
            "route" => {
                let (name, network) = self.choose_container(host)?;
                format!("{name} {} {}", network.name, self.choose_container(host)?.0)
            }
            "create" => self.random.choose(&NETWORKS).name.to_owned(),
            "remove" | "jobs" => self.choose_network(host).name.to_owned(),
            "crash" => format!("{} {}", self.choose_network(host).name, 200 + self.random.below(1200)),
            "update" => {
                format!(
                    "{} {}",
                    self.random.choose(&["7001", "7002", "none"]),
                    self.random.choose(&["router", "station"])
                )
            }
            "ufw" => self.random.choose(&["open", "shut", "off", "off", "off"]).to_owned(),
            "slay" => self.random.choose(&DAEMONS).0.to_owned(),
            _ => String::new(),
        })
    }

    /// Returns one of a host's containers, with one of its networks.
    fn choose_container(&mut self, host: usize) -> Option<(&'static str, Network)> {
        let containers = Vec::from_iter(self.model.containers.values().filter(|container| container.host == host));
        if containers.is_empty() {
            return None;
        }
        let container = self.random.choose(&containers);
        Some((container.name, self.random.choose(&Vec::from_iter(container.networks()))))
    }

    /// Chooses one of a host's networks. Those with a container are more likely, so that containers have neighbours.
    fn choose_network(&mut self, host: usize) -> Network {
        let mut tickets = Vec::new();
        for &network in &self.model.hosts[host].networks {
            let is_near = |container: &&Container| container.host == host || network.spans_hosts();
            let is_used = self.model.running().filter(is_near).any(|container| container.is_in(network));
            let weight = match network.driver {
                Driver::Cnitool | Driver::Reference => 1,
                // Containers meet other programs in these networks.
                Driver::Macvlan | Driver::PodmanDefault => 3,
                _ => 2,
            };
            tickets.extend(std::iter::repeat_n(network, if is_used { 2 * weight } else { weight }));
        }
        self.random.choose(&tickets)
    }

    /// Chooses one or two networks for a new container.
    fn choose_networks(&mut self, host: usize) -> String {
        let first = self.choose_network(host);
        if self.random.below(3) == 0 {
            return first.name.to_owned();
        }
        loop {
            let second = self.choose_network(host);
            if second != first && second.has_runtime_of(first) {
                return format!("{},{}", first.name, second.name);
            }
            if second == first && !first.is_of_cnitool() {
                return first.name.to_owned();
            }
        }
    }
}

impl Iterator for Generator {
    type Item = Step;

    fn next(&mut self) -> Option<Step> {
        let text = match self.count {
            0 => create_all_networks(),
            1..=FIRST_CONTAINERS => std::iter::repeat_with(|| self.invent_action("run")).flatten().next()?,
            _ => self.invent_step(),
        };
        let step = parse(&text);
        self.count += 1;
        self.model.apply(&step);
        Some(step)
    }
}

fn create_all_networks() -> String {
    let networks = NETWORKS.iter().filter(|network| !network.is_permanent());
    Vec::from_iter(networks.map(|Network { name, .. }| format!("create 1 {name} & create 2 {name}"))).join(" & ")
}

fn parse(text: &str) -> Step {
    text.parse().expect("the generator writes valid steps")
}
