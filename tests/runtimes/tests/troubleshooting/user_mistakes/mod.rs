//! The mistakes that users of Docker and podman ask about in public. For each, the verdict of `cnm trace` agrees with a
//! real client, the cause is named, and the printed remedy makes the connection work.
//!
//! There is one mistake for each kind of cause or recorded fact. The unit tests of `diagnosis` have the variants.

mod crashed_client;
mod lab;
mod names;
mod networks;
mod pairs;
mod ports;
mod remedies;
mod remedy;

use self::lab::{Engine, HostKind, Lab};

/// A row of the table.
#[derive(Debug, Clone, Default)]
#[must_use]
struct Mistake {
    /// The arguments of `cnm trace`. `IP` in `to` is the last address of the container `web`.
    from: &'static str,
    to: &'static str,
    /// Each network's name and options.
    networks: Vec<(&'static str, &'static str)>,
    /// The options of a podman pod.
    pod: Option<&'static str>,
    containers: Vec<Container>,
    /// The address of a web server on the host.
    host_server: Option<&'static str>,
    /// A script that runs when the containers have started. `engine` is the command of Docker or podman.
    damage: String,
    /// A script that must succeed after the remedy.
    check: &'static str,
    /// A script that runs at the end.
    clean_up: &'static str,
    /// Whether the real connection fails only if it gets a particular replica.
    fails_sometimes: bool,
    /// What the cause must say.
    words: Vec<&'static str>,
    /// The only engine with which the mistake is possible.
    only_with: Option<Engine>,
    /// Whether the mistake is impossible on a host with systemd-resolved.
    excludes_resolved: bool,
    /// The host for a row of `remedies`.
    host_kind: HostKind,
}

#[derive(Debug, Clone, Default)]
struct Container {
    name: String,
    options: String,
    /// The port or address of the container's web server.
    listens_on: Option<String>,
}

impl Mistake {
    fn connecting(from: &'static str, to: &'static str) -> Self {
        Self { from, to, ..Self::default() }
    }

    fn network(mut self, name: &'static str, options: &'static str) -> Self {
        self.networks.push((name, options));
        self
    }

    /// Adds the container `app`.
    fn app(self, options: &str) -> Self {
        self.container("app", options, None)
    }

    /// Adds the container `web`, whose server listens on a port or an address.
    fn web(self, options: &str, listens_on: &str) -> Self {
        self.container("web", options, Some(listens_on))
    }

    fn container(mut self, name: &str, options: &str, listens_on: Option<&str>) -> Self {
        let listens_on = listens_on.map(str::to_owned);
        self.containers.push(Container { name: name.into(), options: options.into(), listens_on });
        self
    }

    fn pod(self, options: &'static str) -> Self {
        Self { pod: Some(options), ..self }
    }

    fn fails_sometimes(self) -> Self {
        Self { fails_sometimes: true, ..self }
    }

    fn host_server(self, address: &'static str) -> Self {
        Self { host_server: Some(address), ..self }
    }

    fn after(self, damage: &str) -> Self {
        Self { damage: damage.to_owned(), ..self }
    }

    fn then_check(self, check: &'static str) -> Self {
        Self { check, ..self }
    }

    fn only_without_resolved(self) -> Self {
        Self { excludes_resolved: true, ..self }
    }

    fn clean_up(self, clean_up: &'static str) -> Self {
        Self { clean_up, ..self }
    }

    fn says(self, words: &[&'static str]) -> Self {
        Self { words: words.to_vec(), ..self }
    }

    fn only_with(self, engine: Engine) -> Self {
        Self { only_with: Some(engine), ..self }
    }
}

/// Starts an engine, and checks each mistake that is possible with it.
#[track_caller]
fn check_all(engine: Engine, kind: HostKind, mut mistakes: Vec<Mistake>) {
    let lab = Lab::start(engine, kind);
    mistakes.retain(|mistake| mistake.only_with.is_none_or(|only| only == engine));
    mistakes.retain(|mistake| kind == HostKind::Plain || !mistake.excludes_resolved);
    let failures = Vec::from_iter(mistakes.iter().filter_map(|mistake| lab.check(mistake).err()));
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

/// Makes two tests of each function that returns mistakes: with Docker and with podman.
macro_rules! with_both_engines {
    ($($group:ident),*) => {
        $(mod $group {
            use super::super::{Engine, HostKind, check_all};

            #[test]
            fn with_docker() {
                check_all(Engine::Docker, HostKind::Plain, super::$group());
            }

            #[test]
            fn with_podman() {
                check_all(Engine::Podman, HostKind::Plain, super::$group());
            }
        })*
    };
}
use with_both_engines;
