//! Allocations of Nomad, in networks of `cnm network create` and in Nomad's own.

use std::net::IpAddr;

use cnm_runtime_tests::{Allocation, Machine, Nomad};
use cnm_tests::cluster::{Cluster, Family};
use cnm_tests::{Host, Sandbox, eventually};
use serde_json::Value;

use crate::overlay::assert_every_host_publishes;
use crate::scenarios::{
    NETWORK, Runtime, address, assert_status, build_cluster, cnm, is_published, lose_power, resolve,
    run_life_of_a_host, run_overlay, wait_for_name,
};

/// The task of all jobs. After the signal to stop, it goes on as long as the file `/root/hold-ALLOCATION` exists.
const TASK: &str = r#"
trap 'while test -e "/root/hold-$NOMAD_ALLOC_ID"; do sleep 0.1; done; kill $!; exit' INT TERM
sleep 100000 &
wait
"#;

/// A job with one group, whose name is `NAME-group`. Nomad does not replace an allocation that fails.
#[derive(Default)]
struct Job<'a> {
    name: &'a str,
    /// Whether the job is in Nomad's own network, instead of [`NETWORK`].
    is_in_bridge: bool,
    /// The static port that leads to port 80.
    port: Option<u16>,
    /// `K8S_POD_NAME` in `cni.args`.
    pod_name: Option<&'a str>,
    /// The node of the job's only allocation. With `None`, the job has an allocation on each of two nodes.
    node: Option<String>,
}

impl<'a> Job<'a> {
    fn on(nomad: &Nomad<'_>, name: &'a str) -> Self {
        Self { name, node: Some(nomad.node()), ..Self::default() }
    }

    fn count(&self) -> usize {
        if self.node.is_some() { 1 } else { 2 }
    }

    fn to_hcl(&self) -> String {
        let (name, count) = (self.name, self.count());
        let mode = if self.is_in_bridge { "bridge".to_owned() } else { format!("cni/{NETWORK}") };
        let port = self.port.map(|port| format!("port \"http\" {{\nstatic = {port}\nto = 80\n}}")).unwrap_or_default();
        let args =
            self.pod_name.map(|name| format!("cni {{ args = {{ K8S_POD_NAME = {name:?} }} }}")).unwrap_or_default();
        let constraint = match &self.node {
            Some(node) => format!("attribute = \"${{node.unique.name}}\"\nvalue = {node:?}"),
            None => "distinct_hosts = true".to_owned(),
        };
        format!(
            r#"job "{name}" {{
              update {{ max_parallel = 0 }}
              group "{name}-group" {{
                count = {count}
                constraint {{
                  {constraint}
                }}
                reschedule {{
                  attempts  = 0
                  unlimited = false
                }}
                network {{
                  mode = "{mode}"
                  {port}
                  {args}
                }}
                task "task" {{
                  driver       = "raw_exec"
                  kill_timeout = "5m"
                  config {{
                    command = "/bin/sh"
                    args    = ["/root/task"]
                  }}
                  resources {{ cpu = 10 }}
                }}
              }}
            }}"#
        )
    }
}

/// Installs Nomad on a host of the cluster. The first host has the server.
fn install(cluster: &Cluster, number: usize) -> Nomad<'_> {
    let host = cluster.host(number);
    host.write_file("/root/task", TASK);
    Nomad::on(host, host.vtep(Family::V4), cluster.host(1).vtep(Family::V4))
}

/// Runs a job, and returns its new allocations, or the events of one that has failed.
#[track_caller]
fn try_run(nomad: &Nomad<'_>, job: &Job<'_>) -> Result<Vec<Allocation>, String> {
    let earlier = nomad.allocations(job.name).len();
    nomad.submit(&job.to_hcl());
    let allocations = eventually("Nomad starts the job", || {
        let mut allocations = nomad.allocations(job.name);
        allocations.truncate(allocations.len() - earlier);
        let is_decided = allocations.len() == job.count() && allocations.iter().all(|one| one.status != "pending");
        if is_decided { Ok(allocations) } else { Err(format!("{allocations:?}\n{}", nomad.logs())) }
    });

    let Some(failed) = allocations.iter().find(|allocation| allocation.status != "running") else {
        return Ok(allocations);
    };
    wait_until_deleted(nomad, failed);
    Err(failed.events.join("\n"))
}

