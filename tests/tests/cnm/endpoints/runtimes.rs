//! What Nomad and rootless runtimes need. The slow tests run the real programs.

use cnm_tests::{Conf, Host};
use serde_json::json;

use crate::test_host::TestHost;

const ID: &str = "ae8eb08d-e163-32a6-5efe-304938172ff4";

fn nomad_args() -> String {
    format!("IgnoreUnknown=true;NOMAD_JOB_ID=shop;NOMAD_GROUP_NAME=web;NOMAD_ALLOC_ID={ID}")
}

#[test]
fn an_allocation_has_the_names_and_the_id_that_nomad_shows() {
    let host = TestHost::new();
    host.cnm("network create --subnet 10.80.0.0/24 net");
    let sandbox = host.sandbox("e65974a0ea51");
    host.cnm(&format!("connect net {} --id {ID} --args {}", "/proc/self/root/run/netns/e65974a0ea51", nomad_args()));
    for name in ["web", "shop", "shop-web", "ae8eb08d"] {
        let found = sandbox.resolve([127, 0, 0, 11].into(), name);
        assert_eq!(found, Ok(vec![[10, 80, 0, 2].into()]), "{name}");
    }
    assert!(host.cnm("graph").contains("web-ae8eb08d"));
    host.cnm("check net ae8eb08d");

    host.run("nft flush ruleset");
    host.cnm_error("check net ae8eb08d");
    host.cnm("disconnect net web-ae8eb08d");
}

#[test]
fn an_allocation_keeps_all_its_names_through_a_repair() {
    let host = TestHost::new();
    host.cnm("network create --subnet 10.80.0.0/24 net");
    // `cnm connect` would pass a readable sandbox name as `K8S_POD_NAME`, which replaces the job's names.
    let sandbox = host.sandbox("e65974a0ea51");
    host.cnm(&format!("connect net /proc/self/root/run/netns/e65974a0ea51 --id {ID} --args {}", nomad_args()));
    assert_eq!(sandbox.resolve([127, 0, 0, 11].into(), "shop"), Ok(vec![[10, 80, 0, 2].into()]));

    sandbox.run("nft flush ruleset");
    host.cnm("repair");

    for name in ["shop", "shop-web", "ae8eb08d"] {
        assert_eq!(sandbox.resolve([127, 0, 0, 11].into(), name), Ok(vec![[10, 80, 0, 2].into()]), "{name}");
    }
}

/// Nomad stops an allocation whose CHECK fails.
#[test]
fn the_check_of_nomad_fails_only_without_address_or_port() {
    let (host, conf) = (Host::new(), Conf::bridge("nomad").subnet("172.26.64.0/20").with_nat());
    let (sandbox, attached) = host.attach(&conf, "web");
    let ports = json!({"portMappings": [{"hostPort": 8080, "containerPort": 80, "protocol": "tcp"}]});
    let chained = [Conf::new("firewall", "nomad"), Conf::new("portmap", "nomad").with("runtimeConfig", ports)];
    let results = chained.each_ref().map(|conf| host.add_chained(conf, &sandbox, &attached).succeeds());
    let passes = |conf: &Conf, args: &str| {
        host.call("CHECK", &conf.clone().prev_result(&results[1]), &sandbox).args(args).run().stdout.is_empty()
    };

    host.allow_accept_rules(&[]);
    host.run("iptables -P FORWARD DROP");
    let changed = conf.clone().with("hairpinMode", true).with("mtu", 1400);
    for conf in [&changed, &chained[0]] {
        assert!(passes(conf, &nomad_args()) && !passes(conf, ""), "{}", conf.kind());
    }
    assert!(passes(&chained[1], &nomad_args()));

    host.run("nft flush ruleset");
    sandbox.run("ip address flush dev eth0");
    assert!(!passes(&conf, &nomad_args()) && !passes(&chained[1], &nomad_args()));
}

/// RootlessKit gives a user a `/run` with links to the entries of the host's `/run`.
const ROOTLESS: &str = r#"set -e
mount --rbind /run /mnt && mount -t tmpfs none /run && mkdir /run/.ro && mount --rbind /mnt /run/.ro && rm -rf /run/mount
for file in /run/.ro/*; do ln -s ".ro/${file##*/}" /run/; done
rm -f /run/netns /run/xtables.lock && mount -t tmpfs none /var/lib && ip link set lo up
export PATH=/run/bin:$PATH CNI_PATH=/run/bin NETCONFPATH=/run/conf
cnm sandbox create own && cnm connect web own && cnm check web own && cnm connect tuned own
ls /run/cnm-dns.rootless/networks /run/cni.rootless/tuning
cnm disconnect web own && cnm disconnect tuned own
"#;

#[test]
fn a_rootless_runtime_shares_no_locks_or_state_with_root() {
    let host = TestHost::new();
    host.cnm("network create --subnet 10.80.0.0/24 web");
    host.add_network("tuned", "1.0.0", json!([{"type": "bridge"}, {"type": "tuning", "mtu": 1400}]));
    let _container = host.sandbox("one");
    host.cnm("connect web one");
    host.cnm("connect tuned one");
    // The user may not be allowed to read the directory with the built programs.
    host.run("mkdir /run/bin");
    host.run(&format!("mount --bind {} /run/bin", host.plugins().directory()));
    host.write_file("/run/rootless", ROOTLESS);

    host.run("env -C / setpriv --reuid 65534 --regid 65534 --clear-groups unshare -U -r -m -n sh /run/rootless");
    host.cnm("check web one");
    host.cnm("disconnect web one");
}

#[test]
fn a_container_of_ctr_has_its_name_in_text_and_its_path_in_json() {
    let host = TestHost::new();
    host.cnm("network create --subnet 10.80.0.0/24 net");
    let [web, other] = ["a", "b"].map(|name| host.sandbox(name).start("sleep", &["100"]));
    let [path, other_path] = [&web, &other].map(|process| format!("/proc/{}/ns/net", process.pid()));
    host.cnm(&format!("connect net {path} --id default-web"));

    for command in ["graph net", "graph --svg net", "inspect --pretty net", "trace web 10.80.0.1"] {
        let text = host.cnm(command);
        assert!(text.contains("default-web") && !text.contains(&path), "{command}: {text}");
    }
    assert_eq!(host.cnm_json("graph net")[0]["containers"][0]["name"], path);
    assert_eq!(host.cnm_json("inspect net")[0]["Containers"]["default-web"]["Name"], path);
    assert!(host.cnm_json("trace web 10.80.0.1").to_string().contains(&path));

    // Without `--id`, the id is only a hash of the path.
    host.cnm(&format!("connect net {other_path}"));
    assert!(host.cnm("graph net").contains(&other_path));
}
