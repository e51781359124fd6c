//! A host for measurements: a thread in new network and mount namespaces, which end with it. The machine's interfaces,
//! rules and files are not changed.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::{Sender, channel};
use std::thread::JoinHandle;

use anyhow::{Context, Result, bail, ensure};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, setns, unshare};

use crate::process::{Invocation, Outcome};

type Job = Box<dyn FnOnce() + Send>;

/// A thread in new namespaces, which runs functions.
pub struct Host {
    jobs: Option<Sender<Job>>,
    thread: Option<JoinHandle<()>>,
    sandboxes: Vec<PathBuf>,
}

impl Host {
    /// Creates a host with this number of sandboxes.
    ///
    /// # Errors
    /// If the process does not run as root, or a mount fails.
    pub fn new(sandboxes: usize) -> Result<Self> {
        ensure!(nix::unistd::geteuid().is_root(), "namespaces need root: run it again with sudo");
        let (jobs, queue) = channel::<Job>();
        let thread = std::thread::Builder::new().name(String::from("host")).spawn(move || {
            for job in queue {
                job();
            }
        })?;
        let mut host = Self { jobs: Some(jobs), thread: Some(thread), sandboxes: Vec::new() };
        host.run(enter_new_namespaces)??;
        host.sandboxes = host.run(move || (0..sandboxes).map(create_sandbox).collect::<Result<Vec<_>>>())??;
        Ok(host)
    }

    /// Returns the paths of the sandboxes in the host's mount namespace.
    #[must_use]
    pub fn sandboxes(&self) -> &[PathBuf] {
        &self.sandboxes
    }

    /// Runs `work` on the host and waits for it. Threads and processes that it starts are on the host, too.
    ///
    /// # Errors
    /// If `work` panics.
    pub fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Result<T> {
        let (answer, result) = channel();
        let job: Job = Box::new(move || {
            // Sending fails only if this process is ending.
            let _ = answer.send(work());
        });
        self.jobs.as_ref().context("the host has ended")?.send(job).ok().context("the thread of the host is dead")?;
        result.recv().context("the host's thread panicked")
    }

    /// Runs `work` in a sandbox and waits for it. Sockets that it creates stay in the sandbox.
    ///
    /// # Errors
    /// If there is no such sandbox, or `work` panics.
    pub fn run_in_sandbox<T: Send + 'static>(
        &self,
        sandbox: usize,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T> {
        let path = self.sandboxes.get(sandbox).context("no such sandbox")?.clone();
        // Use a new thread, so that no thread has to switch back to its original namespace.
        self.run(move || std::thread::spawn(move || enter(&path).map(|()| work())).join().ok())?
            .context("a thread in a sandbox panicked")?
    }

    /// Opens a sandbox's network namespace, or the host's for `None`.
    ///
    /// # Errors
    /// If there is no such sandbox.
    pub fn netns(&self, sandbox: Option<usize>) -> Result<File> {
        let path = match sandbox {
            Some(number) => self.sandboxes.get(number).context("no such sandbox")?.clone(),
            None => "/proc/thread-self/ns/net".into(),
        };
        Ok(self.run(move || File::open(path))??)
    }

    /// Connects two hosts by the links `eth0`, with the addresses 192.0.2.1 and 192.0.2.2. They are each other's
    /// router.
    ///
    /// # Errors
    /// If `ip` fails.
    pub fn connect(&self, other: &Self) -> Result<()> {
        let thread = other.run(nix::unistd::gettid)?;
        self.command(&format!("ip link add eth0 type veth peer name eth0 netns /proc/{thread}/ns/net"))?;
        for (host, own, router) in [(self, 1, 2), (other, 2, 1)] {
            host.command(&format!("ip address add 192.0.2.{own}/24 dev eth0"))?;
            host.command("ip link set eth0 up")?;
            host.command(&format!("ip route add default via 192.0.2.{router}"))?;
        }
        Ok(())
    }

    /// Runs a shell script on the host. `NETCONFPATH` is a directory of the host.
    ///
    /// # Errors
    /// If a command in the script fails.
    pub fn script(&self, script: &str, input: &str) -> Result<Outcome> {
        let environment = [("NETCONFPATH", "/run/networks"), ("PATH", "/usr/sbin:/usr/bin")];
        let invocation = Invocation {
            program: "/bin/sh".into(),
            arguments: vec!["-ec".into(), script.into()],
            environment: environment.map(|(name, value)| (name.into(), value.into())).into(),
            input: input.into(),
        };
        self.run(move || invocation.run())?
    }

    /// Runs a command line on the host.
    ///
    /// # Errors
    /// If the program cannot be started or fails.
    pub fn command(&self, line: &str) -> Result<String> {
        let line = line.to_owned();
        self.run(move || command(&line))?
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        self.jobs.take();
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            eprintln!("a host's thread panicked");
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "setting up is done by ip")]
fn command(line: &str) -> Result<String> {
    let mut words = line.split_whitespace();
    let program = words.next().context("an empty command")?;
    let output = Command::new(program).args(words).output().with_context(|| format!("start {program}"))?;
    if !output.status.success() {
        bail!("{line}: {}: {}", output.status, String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Moves the calling thread into new namespaces, and mounts empty directories where plugins write.
fn enter_new_namespaces() -> Result<()> {
    unshare(CloneFlags::CLONE_FS | CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWNET).context("unshare")?;
    let none: Option<&str> = None;
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none).context("make the mounts private")?;
    // If /var/lib/cni does not exist, hide /var/lib, so that the directory is not created on the machine's disk.
    let state = if Path::new("/var/lib/cni").is_dir() { "/var/lib/cni" } else { "/var/lib" };
    for place in ["/run", state] {
        mount(Some("tmpfs"), place, Some("tmpfs"), MsFlags::empty(), none)
            .with_context(|| format!("mount a tmpfs over {place}"))?;
    }
    for directory in ["/var/lib/cni", "/run/netns", "/run/etc", "/run/etc-work"] {
        std::fs::create_dir_all(directory)?;
    }
    // `cnm connect` writes to /etc/netns.
    let layers = Some("lowerdir=/etc,upperdir=/run/etc,workdir=/run/etc-work");
    mount(Some("overlay"), "/etc", Some("overlay"), MsFlags::empty(), layers).context("mount an overlay over /etc")?;
    command("ip link set lo up")?;
    Ok(())
}

#[expect(clippy::disallowed_methods, reason = "the thread ends in there")]
fn enter(sandbox: &Path) -> Result<()> {
    let namespace = File::open(sandbox).with_context(|| format!("open {}", sandbox.display()))?;
    setns(&namespace, CloneFlags::CLONE_NEWNET).with_context(|| format!("enter {}", sandbox.display()))
}

/// Creates a network namespace that is mounted in `/run/netns`.
fn create_sandbox(number: usize) -> Result<PathBuf> {
    let own = File::open("/proc/thread-self/ns/net").context("open the own namespace")?;
    let path = PathBuf::from(format!("/run/netns/sandbox{number}"));
    File::create(&path)?;
    unshare(CloneFlags::CLONE_NEWNET).context("make a network namespace")?;
    let none: Option<&str> = None;
    let pinned = mount(Some("/proc/thread-self/ns/net"), &path, none, MsFlags::MS_BIND, none);
    #[expect(clippy::disallowed_methods, reason = "the bench has nothing of the project linked in")]
    setns(&own, CloneFlags::CLONE_NEWNET).context("come back")?;
    pinned.with_context(|| format!("pin a namespace at {}", path.display()))?;
    Ok(path)
}
