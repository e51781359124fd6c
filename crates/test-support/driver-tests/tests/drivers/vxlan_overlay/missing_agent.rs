//! The advice that `vxlan-overlay` gives when `overlay-agent` does not answer.

use std::cell::RefCell;
use std::io::ErrorKind;
use std::path::Path;

use agent_protocol::CONFIG_FILE;
use cni_protocol::{Code, Command, Error};
use driver_tests::TestSetup;
use fake_kernel::FakeKernel;
use model::{Context, Driver};
use vxlan_overlay::Overlay;

use super::OverlaySetup;

/// The file that shows that an agent has run on this host before.
const AGENT_ID: &str = "/var/lib/cni/overlay-agent/id";

/// Returns the error for a configuration with the additional `keys`, on a host that has only `files` and no agent.
fn error_without_agent(kernel: FakeKernel, command: Command, keys: &str, files: &[&str]) -> Error {
    error_after(ErrorKind::NotFound, kernel, command, keys, files)
}

/// Like [`error_without_agent`], but each request to the agent fails with `failure`.
fn error_after(failure: ErrorKind, mut kernel: FakeKernel, command: Command, keys: &str, files: &[&str]) -> Error {
    let conf = format!(
        r#"{{"cniVersion": "1.1.0", "name": "web", "type": "vxlan-overlay", "vni": 94, {keys},
            "ipam": {{"type": "host-local", "subnet": "10.94.0.0/16"}}}}"#
    );
    let read_file = |path: &Path| {
        if files.iter().any(|file| path == Path::new(file)) {
            Ok(String::new())
        } else {
            Err(ErrorKind::NotFound.into())
        }
    };
    let kernel = RefCell::new(&mut kernel);
    let context =
        Context { overlay_agent: &|_| Err(failure.into()), read_file: &read_file, ..driver_tests::context(&kernel) };
    Overlay::parse(&driver_tests::request(command, "one", conf.into()), &context).unwrap_err()
}

fn host_with_uplink() -> FakeKernel {
    let mut kernel = FakeKernel::without_sandbox();
    OverlaySetup::prepare_host(&mut kernel);
    kernel
}

#[track_caller]
fn assert_names_the_cluster_commands(error: &Error, code: Code) {
    assert_eq!(error.code, code, "{error}");
    assert!(error.msg.contains("`cnm cluster init`"), "{error}");
    assert!(error.msg.contains("`cnm cluster join TOKEN`"), "{error}");
    assert_eq!(error.details, "");
}

#[test]
fn encrypted_add_outside_of_a_cluster_names_the_cluster_commands() {
    let error = error_without_agent(FakeKernel::without_sandbox(), Command::Add, r#""encrypted": true"#, &[]);
    assert_names_the_cluster_commands(&error, Code::TryAgain);
}

#[test]
fn status_outside_of_a_cluster_names_the_cluster_commands() {
    let keys = r#""underlay": "up0", "cnm.dev/all-problems": true"#;
    let error = error_without_agent(host_with_uplink(), Command::Status, keys, &[]);
    assert_names_the_cluster_commands(&error, Code::LimitedConnectivity);
}

/// An agent that has run without the usual configuration file uses another one.
#[test]
fn a_member_of_a_cluster_is_told_to_restart_the_agent() {
    let keys = r#""underlay": "up0", "cnm.dev/all-problems": true"#;
    for (command, files) in [(Command::Add, [AGENT_ID]), (Command::Status, [CONFIG_FILE])] {
        let error = error_without_agent(host_with_uplink(), command, keys, &files);
        assert!(!error.msg.contains("cnm cluster"), "{error}");
        assert_eq!(error.details, "run: systemctl restart overlay-agent");
    }
}

#[test]
fn only_an_agent_without_a_listening_socket_is_said_not_to_run() {
    for (failure, expected) in [
        (ErrorKind::NotFound, "overlay-agent does not run, so"),
        (ErrorKind::ConnectionRefused, "overlay-agent does not run, so"),
        (ErrorKind::TimedOut, "overlay-agent does not answer (timed out), so"),
        (ErrorKind::PermissionDenied, "overlay-agent does not answer (permission denied), so"),
    ] {
        let error = error_after(failure, host_with_uplink(), Command::Add, r#""underlay": "up0""#, &[AGENT_ID]);
        assert_eq!(error.code, Code::TryAgain, "{error}");
        assert!(error.msg.starts_with(expected), "{error}");
    }
}

#[test]
fn a_kubernetes_node_is_not_told_to_create_a_cluster() {
    let keys = r#""encrypted": true, "podNetwork": true"#;
    let error = error_without_agent(FakeKernel::without_sandbox(), Command::Add, keys, &[]);
    assert!(error.msg.contains("no device cnmwg") && !error.msg.contains("cnm cluster"), "{error}");
}

/// Without its state files, the host would derive an address range that may belong to another host.
#[test]
fn add_fails_if_the_state_files_of_a_stopped_agent_cannot_be_read() {
    let conf = r#"{"cniVersion": "1.1.0", "name": "web", "type": "vxlan-overlay", "vni": 94, "underlay": "up0",
        "ipam": {"type": "host-local", "subnet": "10.94.0.0/16"}}"#;
    let mut kernel = host_with_uplink();
    let kernel = RefCell::new(&mut kernel);
    let context = Context {
        overlay_agent: &|_| Err(ErrorKind::NotFound.into()),
        read_file: &|_| Err(ErrorKind::OutOfMemory.into()),
        ..driver_tests::context(&kernel)
    };
    let error = Overlay::parse(&driver_tests::request(Command::Add, "one", conf.into()), &context).unwrap_err();
    assert!(error.msg.contains("cannot read") && error.msg.contains("94.json"), "{error}");
}
