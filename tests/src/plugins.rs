//! The plugins that a test runs.

use std::env;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

/// The directory of Debian's package containernetworking-plugins.
const REFERENCE: &str = "/usr/lib/cni";

/// A directory of plugin executables.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plugins {
    folder: PathBuf,
}

impl Plugins {
    /// The plugins under test: those in the directory `CNM_TEST_BIN`. If it is not set, a development build, which the
    /// first test of a run compiles.
    #[must_use]
    #[track_caller]
    pub fn under_test() -> Self {
        static FOLDER: OnceLock<PathBuf> = OnceLock::new();
        let folder = FOLDER.get_or_init(|| match env::var_os("CNM_TEST_BIN") {
            Some(folder) if !folder.is_empty() => {
                let folder = PathBuf::from(folder);
                // Plugins are started in another working directory.
                folder.canonicalize().unwrap_or_else(|error| {
                    panic!("CNM_TEST_BIN={}: {error}; build the binaries with: make", folder.display())
                })
            }
            _ => build(),
        });
        Self { folder: folder.clone() }
    }

    /// The reference plugins of Debian's package containernetworking-plugins.
    ///
    /// # Panics
    /// If they are not installed.
    #[must_use]
    #[track_caller]
    pub fn reference() -> Self {
        assert!(
            Path::new(REFERENCE).join("bridge").exists(),
            "the reference plugins are missing in {REFERENCE}; install them with: apt-get install containernetworking-plugins"
        );
        Self { folder: REFERENCE.into() }
    }

    /// The newest reference plugins, in the directory `CNM_REFERENCE`.
    ///
    /// # Panics
    /// If it is not set.
    #[must_use]
    #[track_caller]
    pub fn newest_reference() -> Self {
        let folder = env::var_os("CNM_REFERENCE").expect(
            "CNM_REFERENCE is not set; run `make test-reference`, or set it to a folder with reference plugins",
        );
        Self { folder: folder.into() }
    }

    /// The binaries of a released commit, in the directory `CNM_RELEASED`.
    ///
    /// # Panics
    /// If it is not set.
    #[must_use]
    #[track_caller]
    pub fn released(commit: &str) -> Self {
        let releases = env::var_os("CNM_RELEASED")
            .expect("CNM_RELEASED is not set: a test with released binaries belongs in a module `released`, which `make test-slow` runs");
        Self { folder: Path::new(&releases).join(commit) }
    }

    /// Copies the binaries to a directory of a host, as `cargo install` leaves them.
    ///
    /// # Panics
    /// If one is missing.
    #[track_caller]
    pub fn copy_to(&self, host: &crate::Namespace, directory: &str) {
        let programs = ["cnm", "cnm-resolver", "overlay-agent"].map(|program| (program, program));
        for (program, name) in programs.into_iter().chain([("bridge", "cnm-plugins")]) {
            host.write_file(&format!("{directory}/{name}"), fs::read(self.program(program)).expect("read a binary"));
            host.run(&format!("chmod 755 {directory}/{name}"));
        }
    }

    /// Whether these are the reference plugins.
    #[must_use]
    pub fn is_reference(&self) -> bool {
        self.folder == Path::new(REFERENCE)
    }

    /// Whether these are the binaries of a [release](Self::released).
    #[must_use]
    pub fn is_released(&self) -> bool {
        env::var_os("CNM_RELEASED").is_some_and(|releases| self.folder.parent() == Some(Path::new(&releases)))
    }

    /// The directory, for `CNI_PATH`.
    #[must_use]
    pub fn folder(&self) -> &str {
        self.folder.to_str().expect("the folder's path is UTF-8")
    }

    /// The executable of a plugin.
    ///
    /// # Panics
    /// If it is missing.
    #[must_use]
    #[track_caller]
    pub fn program(&self, kind: &str) -> PathBuf {
        let path = self.folder.join(kind);
        assert!(path.is_file(), "{} is missing; build it with: make", path.display());
        path
    }
}

fn workspace() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the tests are in a workspace")
}

/// The directory of everything that is built.
#[must_use]
pub fn target_folder() -> PathBuf {
    env::var_os("CARGO_TARGET_DIR").map_or_else(|| workspace().join("target"), PathBuf::from)
}

/// Runs `scripts/dev-bin`, and returns its directory. In nextest each test is a process: the first one of a run
/// compiles, the others wait for its lock.
#[track_caller]
fn build() -> PathBuf {
    let folder = target_folder().join("dev-bin");
    let must = |what: &str, done: std::io::Result<()>| {
        done.unwrap_or_else(|error| panic!("{what} {}: {error}", folder.display()));
    };
    must("create", fs::create_dir_all(&folder));
    let lock = File::create(folder.join(".lock")).unwrap_or_else(|error| panic!("lock {}: {error}", folder.display()));
    must("lock", lock.lock());
    let run = env::var("NEXTEST_RUN_ID").unwrap_or_else(|_| format!("process {}", std::process::id()));
    let mark = folder.join(".built-by");
    if fs::read_to_string(&mark).is_ok_and(|text| text == run) {
        return folder;
    }

    #[expect(clippy::disallowed_methods, reason = "it only builds the binaries")]
    let output = Command::new(workspace().join("scripts/dev-bin")).args(["--quiet", "--package", "cnm"]).output();
    let output = output.unwrap_or_else(|error| panic!("cannot start scripts/dev-bin: {error}"));
    assert!(output.status.success(), "scripts/dev-bin failed\n{}", String::from_utf8_lossy(&output.stderr));
    must("mark", fs::write(&mark, run));
    folder
}
