//! `cnm graph`, with the real plugins.

use serde_json::json;

use crate::test_host::TestHost;

#[test]
fn an_empty_host_gets_a_note() {
    let graph = TestHost::new().run_cnm("graph");
    assert_eq!(graph.expect_success(), "");
    assert!(graph.error_text().contains("nothing to draw"), "{graph:?}");
}

#[test]
fn containers_ports_and_problems_are_drawn() {
    let host = TestHost::new();
    let _sandboxes = ["one", "two"].map(|name| host.sandbox(name));
    let gone = host.sandbox("gone");
    host.cnm("network create --subnet 10.80.0.0/24 web");
    let published = json!({"portMappings": [{"hostPort": 8080, "containerPort": 80, "protocol": "tcp"}]});
    host.cnm(&format!("connect web one --cap {published}"));
    host.cnm("connect web two");
    host.cnm("connect web gone");
    let intact = "\
web  bridge  10.80.0.0/24
├─ gone  eth0  10.80.0.4
├─ one   eth0  10.80.0.2  8080→80/tcp
└─ two   eth0  10.80.0.3
";
    assert_eq!(host.cnm("graph"), intact);
    assert_eq!(host.cnm("network graph web"), intact);
    host.delete(gone);
    host.run("nft flush ruleset");
    let text = host.cnm("graph web");
    assert!(text.contains("\n│  ! its network namespace was deleted: remove what is left with"), "{text}");
    assert!(text.contains("\n│  ! bridge (CHECK): ") && text.contains("\n│  ! portmap (CHECK): "), "{text}");
    assert!(host.cnm("graph --svg").starts_with("<svg xmlns="));
    assert_eq!(host.cnm_json("graph web")[0]["containers"][1]["ports"], json!(["8080→80/tcp"]));
    assert!(host.cnm_error("graph wep").contains("there is no network wep"));
    host.write_file("/run/conf/zz-web.conflist", "");
    let problem = host.cnm_json("graph web")[0]["problems"][0].to_string();
    assert!(problem.contains("zz-web.conflist cannot be used"), "{problem}");
    host.run("rm /run/conf/zz-web.conflist");
    let text = host.cnm("graph");
    assert!(
        text.starts_with(
            "web  bridge  10.80.0.0/24\n│  ! its configuration file was deleted\n│  ! restore what is missing or different with `cnm repair web`\n├─ gone"
        ),
        "{text}"
    );
}

#[test]
fn services_are_drawn_with_the_readiness_of_their_replicas() {
    let host = TestHost::new();
    let _sandboxes = ["one", "two"].map(|name| host.sandbox(name));
    host.cnm("network create --subnet 10.80.0.0/24 shop");
    host.cnm("connect shop one --alias api --alias db");
    host.cnm("connect shop two --alias api");
    host.cnm("drain one");

    let text = host.cnm("graph");
    assert!(text.contains("\n│  service api at 251.168.66.65\n│    one (drained), two\n│  service db at "), "{text}");
    assert!(text.contains("\n│    one (drained but still used)\n├─ one"), "{text}");
    assert!(host.cnm("graph --svg").contains(">  one (drained), two</text>"));
    let replica = json!({
        "name": "one", "host": null, "local": true, "addresses": ["10.80.0.2"], "readiness": "drained",
        "getsConnections": false,
    });
    let service = &host.cnm_json("graph")[0]["services"][0];
    assert_eq!((&service["virtualAddresses"], &service["replicas"][0]), (&json!(["251.168.66.65"]), &replica));
}

#[test]
fn only_published_ports_are_listed() {
    let host = TestHost::new();
    let _sandboxes = ["one", "two"].map(|name| host.sandbox(name));
    host.cnm("network create web");

    let printed = host.cnm("connect web one -p [::]:8080:80 -p 8081:80");
    assert!(printed.contains("8081/tcp") && !printed.contains("8080/tcp"), "{printed}");
    assert_eq!(host.cnm_json("graph web")[0]["containers"][0]["ports"], json!(["8081→80/tcp"]));

    // This network has no `portmap`.
    host.add_bridge_network("plain");
    host.cnm(&format!("connect plain two --cap {}", json!({"portMappings": [{"hostPort": 82, "containerPort": 80}]})));
    assert_eq!(host.cnm_json("graph plain")[0]["containers"][0]["ports"], json!([]));
}
