//! `cnm overlay` with and without `overlay-agent`.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixListener;
use std::thread;
use std::time::Duration;

use serde_json::{Value, json};

use crate::test_host::TestHost;

/// The file that shows that an agent has run on this host before.
const AGENT_ID: &str = "/var/lib/cni/overlay-agent/id";

#[test]
#[expect(clippy::disallowed_methods, reason = "the agent is slow")]
fn overlay_prints_what_the_agent_answers() {
    let host = TestHost::new();
    let listener = host.enter(|| UnixListener::bind("/run/overlay-agent.sock")).unwrap();
    let answer = json!({
        "firewallLayout": 2,
        "hosts": [{"name": "two", "address": "192.0.2.8:4794", "alive": true, "silenceSeconds": 0.1, "roundTripSeconds": null}],
        "networks": [],
        "problems": [],
        "sentBytes": 5,
    });
    let line = format!("{answer}\n");
    let agent = thread::spawn(move || {
        // On a busy host, an answer can take more than a second.
        for (request, delay) in [("status", 0), ("networks", 0), ("status", 1500), ("networks", 0)] {
            let (mut socket, _) = listener.accept().unwrap();
            let mut question = String::new();
            BufReader::new(&socket).read_line(&mut question).unwrap();
            assert_eq!(question, format!("{}\n", json!({request: {}})));
            thread::sleep(Duration::from_millis(delay));
            socket.write_all(line.as_bytes()).unwrap();
        }
    });
    let text = host.cnm("overlay");
    assert!(text.contains("two    192.0.2.8:4794   running"), "{text}");
    assert_eq!(host.cnm_json("overlay"), answer);
    agent.join().unwrap();
}

#[test]
fn overlay_fails_without_the_agent() {
    let host = TestHost::new();
    let output = host.run_cnm("overlay --json");
    let error: Value = serde_json::from_str(&output.error_text()).unwrap();
    assert_eq!((output.status.code(), &error["code"]), (Some(1), &json!(50)));
    let details = error["details"].as_str().unwrap();
    assert!(details.contains("cnm cluster init") && !details.contains("systemctl"), "{details}");

    host.write_file(AGENT_ID, "7");
    assert_one_remedy(&host.run_cnm("overlay").error_text(), "systemctl start overlay-agent");
}

#[track_caller]
fn assert_one_remedy(text: &str, remedy: &str) {
    let remedies = ["cnm cluster init", "systemctl", "cnm repair", "cnm status", "cnm network rm", "remove it there"];
    let count: usize = remedies.iter().map(|words| text.matches(words).count()).sum();
    assert!(count == 1 && text.contains(remedy), "{text}");
}

#[test]
fn an_ingress_overlay_outside_of_a_cluster_is_created_with_one_warning() {
    let host = TestHost::new();
    let _outside = host.outside();
    let created = host.run_cnm("network create -d overlay --disable-dns -o ingress -o vni=96 shop");
    assert!(created.status.success());
    assert_one_remedy(&created.error_text(), "cnm cluster init");
    assert!(host.links().iter().any(|link| link.name == "vx96"));

    let _web = host.sandbox("web");
    assert_one_remedy(&host.run_cnm("connect shop web").error_text(), "cnm cluster init");
    host.cnm("network rm --force shop");
}

#[test]
fn each_command_names_one_remedy_for_a_stopped_agent() {
    let host = TestHost::new();
    let _outside = host.outside();
    host.write_file(AGENT_ID, "7");
    for name in ["shop", "blog"] {
        let created = host.run_cnm(&format!("network create -d overlay --disable-dns -o ingress {name}"));
        assert!(created.status.success());
        assert_one_remedy(&created.error_text(), "systemctl restart overlay-agent");
    }

    let _web = host.sandbox("web");
    for line in ["connect shop web", "status shop", "repair", "repair --ingress"] {
        assert_one_remedy(&host.run_cnm(line).error_text(), "systemctl restart overlay-agent");
    }

    // The agent has a claim in an overlay whose file is gone.
    host.write_file("/var/lib/cni/overlay-agent/hosts.json", "[{}]");
    host.write_file("/var/lib/cni/overlay-agent/9.json", r#"{"own": {"claim": {"network": {"name": "gone"}}}}"#);
    for name in ["shop", "gone"] {
        assert_one_remedy(&host.run_cnm(&format!("network rm {name}")).error_text(), "repeat: cnm network rm");
    }
}
