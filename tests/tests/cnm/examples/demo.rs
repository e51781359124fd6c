//! The demonstrations in `demo`.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use cnm_tests::{Host, Plugins};
use tempfile::TempDir;

/// Creates a directory like `bin`, with the plugins under test and `cnm`.
fn create_bin() -> TempDir {
    let bin = tempfile::tempdir().unwrap();
    for entry in fs::read_dir(Plugins::under_test().directory()).unwrap() {
        let entry = entry.unwrap();
        symlink(entry.path(), bin.path().join(entry.file_name())).unwrap();
    }
    let cnm = bin.path().join("cnm");
    let _ = fs::remove_file(&cnm);
    // Copied, because `cnm` searches for plugins in the directory of its executable, and resolves links.
    fs::copy(crate::test_host::cnm_program(), cnm).unwrap();
    bin
}

/// Runs a demonstration, which must succeed. Returns its output.
#[track_caller]
fn run_demo(name: &str) -> String {
    let bin = create_bin();
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../demo").join(name);
    #[expect(clippy::disallowed_methods, reason = "a script, not a plugin")]
    let output = Command::new(script).env("BIN", bin.path()).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && text.ends_with("all checks passed\n"), "{text}{stderr}");
    assert_eq!(stderr, "", "{text}");
    text
}

#[test]
fn demo_plugins() {
    let text = run_demo("plugins");
    for plugin in ["bridge", "host-local-ipam", "macvlan", "host", "none", "vxlan-overlay"] {
        assert!(text.contains(&format!(r#""type": "{plugin}""#)), "{plugin}: {text}");
    }
    for wanted in ["CNI_COMMAND=ADD", "laptop → 192.0.2.1:8080: alice responds", "grace responds", "DROPPED: allowTo"]
    {
        assert!(text.contains(wanted), "{wanted}: {text}");
    }
    assert!(text.lines().count() < 120, "{text}");
}

#[test]
fn demo_plugins_names_the_parts_that_the_kernel_lacks() {
    let host = Host::new();
    let ip =
        "#!/bin/sh\ncase $* in *'type macvlan'* | *'type vxlan'*) exit 2 ;; esac\nPATH=${PATH#*:} exec ip \"$@\"\n";
    host.write_file("/etc/stubs/ip", ip);
    host.run("chmod +x /etc/stubs/ip");

    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../demo/plugins");
    let text = host.run(&format!("env PATH=/etc/stubs:/usr/bin BIN={} {script}", host.plugins().directory()));

    assert!(text.contains("not shown: this kernel lacks macvlan") && text.contains("DROPPED"), "{text}");
    assert!(text.ends_with("no check failed; 2 part(s) not shown\n"), "{text}");
}

#[test]
fn demo_overlay() {
    let text = run_demo("overlay");
    for wanted in [
        "│ carol     10.94.7.2  │",
        "alice on host1 to bob on host2: 3 of 3 answered",
        "to the port during the update: 0 refused",
        "to the virtual address during the update: 0 refused",
    ] {
        assert!(text.contains(wanted), "{text}");
    }
}
