//! Network namespaces and how to run something in them.

use std::borrow::Borrow;
use std::fs::File;
use std::io::ErrorKind;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::thread;

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, setns, unshare};
use serde_json::Value;

use crate::process::{Finished, Running};
use crate::topology::mounts;
use crate::topology::root::Root;

/// `PATH` of all programs that tests start.
pub(crate) const SEARCH_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// A network namespace together with a mount namespace: a host or a sandbox. It is deleted with this value.
#[derive(Debug)]
pub struct Namespace {
    label: String,
    mount: Arc<File>,
    net: File,
    id: (u64, u64),
}

impl Namespace {
    /// Creates a network and a mount namespace, with empty directories where plugins and runtimes write. `label` is its
    /// name in messages. `root` replaces the machine's root file system.
    ///
    /// # Panics
    /// If the test does not run as root.
    #[track_caller]
    pub(crate) fn host(label: &str, root: Option<&Root>) -> Self {
        let root = root.cloned();
        let made = thread::spawn(move || {
            unshare(CloneFlags::CLONE_FS | CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWNET)
                .map_err(|error| format!("new namespaces: {error}; run this test by `make test`, or as root"))?;
            if let Some(root) = root {
                root.enter()?;
            }
            mounts::hide_machine_directories()?;
            Ok::<_, String>((own("mnt")?, own("net")?))
        });
        match made.join().unwrap_or_else(|panic| resume_unwind(panic)) {
            Ok((mount, net)) => Self::with(label, Arc::new(mount), net),
            Err(why) => panic!("cannot create the host of this test: {why}"),
        }
    }

    /// Creates a network namespace that is mounted at `/run/netns/<name>` in this mount namespace.
    ///
    /// # Panics
    /// If the name is taken.
    #[track_caller]
    pub(crate) fn sandbox(&self, name: &str) -> Self {
        let path = format!("/run/netns/{name}");
        let net = self.enter(|| {
            File::create_new(&path).map_err(|error| format!("create {path}: {error}"))?;
            unshare(CloneFlags::CLONE_NEWNET).map_err(|error| format!("new network namespace: {error}"))?;
            let none = None::<&str>;
            mount(Some("/proc/thread-self/ns/net"), path.as_str(), none, MsFlags::MS_BIND, none)
                .map_err(|error| format!("mount {path}: {error}"))?;
            own("net")
        });
        Self::with(name, Arc::clone(&self.mount), net.unwrap_or_else(|why| panic!("sandbox {name}: {why}")))
    }

    /// Opens the network namespace that another program has mounted at `path`.
    ///
    /// # Panics
    /// If there is no namespace at `path`.
    #[track_caller]
    pub(crate) fn open_sandbox(&self, name: &str, path: &str) -> Self {
        let net = self.enter(|| File::open(path)).unwrap_or_else(|error| panic!("open {path}: {error}"));
        Self::with(name, Arc::clone(&self.mount), net)
    }

    #[track_caller]
    fn with(label: &str, mount: Arc<File>, net: File) -> Self {
        let data = net.metadata().expect("fstat of an open namespace works");
        Self { label: label.into(), mount, net, id: (data.dev(), data.ino()) }
    }

    /// Returns the namespace's name in messages: `host` or the sandbox's name.
    #[must_use]
    pub fn label(&self) -> &str {
        &self.label
    }

    /// Device and inode of the network namespace.
    #[must_use]
    pub fn id(&self) -> (u64, u64) {
        self.id
    }

