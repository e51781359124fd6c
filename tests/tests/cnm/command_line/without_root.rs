//! `cnm` as another user than root.

use cnm_tests::Finished;
use serde_json::{Value, json};

use crate::test_host::TestHost;

/// Runs a copy of `cnm` as a user without privileges, who may not be able to read the directory of the project.
fn as_nobody(host: &TestHost, line: &str) -> Finished {
    host.run(&format!("install -D {} /run/own/cnm", crate::test_host::cnm_program()));
    let user = "setpriv --reuid=65534 --regid=65534 --clear-groups";
    host.try_run(&format!("{user} env NETCONFPATH=/run/conf CNI_PATH=/run/plugins /run/own/cnm {line}"))
}

#[test]
fn the_error_contains_the_command_for_sudo() {
    let host = TestHost::new();
    host.add_fake_network("1.1.0");
    for command in [
        "connect net web",
        "disconnect net web",
        "check net web",
        "prune net",
        "status net",
        "overlay",
        "network create web",
        "network rm net",
        "sandbox create web",
        "sandbox rm web",
    ] {
        let output = as_nobody(&host, command);
        let sudo = format!("sudo NETCONFPATH=/run/conf CNI_PATH=/run/plugins /run/own/cnm {command}");
        assert_eq!((output.status.code(), output.text().as_str()), (Some(1), ""), "{command}");
        assert_eq!(output.error_text(), format!("error: run as root: {sudo}\n"));
    }
    let output = as_nobody(&host, "connect net web --args A=1;B=2");
    assert!(output.error_text().ends_with("cnm connect net web --args 'A=1;B=2'\n"), "{}", output.error_text());
    assert_eq!(host.plugin_calls(), [""; 0]);
}

#[test]
fn commands_that_only_read_files_work_without_root() {
    let host = TestHost::new();
    let _web = host.sandbox("web");
    host.add_fake_network("1.0.0");
    host.cnm("connect net web");
    let json = |line: &str| -> Value {
        let output = as_nobody(&host, &format!("{line} --json"));
        assert!(output.status.success(), "{line}: {}", output.error_text());
        let warning = "warning: containers are not shown: cannot read /var/lib/cni/results: Permission denied";
        assert!(output.error_text().starts_with(warning), "{line}: {}", output.error_text());
        serde_json::from_str(&output.text()).unwrap()
    };
    let list = json("ls");
    assert_eq!((&list[2]["name"], &list[2]["endpoints"]), (&json!("net"), &json!(null)));
    assert_eq!(json("inspect net")[0]["Endpoints"], json!(null));
    let sandboxes = json("sandbox ls");
    assert_eq!((&sandboxes[0]["name"], &sandboxes[0]["endpoints"]), (&json!("web"), &json!(null)));
    assert!(as_nobody(&host, "ls").text().contains("net      first    local   -              ?\n"));
    assert_eq!(as_nobody(&host, "ls --quiet --filter dangling=true").expect_success(), "");
    assert!(as_nobody(&host, "sandbox ls").text().contains("web    exists   ?\n"));
    for line in ["help", "--version"] {
        assert_eq!(as_nobody(&host, line).error_text(), "", "{line}");
    }
}
