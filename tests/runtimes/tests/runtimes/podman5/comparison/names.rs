//! Observes which names the containers of a case resolve.

use cnm_runtime_tests::Machine;

use super::observations::{Container, Probe};

impl Container {
    /// Resolves a name with the container's own files and C library. `family` is `-4` or `-6`.
    fn resolve(&self, machine: &Machine, family: &str, name: &str) -> String {
        let pid = self.document["State"]["Pid"].to_string();
        let arguments = ["--target", &pid, "--mount", "--net", "/bin/busybox", "ping", family, "-c1", "-w1", name];
        // The first line is like `PING web (10.7.0.2): 56 data bytes`.
        let output = machine.run_with_env(&[], "nsenter", &arguments).text();
        output.split(['(', ')']).nth(1).unwrap_or("no address").to_owned()
    }

    /// Resolves a name with the container's own files and musl.
    fn resolve_with_musl(&self, machine: &Machine, name: &str) -> String {
        let pid = self.document["State"]["Pid"].to_string();
        let arguments = ["--target", &pid, "--mount", "--net", "/lookup/musl", name];
        let line = machine.run_with_env(&[], "nsenter", &arguments).expect_success();
        line.trim().split_once('=').expect("a result").1.to_owned()
    }
}

pub(super) fn name_probes<'a>(host: &'a Machine, web: &'a Container, peer: Option<&'a Container>) -> Vec<Probe<'a>> {
    let mut lookups = vec![
        ("external names", web, "-4", "outside.example"),
        ("external names", web, "-4", "printer"),
        ("external names", web, "-4", "scanner"),
        ("host's name", web, "-4", "host.containers.internal"),
        ("host's name", web, "-4", "gateway"),
        ("container names", web, "-4", "peer"),
        ("container names", web, "-4", "www"),
        ("container names", web, "musl", "peer"),
        ("external names", web, "musl", "outside.example"),
        ("external names", web, "musl", "nobody"),
    ];
    if let Some(peer) = peer {
        let short_id = &web.document["Id"].as_str().expect("an id")[..12];
        lookups.push(("container names", peer, "-6", "web"));
        for name in ["web", "web.dns.podman", "www", "www.example", "box", short_id] {
            lookups.push(("container names", peer, "-4", name));
        }
    }

    let mut probes: Vec<Probe<'a>> = Vec::new();
    for (aspect, client, family, name) in lookups {
        let is_id = name.len() == 12 && name.chars().all(|digit| digit.is_ascii_hexdigit());
        let subject = format!("{} resolves {} {family}", client.name, if is_id { "the id" } else { name });
        let resolve = move || {
            let address = if family == "musl" {
                client.resolve_with_musl(host, name)
            } else {
                client.resolve(host, family, name)
            };
            // A name with several addresses has them in any order.
            let owner = [Some(web), peer].into_iter().flatten().find(|container| {
                aspect == "container names" && container.ips().iter().any(|ip| ip.to_string() == address)
            });
            owner.map_or(address, |container| container.name.clone())
        };
        probes.push((aspect, subject, Box::new(resolve)));
    }
    probes
}