    /// Returns a path to the network namespace for other processes. Valid as long as this value lives.
    #[must_use]
    pub fn net_path(&self) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.net.as_raw_fd())
    }

    /// Returns a path to the mount namespace for other processes. Valid as long as this value lives.
    #[must_use]
    pub fn mount_path(&self) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.mount.as_raw_fd())
    }

    /// Device and inode of the mount namespace.
    pub(crate) fn mount_id(&self) -> (u64, u64) {
        let data = self.mount.metadata().expect("fstat of an open namespace works");
        (data.dev(), data.ino())
    }

    /// Runs `work` in a thread inside this namespace. Child processes and sockets that it creates stay in the
    /// namespace.
    ///
    /// # Panics
    /// If `work` panics.
    #[expect(clippy::disallowed_methods, reason = "only a new thread changes its namespace, and it ends afterwards")]
    pub fn enter<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        thread::scope(|scope| {
            let inside = scope.spawn(|| {
                unshare(CloneFlags::CLONE_FS).expect("setns to a mount namespace needs an own working directory");
                setns(self.mount.as_ref(), CloneFlags::CLONE_NEWNS).expect("enter the mount namespace");
                setns(&self.net, CloneFlags::CLONE_NEWNET).expect("enter the network namespace");
                work()
            });
            inside.join().unwrap_or_else(|panic| resume_unwind(panic))
        })
    }

    /// Starts a program in this namespace. Its output is collected, unless `prepare` redirects it.
    #[track_caller]
    pub(crate) fn spawn(
        &self,
        program: &str,
        input: Option<Vec<u8>>,
        prepare: impl FnOnce(&mut Command) + Send,
    ) -> Running {
        self.enter(move || {
            #[expect(
                clippy::disallowed_methods,
                reason = "the one place of the tests that starts programs in a namespace"
            )]
            let mut command = Command::new(locate(program));
            command.arg0(program).env_clear().env("PATH", SEARCH_PATH).env("LC_ALL", "C");
            command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
            prepare(&mut command);
            Running::start(&mut command, input)
        })
    }

    /// Starts a program in the background. Its output is collected.
    ///
    /// # Panics
    /// If the program cannot be started.
    #[track_caller]
    pub fn start(&self, program: &str, arguments: &[&str]) -> Running {
        self.spawn(program, None, |command| {
            command.args(arguments);
        })
    }

    /// Runs a program in this namespace with the terminal, environment and working directory of this process.
    ///
    /// # Panics
    /// If the program cannot be started.
    #[expect(clippy::disallowed_methods, reason = "an interactive shell, not a plugin")]
    pub fn run_in_foreground(&self, program: &str, arguments: &[&str]) -> ExitStatus {
        let here = std::env::current_dir().expect("a working directory");
        self.enter(|| Command::new(program).args(arguments).current_dir(here).status())
            .unwrap_or_else(|error| panic!("cannot start {program}: {error}"))
    }

    /// Starts a program in the background with `input` as its standard input.
    #[track_caller]
    pub fn start_with_stdin(&self, input: impl Into<Stdio>, program: &str, arguments: &[&str]) -> Running {
        let input = input.into();
        self.spawn(program, None, |command| {
            command.stdin(input).args(arguments);
        })
    }

    /// Runs a command line, which may fail. The line is split at white space.
    #[track_caller]
    pub fn try_run(&self, line: &str) -> Finished {
        let mut words = line.split_whitespace();
        let program = words.next().expect("a command line has a program");
        self.spawn(program, None, |command| {
            command.args(words);
        })
        .finish()
    }

    /// Runs a command line, which must succeed, and returns its standard output. The line is split at white space.
    ///
    /// # Panics
    /// If the command fails.
    #[track_caller]
    pub fn run(&self, line: &str) -> String {
        self.try_run(line).expect_success()
    }

    /// Runs many `ip` commands in one process, for speed.
    ///
    /// # Panics
    /// If one of the commands fails.
    #[track_caller]
    pub fn ip_batch<S: Borrow<str>>(&self, lines: &[S]) {
        self.ip_batch_with(&[], lines);
    }

    /// Runs many commands in one `ip` process with these `options`, and returns its output.
    #[track_caller]
    pub(crate) fn ip_batch_with<S: Borrow<str>>(&self, options: &[&str], lines: &[S]) -> String {
        let input = lines.join("\n") + "\n";
        let batch = |command: &mut Command| {
            command.args(options).args(["-batch", "-"]);
        };
        let done = self.spawn("ip", Some(input.clone().into()), batch).finish();
        assert!(done.status.success(), "{}: ip -batch: {}\n{input}", self.label, done.error_text());
        done.text()
    }

    /// Runs a command line that prints JSON.
    ///
    /// # Panics
    /// If the command fails or prints no valid JSON.
    #[track_caller]
    pub fn json(&self, line: &str) -> Value {
        let text = self.run(line);
        // `ip -j` prints nothing for an empty list.
        if text.trim().is_empty() {
            return Value::Array(Vec::new());
        }
        serde_json::from_str(&text).unwrap_or_else(|error| panic!("`{line}` prints no JSON: {error}: {text}"))
    }

    /// Reads a file as this namespace sees it. `None` if it does not exist.
    ///
    /// # Panics
    /// If the file exists but cannot be read.
    #[must_use]
    #[track_caller]
    pub fn read_file(&self, path: &str) -> Option<String> {
        match self.enter(|| std::fs::read(path)) {
            Ok(bytes) => Some(String::from_utf8_lossy(&bytes).into_owned()),
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => None,
            Err(error) => panic!("read {path}: {error}"),
        }
    }

    /// Writes a file as this namespace sees it, and creates its directory.
    ///
    /// # Panics
    /// If the file cannot be written.
    #[track_caller]
    pub fn write_file(&self, path: &str, content: impl AsRef<[u8]> + Send) {
        let directory = path.rsplit_once('/').map_or("/", |(directory, _)| directory);
        self.enter(|| std::fs::create_dir_all(directory).and_then(|()| std::fs::write(path, content)))
            .unwrap_or_else(|error| panic!("write {path}: {error}"));
    }

    /// Returns the names in a directory, sorted. Empty if the directory does not exist.
    #[must_use]
    pub fn list_directory(&self, path: &str) -> Vec<String> {
        let mut names: Vec<String> = self.enter(|| {
            let entries = std::fs::read_dir(path).into_iter().flatten().flatten();
            entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect()
        });
        names.sort();
        names
    }
}

/// Returns the path of a program in the calling thread's mount namespace. For a mere name, the standard library would
/// copy this process with `fork`, which takes longer than most programs run.
fn locate(program: &str) -> PathBuf {
    let mut candidates = SEARCH_PATH.split(':').map(|directory| Path::new(directory).join(program));
    candidates.find(|path| !program.contains('/') && path.is_file()).unwrap_or_else(|| program.into())
}

/// Opens the calling thread's own namespace (`mnt` or `net`).
fn own(kind: &str) -> Result<File, String> {
    let path = format!("/proc/thread-self/ns/{kind}");
    File::open(&path).map_err(|error| format!("open {path}: {error}"))
}
