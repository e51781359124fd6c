//! Instances of Apptainer.

use cnm_runtime_tests::{Apptainer, Machine};
use cnm_tests::{Host, Sandbox};

use crate::scenarios::{
    NETWORK, Runtime, address, assert_status, build_cluster, cnm, is_published, lose_power, run_life_of_a_host,
    run_overlay,
};

impl Runtime for Apptainer<'_> {
    fn machine(&self) -> &Machine<&Host> {
        self
    }

    /// Apptainer reads the file at the start of each instance.
    fn use_network(&self) {}

    fn try_start(&self, name: &str, port: Option<u16>) -> Result<(), String> {
        let port = port.map(|port| format!(";portmap={port}:80/tcp")).unwrap_or_default();
        let options = format!("--net --network {NETWORK} --dns 127.0.0.11 --network-args 'K8S_POD_NAME={name}{port}'");
        let started = self.try_start_instance(name, &options);
        if started.status.success() { Ok(()) } else { Err(started.error_text()) }
    }

    fn stop(&self, name: &str) {
        self.stop_instance(name);
    }

    fn sandbox(&self, name: &str) -> Sandbox {
        self.instance(name)
    }

    fn reboot(&self, containers: &[(&str, Option<u16>)]) {
        lose_power(self);
        for (name, port) in containers {
            self.start(name, *port);
        }
    }
}

#[test]
fn instances_survive_the_life_of_a_host() {
    let cluster = build_cluster(1);
    let apptainer = Apptainer::on(cluster.host(1));
    run_life_of_a_host(&cluster, &apptainer);

    // All instances use the same path for their network namespace, and it is only visible inside the instance.
    apptainer.start("web", Some(8080));
    apptainer.start("db", None);
    cnm(&apptainer, &format!("prune {NETWORK}"));
    assert!(is_published(&cluster, 8080, &apptainer.instance("web")));
    let response = apptainer.try_exec("web", "nslookup -type=a db").expect_success();
    assert!(response.contains(&format!("Address: {}", address(&apptainer.instance("db")))), "{response}");

    // Apptainer's own network, whose file is not in the directory of cnm.
    apptainer.shell("apptainer config global --reset 'cni configuration path'");
    let _ = apptainer.try_start_instance("own", "--net --network-args portmap=8081:80/tcp").expect_success();
    assert!(is_published(&cluster, 8081, &apptainer.instance("own")));
    assert_status(&apptainer, 0);
    cnm(&apptainer, &format!("check {NETWORK} {}", apptainer.pid("web")));
}

#[test]
fn instances_on_two_hosts_have_names_and_ingress() {
    let cluster = build_cluster(2);
    let mut agents = Vec::new();
    let hosts = [1, 2].map(|number| Apptainer::on(cluster.host(number)));
    run_overlay(&cluster, &hosts, &mut agents);
}
