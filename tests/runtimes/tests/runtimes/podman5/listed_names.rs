//! Domain names in `allowTo`, and `cnm refused`, with podman as root and rootless.

use cnm_runtime_tests::{Podman, RootlessPodman};
use cnm_tests::connectivity::allow_lists::Surroundings;
use cnm_tests::connectivity::listed_names::{Engine, assert_names_work};
use cnm_tests::{Finished, Host, Root, Sandbox};

enum User<'a> {
    Root(&'a Podman),
    Rootless(&'a RootlessPodman),
}

impl User<'_> {
    fn podman(&self, line: &str) -> Finished {
        match self {
            Self::Root(podman) => podman.try_command(line),
            Self::Rootless(podman) => podman.try_command(line),
        }
    }
}

impl Engine for User<'_> {
    fn create(&self, arguments: &str) -> Finished {
        self.podman(&format!("network create -d cnm-bridge {arguments}"))
    }

    fn start(&self, network: &str, name: &str) -> Sandbox {
        match self {
            Self::Root(podman) => podman.run_container(name, &format!("--network {network}")),
            Self::Rootless(podman) => {
                podman.command(&format!("run -d --name {name} --network {network} local/busybox sleep 1000"));
                let pid = podman.command(&format!("inspect --format {{{{.State.Pid}}}} {name}"));
                podman.sandbox_of_process(name, pid.trim().parse().expect("a process id"))
            }
        }
    }

    fn remove(&self, _network: &str, name: &str) {
        let _ = self.podman(&format!("rm --force --time 0 {name}")).expect_success();
    }

    fn cnm(&self, arguments: &str) -> Finished {
        match self {
            Self::Root(podman) => podman.try_cnm(&[], arguments),
            Self::Rootless(podman) => podman.try_run_as_user(&format!("/opt/cni/bin/cnm {arguments}")),
        }
    }

    fn flush(&self) {
        match self {
            Self::Root(podman) => podman.run("nft flush ruleset"),
            Self::Rootless(podman) => podman.command("unshare --rootless-netns /usr/sbin/nft flush ruleset"),
        };
    }
}

fn check(host: &Host, user: &User<'_>) {
    let around = Surroundings::new(host);
    let _server = assert_names_work(host, &around, user);

    let job = "run --rm --name job --network box --dns-search lan.test --dns-option ndots:5 local/busybox busybox nc h9.test 80";
    assert!(!user.podman(job).status.success());
    assert!(
        user.cnm("refused").expect_success().lines().any(|line| line.contains(" job ") && line.contains(" h9.test "))
    );
    // These are as many rules as a list can have.
    let filler = String::from_iter((1..=20).map(|port| format!(",a.test:{port}-99,*.a.test:{port}-99")));
    let _ = user.cnm(&format!("network update box --add allowTo=h9.test:80{filler}")).expect_success();
    let _ = user.podman(job).expect_success();

    let _ = user.podman("network rm box").expect_success();
    let _ = user.create("-o allowTo=none box").expect_success();
    assert_eq!(user.cnm("refused box").expect_success(), "no entry is missing\n");
}

#[test]
fn names_work_as_root() {
    let podman = Podman::with_netavark(Box::new(Host::with_root(&Root::with_podman())));
    check(&podman, &User::Root(&podman));
}

mod main_path {
    use super::*;

    #[test]
    fn names_work_without_root() {
        let podman = RootlessPodman::new();
        check(&podman, &User::Rootless(&podman));
    }
}