/// Runs a job, and returns its new allocation.
#[track_caller]
fn run(nomad: &Nomad<'_>, job: &Job<'_>) -> Allocation {
    try_run(nomad, job).unwrap_or_else(|events| panic!("{} does not start: {events}", job.name)).remove(0)
}

/// Returns the newest allocation of a job.
fn allocation(nomad: &Nomad<'_>, job: &str) -> Allocation {
    nomad.allocations(job).remove(0)
}

/// Stops a job, and does not wait for its tasks.
#[track_caller]
fn begin_stop(nomad: &Nomad<'_>, job: &str) {
    let _ = nomad.try_command(&format!("job stop -detach {job}")).expect_success();
}

#[track_caller]
fn wait_until_deleted(nomad: &Nomad<'_>, allocation: &Allocation) {
    eventually("Nomad deletes the network namespace", || {
        if nomad.has_sandbox(allocation) { Err(format!("{allocation:?}\n{}", nomad.logs())) } else { Ok(()) }
    });
}

/// Returns how often Nomad has started the task of an allocation. It does so after ADD.
fn count_starts(allocation: &Allocation) -> usize {
    allocation.events.iter().filter(|event| *event == "Task started by client").count()
}

impl Runtime for Nomad<'_> {
    fn machine(&self) -> &Machine<&Host> {
        self
    }

    fn use_network(&self) {
        self.start_agents();
    }

    fn try_start(&self, name: &str, port: Option<u16>) -> Result<(), String> {
        try_run(self, &Job { port, ..Job::on(self, name) }).map(drop)
    }

    fn stop(&self, name: &str) {
        let allocation = allocation(self, name);
        begin_stop(self, name);
        wait_until_deleted(self, &allocation);
    }

    fn sandbox(&self, name: &str) -> Sandbox {
        self.sandbox_of(&allocation(self, name))
    }

    /// Nomad starts the same allocations again by itself: ADD with the same id, and without DEL.
    fn reboot(&self, containers: &[(&str, Option<u16>)]) {
        let starts: Vec<usize> = containers.iter().map(|(name, _)| count_starts(&allocation(self, name))).collect();
        lose_power(self);
        self.start_agents();

        for ((name, _), earlier) in containers.iter().zip(starts) {
            eventually(&format!("Nomad starts {name} again"), || match allocation(self, name) {
                allocation if count_starts(&allocation) > earlier => Ok(()),
                allocation => Err(format!("{allocation:?}\n{}", self.logs())),
            });
        }
    }
}

#[test]
fn allocations_survive_the_life_of_a_host() {
    let cluster = build_cluster(1);
    run_life_of_a_host(&cluster, &install(&cluster, 1));
}

#[test]
fn allocations_have_nomads_names_and_keep_their_static_ports() {
    let cluster = build_cluster(1);
    let nomad = install(&cluster, 1);
    cnm(&nomad, &format!("network create {NETWORK}"));
    nomad.start_agents();

    let web = Job { port: Some(8080), ..Job::on(&nomad, "web") };
    let api = Job { port: Some(8081), is_in_bridge: true, ..Job::on(&nomad, "api") };
    check_names(&nomad, &run(&nomad, &web));
    check_own_network(&cluster, &nomad, &run(&nomad, &api));
    start_while_the_old_task_stops(&cluster, &nomad, &web);
    start_while_the_old_task_stops(&cluster, &nomad, &api);

    let earlier = allocation(&nomad, "api");
    nomad.reboot(&[("web", None), ("api", None)]);
    assert!(is_published(&cluster, 8081, &nomad.sandbox_of(&earlier)));
    assert_status(&nomad, 0);
}

