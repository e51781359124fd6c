//! A container image with busybox. It is created by the tests, so that nothing has to be downloaded.

use std::fmt::Write as _;
use std::fs;
use std::ops::Deref;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use cnm_tests::Host;
use serde_json::json;
use sha2::{Digest, Sha256};

use crate::Machine;

/// The commands in the image.
const APPLETS: &[&str] = &["sh", "sleep", "ip", "cat", "nslookup", "httpd", "wget"];

/// Writes a tar archive with the root file system of a container.
///
/// # Panics
/// If there is no busybox.
#[track_caller]
pub(crate) fn root_archive<H: Deref<Target = Host>>(machine: &Machine<H>) -> PathBuf {
    machine.require_program("busybox");
    let root = machine.path("image");
    let must = |done: std::io::Result<()>| done.unwrap_or_else(|error| panic!("make an image's root: {error}"));
    for directory in ["bin", "dev", "etc", "proc", "sys", "tmp"] {
        must(fs::create_dir_all(root.join(directory)));
    }
    let busybox = ["/bin/busybox", "/usr/bin/busybox"].into_iter().find(|path| Path::new(path).is_file());
    let program = root.join("bin/busybox");
    must(fs::copy(busybox.expect("busybox is installed"), &program).map(|_| ()));
    for library in list_libraries(&program) {
        let copy = root.join(library.trim_start_matches('/'));
        must(fs::create_dir_all(copy.with_file_name("")));
        must(fs::copy(library, copy).map(|_| ()));
    }
    for name in APPLETS {
        must(symlink("busybox", root.join("bin").join(name)));
    }
    // The command of a pod's first container.
    must(fs::write(root.join("bin/pause"), "#!/bin/sh\nexec sleep 100000\n"));
    must(fs::set_permissions(root.join("bin/pause"), fs::Permissions::from_mode(0o755)));
    let archive = machine.path("root.tar");
    machine.run(&format!("tar -C {} --owner=0 --group=0 -cf {} .", root.display(), archive.display()));
    archive
}

/// Returns the paths of the shared libraries that a binary of this machine needs. A static binary needs none.
fn list_libraries(binary: &Path) -> Vec<String> {
    #[expect(clippy::disallowed_methods, reason = "a test's host can have another root file system")]
    let output = Command::new("ldd").arg(binary).output().expect("ldd is installed");
    let text = String::from_utf8_lossy(&output.stdout);
    text.split_whitespace().filter(|word| word.starts_with('/')).map(str::to_owned).collect()
}

/// Writes an image archive in the format of `docker save`. Its containers run `sleep`.
#[track_caller]
pub(crate) fn docker_archive<H: Deref<Target = Host>>(machine: &Machine<H>, name: &str) -> PathBuf {
    let layer = root_archive(machine);
    let bytes = fs::read(&layer).expect("the archive that was just written");
    let config = json!({
        "architecture": machine.run("dpkg --print-architecture").trim(),
        "os": "linux",
        "config": { "Cmd": ["/bin/sleep", "100000"], "WorkingDir": "/" },
        "rootfs": { "type": "layers", "diff_ids": [format!("sha256:{}", hexadecimal(&Sha256::digest(&bytes)))] },
    });
    let manifest = json!([{ "Config": "config.json", "RepoTags": [name], "Layers": ["root.tar"] }]);
    for (file, content) in [("config.json", config), ("manifest.json", manifest)] {
        fs::write(machine.path(file), content.to_string()).expect("write a part of the image");
    }
    let archive = machine.path("image.tar");
    let directory = machine.file("");
    machine.run(&format!("tar -C {directory} -cf {} manifest.json config.json root.tar", archive.display()));
    archive
}

fn hexadecimal(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    })
}
