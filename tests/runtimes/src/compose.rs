//! `docker compose` with Docker, and with podman's Docker-compatible API.

use std::fs;
use std::ops::Deref;

use cnm_tests::{Finished, Host};

use crate::Machine;

/// A project of `docker compose`.
#[derive(Debug)]
pub struct Compose<'a, H: Deref<Target = Host> = Box<Host>> {
    machine: &'a Machine<H>,
    engine: String,
    file: String,
}

impl<'a, H: Deref<Target = Host>> Compose<'a, H> {
    /// Writes the file of the project. `engine` is the socket of Docker or podman.
    ///
    /// # Panics
    /// If `docker compose` is not installed.
    #[must_use]
    #[track_caller]
    pub fn new(machine: &'a Machine<H>, engine: &str, content: &str) -> Self {
        machine.require_program("docker-compose");
        fs::write(machine.path("compose.yaml"), content).expect("write compose.yaml");
        Self { machine, engine: format!("unix://{engine}"), file: machine.file("compose.yaml") }
    }

    /// Runs a command of `docker compose`, which may fail. The line is split at white space.
    #[track_caller]
    pub fn try_command(&self, line: &str) -> Finished {
        let words: Vec<&str> = ["compose", "--file", &self.file].into_iter().chain(line.split_whitespace()).collect();
        self.machine.run_with_env(&[("DOCKER_HOST", self.engine.as_str())], "docker", &words)
    }

    /// Runs a command of `docker compose`, and returns its output.
    ///
    /// # Panics
    /// If the command fails.
    #[track_caller]
    pub fn command(&self, line: &str) -> String {
        self.try_command(line).expect_success()
    }
}
