//! `cnm install`, with the programs of cargo.

use serde_json::{Value, json};

use crate::test_host::TestHost;

#[test]
fn the_programs_of_cargo_are_installed_by_one_command() {
    const CNM: &str = "/run/cargo/cnm";
    let host = TestHost::new();
    host.plugins().copy_to(&host, "/run/cargo");
    let command = |arguments: &str| format!("env NETCONFPATH=/run/conf {CNM} {arguments}");
    let run = |arguments: &str| host.run(&command(arguments));
    for folder in ["/opt", "/usr/local", "/usr/lib/cni"] {
        host.run(&format!("mount -t tmpfs tmpfs {folder}"));
    }
    let _one = host.sandbox("one");
    run("create web");
    let error = host.try_run(&command("connect web one")).error_text();
    assert!(error.contains("run `cnm install`"), "{error}");
    // Twice, like an upgrade.
    for _ in 0..2 {
        let text = run("install --json");
        let installed: Value = serde_json::from_str(&text).unwrap_or_else(|error| panic!("{error}: {text}"));
        assert_eq!(installed["plugins"]["folder"], json!("/opt/cni/bin"));
    }
    // A killed command leaves links to the installed programs, which may be running.
    host.write_file("/opt/old", "old");
    for left in [".cnm-new", ".cnm-link"] {
        host.run(&format!("ln /opt/old /opt/cni/bin/{left}"));
    }
    run("install");
    assert_eq!(host.read_file("/opt/old").unwrap(), "old");
    assert!(host.run("ls -A /opt/cni/bin").starts_with("bandwidth\n"));
    run("connect web one");
    run("disconnect web one");
    assert_eq!(host.run("ls -A /usr/local/libexec/netavark"), "cnm-bridge\ncnm-macvlan\noverlay\n");
    assert!(host.run("/opt/cni/bin/portmap --plugins").contains("portmap"));
    for unit in ["overlay-agent.service", "cnm-overlay@.service", "cnm-ingress.service"] {
        assert!(
            host.read_file(&format!("/usr/local/lib/systemd/system/{unit}")).unwrap().contains("ExecStart"),
            "{unit}"
        );
    }
    assert!(host.read_file("/usr/local/lib/systemd/system/cnm-overlay.socket").unwrap().contains("ListenStream"));
    assert!(host.read_file("/usr/local/lib/systemd/system/cnm-ingress.path").unwrap().contains("[Path]"));
    run("install /run/cni");
    assert!(host.run("ls -A /run/cni").starts_with("bandwidth\nbridge\n"));
}
