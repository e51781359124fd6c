//! A driver that is killed while it connects a container.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};

use super::with_bridge;

/// Commands that each kill one process, with podman's error: the process that executes the plugins, the driver process
/// that netavark has started, and netavark itself.
const KILLED: [(&str, &str); 3] = [
    ("kill -9 $PPID", "cnm's network driver was killed"),
    ("read -r _ _ _ pid _ </proc/$PPID/stat; kill -9 $pid", "killed by signal"),
    ("read -r _ _ _ pid _ </proc/$PPID/stat; read -r _ _ _ pid _ </proc/$pid/stat; kill -9 $pid", "EOF"),
];

/// podman does not call a driver again whose `setup` was killed.
#[test]
fn nothing_is_left_of_a_killed_setup() {
    let (podman, _outside, before) = with_bridge("--subnet 10.89.60.0/24");
    // The plugin after `bridge` kills the driver.
    let plugins = podman.path("plugins");
    fs::create_dir(&plugins).expect("a new directory");
    for entry in fs::read_dir(podman.plugins().directory()).expect("the plugins").flatten() {
        symlink(entry.path(), plugins.join(entry.file_name())).expect("a new link");
    }
    let portmap = plugins.join("portmap");
    let path = podman.file("plugins");
    for (kill, error) in KILLED {
        let _ = fs::remove_file(&portmap);
        let real = podman.plugins().program("portmap");
        let script = format!("#!/bin/sh\ntest $CNI_COMMAND = ADD && {{ {kill}; }}\nexec {}\n", real.display());
        fs::write(&portmap, script).expect("a new file");
        fs::set_permissions(&portmap, fs::Permissions::from_mode(0o755)).expect("an executable file");
        let run = "run -d --name one --network web -p 8080:80 local/busybox sleep 1000";
        let killed = podman.start_command_with_env(&[("CNI_PATH", &path)], run).finish();
        assert!(!killed.status.success() && killed.error_text().contains(error), "{}", killed.error_text());
        podman.remove_container("one");
        podman.assert_unchanged(&before);
    }
}