/// Checks the names of an allocation of the job `web`, and of one with a name in `cni.args`.
fn check_names(nomad: &Nomad<'_>, web: &Allocation) {
    let db = run(nomad, &Job { pod_name: Some("postgres"), ..Job::on(nomad, "db") });
    let (web_sandbox, db_sandbox) = (nomad.sandbox_of(web), nomad.sandbox_of(&db));
    for name in ["web", "web-group", web.short_id()] {
        assert_eq!(resolve(&db_sandbox, name), [address(&web_sandbox)].into(), "{name}");
    }
    assert_eq!(resolve(&web_sandbox, "postgres"), [address(&db_sandbox)].into());

    cnm(nomad, &format!("check {NETWORK} {}", web.short_id()));
    let graph = cnm(nomad, "graph");
    assert!(graph.contains("postgres") && (graph.contains("web") || graph.contains(web.short_id())), "{graph}");
}

/// Checks that the commands know the network of the mode `bridge`, which has no file. `api` publishes port 8081 there.
fn check_own_network(cluster: &Cluster, nomad: &Nomad<'_>, api: &Allocation) {
    let sandbox = nomad.sandbox_of(api);
    assert!(is_published(cluster, 8081, &sandbox));

    let names = cnm(nomad, "network ls --format {{.Name}}:{{.Driver}}");
    assert!(names.lines().any(|name| name == "nomad:bridge"), "{names}");
    let networks: Value = serde_json::from_str(&cnm(nomad, "network inspect nomad")).expect("JSON");
    assert_eq!(networks[0]["Containers"][&api.id]["IPv4Address"], format!("{}/20", address(&sandbox)), "{networks}");
    let status = assert_status(nomad, 0);
    assert!(status.lines().any(|line| line.starts_with("nomad ")), "{status}");
    cnm(nomad, &format!("check nomad {}", api.short_id()));

    nomad.run("nft flush ruleset");
    assert_eq!(nomad.try_cnm(&[], "status nomad").status.code(), Some(1));
    cnm(nomad, "repair");
    assert!(is_published(cluster, 8081, &sandbox));
    cnm(nomad, "status nomad");
}

/// Stops a running job with a static port, and runs it again. Nomad calls ADD for the new allocation before DEL for the
/// old one.
fn start_while_the_old_task_stops(cluster: &Cluster, nomad: &Nomad<'_>, job: &Job<'_>) {
    let old = allocation(nomad, job.name);
    let hold = format!("/root/hold-{}", old.id);
    nomad.write_file(&hold, "");
    begin_stop(nomad, job.name);
    eventually("Nomad stops the task", || match allocation(nomad, job.name) {
        stopping if stopping.events.iter().any(|event| event.starts_with("Sent interrupt")) => Ok(()),
        running => Err(format!("{running:?}")),
    });

    let new = run(nomad, job);
    assert!(nomad.has_sandbox(&old), "the old task has ended too early");

    nomad.run(&format!("rm {hold}"));
    wait_until_deleted(nomad, &old);
    assert!(is_published(cluster, job.port.expect("a static port"), &nomad.sandbox_of(&new)));
    assert_status(nomad, 0);
}

#[test]
fn allocations_on_two_hosts_have_names_and_ingress() {
    let cluster = build_cluster(2);
    let mut agents = Vec::new();
    let hosts = [1, 2].map(|number| install(&cluster, number));
    run_overlay(&cluster, &hosts, &mut agents);

    // The replicas of a group share its names.
    let job = Job { name: "web", port: Some(8080), ..Job::default() };
    let allocations = try_run(&hosts[0], &job).expect("the replicas start");
    let mut replicas = Vec::new();
    for nomad in &hosts {
        let allocation = allocations.iter().find(|allocation| allocation.node == nomad.node()).expect("a replica");
        replicas.push((allocation.short_id(), nomad.sandbox_of(allocation)));
    }
    let addresses: Vec<IpAddr> = replicas.iter().map(|(_, sandbox)| address(sandbox)).collect();
    let [(_, first), (second_id, _)] = replicas.as_slice() else { panic!("two replicas") };
    wait_for_name(first, "web", &addresses);
    wait_for_name(first, "web-group", &addresses);
    wait_for_name(first, second_id, &addresses[1..]);
    assert_every_host_publishes(&cluster, &replicas);
}
