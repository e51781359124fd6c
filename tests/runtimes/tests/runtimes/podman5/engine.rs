//! podman for the tests that run both as root and rootless.

use std::ops::Deref;

use cnm_runtime_tests::{Machine, Podman, RootlessPodman};
use cnm_tests::{Finished, Host, Root, Sandbox};

pub(super) enum Engine {
    Root(Podman),
    Rootless(RootlessPodman),
}

impl Deref for Engine {
    type Target = Machine;

    fn deref(&self) -> &Machine {
        match self {
            Self::Root(podman) => podman,
            Self::Rootless(podman) => podman,
        }
    }
}

impl Engine {
    pub(super) fn root() -> Self {
        Self::Root(Podman::with_netavark(Box::new(Host::with_root(&Root::with_podman()))))
    }

    pub(super) fn rootless() -> Self {
        Self::Rootless(RootlessPodman::new())
    }

    pub(super) fn try_command(&self, line: &str) -> Finished {
        match self {
            Self::Root(podman) => podman.try_command(line),
            Self::Rootless(podman) => podman.try_command(line),
        }
    }

    #[track_caller]
    pub(super) fn command(&self, line: &str) -> String {
        self.try_command(line).expect_success()
    }

    /// Returns the option that keeps a new container in the test's control group.
    pub(super) fn control_group_option(&self) -> String {
        match self {
            Self::Root(podman) => format!("--cgroup-parent={}", podman.control_group()),
            Self::Rootless(_) => String::new(),
        }
    }

    /// Starts a container that sleeps, and returns its network namespace.
    #[track_caller]
    pub(super) fn start_container(&self, name: &str, options: &str) -> Sandbox {
        let group = self.control_group_option();
        self.command(&format!("run --detach {group} --name {name} {options} local/busybox sleep 1000"));
        let pid = self.command(&format!("inspect --type container --format {{{{.State.Pid}}}} {name}"));
        self.sandbox_of_process(name, pid.trim().parse().expect("a process id"))
    }
}
