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
    directory: PathBuf,
}

impl Plugins {
    /// The version of the last release.
    pub const LAST_RELEASE: &str = "0.9.0";

    /// Returns the plugins under test, from the directory `CNM_TEST_BIN`. Without this variable, returns a development
    /// build, which the first test of a run compiles.
    #[must_use]
    #[track_caller]
    pub fn under_test() -> Self {
        static DIRECTORY: OnceLock<PathBuf> = OnceLock::new();
        let directory = DIRECTORY.get_or_init(|| match env::var_os("CNM_TEST_BIN") {
            Some(directory) if !directory.is_empty() => {
                let directory = PathBuf::from(directory);
                // The path must be absolute, because plugins are started in another working directory.
                directory.canonicalize().unwrap_or_else(|error| {
                    panic!("CNM_TEST_BIN={}: {error}; build the binaries with: make", directory.display())
                })
            }
            _ => build(),
        });
        Self { directory: directory.clone() }
    }

    /// Returns the reference plugins of Debian's package containernetworking-plugins.
    ///
    /// # Panics
    /// If the package is not installed.
    #[must_use]
    #[track_caller]
    pub fn reference() -> Self {
        assert!(
            Path::new(REFERENCE).join("bridge").exists(),
            "the reference plugins are missing in {REFERENCE}; install them with: apt-get install containernetworking-plugins"
        );
        Self { directory: REFERENCE.into() }
    }

    /// Returns the newest reference plugins, in the directory `CNM_REFERENCE`.
    ///
    /// # Panics
    /// If `CNM_REFERENCE` is not set.
    #[must_use]
    #[track_caller]
    pub fn newest_reference() -> Self {
        let directory = env::var_os("CNM_REFERENCE").expect(
            "CNM_REFERENCE is not set; run `make test-reference`, or set it to a directory with reference plugins",
        );
        Self { directory: directory.into() }
    }

    /// Returns the binaries of the last release, from the directory `$CNM_RELEASED/<version>`.
    ///
    /// # Panics
    /// If `CNM_RELEASED` is not set.
    #[must_use]
    #[track_caller]
    pub fn last_release() -> Self {
        let releases = env::var_os("CNM_RELEASED")
            .expect("CNM_RELEASED is not set: a test with released binaries belongs in a module `released`, which `make test-slow` runs");
        Self { directory: Path::new(&releases).join(Self::LAST_RELEASE) }
    }

    /// Copies the binaries to a directory of a host, as `cargo install` leaves them.
    ///
    /// # Panics
    /// If a binary is missing.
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
        self.directory == Path::new(REFERENCE)
    }

    /// Returns the directory, for `CNI_PATH`.
    #[must_use]
    pub fn directory(&self) -> &str {
        self.directory.to_str().expect("the directory's path is UTF-8")
    }

    /// Returns the executable of a plugin.
    ///
    /// # Panics
    /// If the plugin is missing.
    #[must_use]
    #[track_caller]
    pub fn program(&self, kind: &str) -> PathBuf {
        let path = self.directory.join(kind);
        assert!(path.is_file(), "{} is missing; build it with: make", path.display());
        path
    }
}

fn workspace() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the tests are in a workspace")
}

/// Returns cargo's target directory.
#[must_use]
pub fn target_directory() -> PathBuf {
    env::var_os("CARGO_TARGET_DIR").map_or_else(|| workspace().join("target"), PathBuf::from)
}

/// Returns the path of an example, which cargo builds before the tests.
#[must_use]
pub fn example(name: &str) -> PathBuf {
    // The test program is some levels below its profile's directory. Their number is no interface of cargo.
    let test = env::current_exe().expect("the path of this program");
    let mut candidates = test.ancestors().map(|directory| directory.join("examples").join(name));
    candidates.find(|path| path.is_file()).unwrap_or_else(|| panic!("run: cargo build --workspace --example {name}"))
}

/// Runs `scripts/dev-bin`, and returns its directory. In nextest each test is a process: the first one of a run
/// compiles, the others wait for its lock.
#[track_caller]
fn build() -> PathBuf {
    let directory = target_directory().join("dev-bin");
    let must = |what: &str, done: std::io::Result<()>| {
        done.unwrap_or_else(|error| panic!("{what} {}: {error}", directory.display()));
    };
    must("create", fs::create_dir_all(&directory));
    let lock =
        File::create(directory.join(".lock")).unwrap_or_else(|error| panic!("lock {}: {error}", directory.display()));
    must("lock", lock.lock());
    let run = env::var("NEXTEST_RUN_ID").unwrap_or_else(|_| format!("process {}", std::process::id()));
    let mark = directory.join(".built-by");
    if fs::read_to_string(&mark).is_ok_and(|text| text == run) {
        return directory;
    }

    #[expect(clippy::disallowed_methods, reason = "it only builds the binaries")]
    let output = Command::new(workspace().join("scripts/dev-bin")).arg("--quiet").output();
    let output = output.unwrap_or_else(|error| panic!("cannot start scripts/dev-bin: {error}"));
    assert!(output.status.success(), "scripts/dev-bin failed\n{}", String::from_utf8_lossy(&output.stderr));
    must("mark", fs::write(&mark, run));
    directory
}
