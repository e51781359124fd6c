//! The demonstrations in `demo`, and the commands in `README.md`.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use cnm_tests::Plugins;
use tempfile::TempDir;

use crate::test_host::TestHost;

/// Creates a folder like `bin`, with the plugins under test and `cnm`.
fn create_bin() -> TempDir {
    let bin = tempfile::tempdir().unwrap();
    for entry in fs::read_dir(Plugins::under_test().folder()).unwrap() {
        let entry = entry.unwrap();
        symlink(entry.path(), bin.path().join(entry.file_name())).unwrap();
    }
    let cnm = bin.path().join("cnm");
    let _ = fs::remove_file(&cnm);
    // Copied, because `cnm` searches for plugins in the folder of its executable, and resolves links.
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

/// Runs the commands under "By hand". Afterwards, `bridge` must still be the program of iproute2, not the plugin.
#[test]
fn the_commands_in_the_readme_work() {
    let project = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let readme = fs::read_to_string(project.join("README.md")).unwrap();
    let (_, rest) = readme.split_once("By hand:\n\n```sh\n").unwrap();
    let (commands, _) = rest.split_once("```").unwrap();
    let (host, bin) = (TestHost::new(), create_bin());
    let mut script = format!("cd {}\n", project.display());
    for line in commands.lines().filter(|line| !line.starts_with("make ")) {
        script.push_str(&format!("{line}\n").replace("$PWD/bin", bin.path().to_str().unwrap()));
        script.push_str("test $? = 0 || exit 1\n");
    }
    script.push_str("bridge link\n");
    host.write_file("/run/by-hand", script);
    host.run("sh /run/by-hand");
    assert!(host.links().iter().all(|link| link.name == "lo"), "the last command removes the bridge");
}

#[test]
fn demo_bridge() {
    let text = run_demo("bridge");
    assert!(text.contains("alice to bob: 3 of 3 answered"), "{text}");
}

#[test]
fn demo_overlay() {
    let text = run_demo("overlay");
    for wanted in ["│ carol     10.94.7.2  │", "alice on host1 to bob on host2: 3 of 3 answered", ": 0 refused"] {
        assert!(text.contains(wanted), "{text}");
    }
}
