//! The real Docker with a container of its own.

use cnm_tests::connectivity::NamedServer;
use cnm_tests::{Root, Sandbox, eventually};

use crate::{DIRECT_ACCESS, Functions, Neighbour, Stage, assert_good_neighbours, functions_of_docker};

/// Creates an image that has only busybox.
const IMAGE: &str = "mkdir -p /run/image/bin && cp /bin/busybox /run/image/bin/sleep && tar -C /run/image -c . | docker import - busybox";

struct Docker {
    container: Sandbox,
    _server: NamedServer,
}

impl Neighbour for Docker {
    fn root() -> Option<Root> {
        Some(Root::debian_13())
    }

    fn start(stage: &Stage<'_>) -> Self {
        let host = stage.host;
        let run = |line: &str| host.run_with_env(&[], "sh", &["-ec", line]);
        let options = "--exec-root=/run/docker --data-root=/run/docker-data --storage-driver=vfs";
        // dockerd ends with the PID namespace.
        let _ = run(&format!("dockerd {options} >/run/docker.log 2>&1 &")).expect_success();
        eventually("Docker answers", || {
            let asked = run("docker info");
            if asked.status.success() { Ok(()) } else { Err(asked.error_text()) }
        });
        let group = host.control_group();
        let options = format!("--detach --cgroup-parent={group} --publish 9000:80");
        for line in [IMAGE, &format!("docker run {options} --name one busybox sleep 100000")] {
            let _ = run(line).expect_success();
        }
        let pid = run("docker inspect --format '{{.State.Pid}}' one").expect_success();
        let container = host.sandbox_of_process("docker", pid.trim().parse().expect("a process id"));
        let server = NamedServer::start(&container, 80, "docker");
        Self { container, _server: server }
    }

    fn functions(&self, stage: &Stage<'_>) -> Functions {
        functions_of_docker(stage, &self.container)
    }
}

#[test]
fn containers_are_connected_beside_docker() {
    assert_good_neighbours::<Docker>(&[DIRECT_ACCESS]);
}
