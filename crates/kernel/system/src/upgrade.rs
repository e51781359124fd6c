//! Restarts a daemon of cnm 0.1.0-beta or 0.1.0 after an upgrade. Unlike later daemons, such a daemon does not notice
//! that its binary was replaced.
//!
//! `Relaunch::of` reads from `/proc` how the old daemon runs, and `Relaunch::start` runs the new binary in the same
//! way. This module does not stop the old daemon.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use nix::libc::{STDERR_FILENO, STDOUT_FILENO};
use nix::sched::CloneFlags;
use nix::unistd::{Gid, Uid};

use crate::daemon::detach;
use crate::running::RunningProcess;

/// A command that restarts a process with the same arguments, environment, user and namespaces.
#[derive(Debug)]
pub struct Relaunch(Command);

/// The user, control group, namespaces and working directory of a process.
struct ProcessContext {
    user: Uid,
    group: Gid,
    groups: Vec<Gid>,
    /// The file `cgroup.procs` of the process's control group.
    cgroup: Option<File>,
    /// The namespaces that differ from the caller's namespaces. The user namespace comes first.
    namespaces: Vec<File>,
    directory: File,
}

impl Relaunch {
    /// Prepares a command that runs the new binary `program` in place of `process`. The command gets the process's
    /// arguments, environment, stdout, stderr, user and namespaces.
    ///
    /// # Errors
    /// If `process` has ended, or if the caller is not root.
    pub fn of(process: &RunningProcess, program: &Path) -> io::Result<Self> {
        #[expect(clippy::disallowed_methods, reason = "the new daemon writes to the old daemon's stdout and stderr")]
        let mut command = Command::new(program);
        command.args(process.read_arguments()?).env_clear();
        for variable in fs::read(process.path("environ"))?.split(|byte| *byte == 0) {
            if let Some(equals) = variable.iter().position(|byte| *byte == b'=') {
                command.env(OsStr::from_bytes(&variable[..equals]), OsStr::from_bytes(&variable[equals + 1..]));
            }
        }
        let output = |number| process.descriptor(number).map_or_else(|_| Stdio::null(), Stdio::from);
        command.stdin(Stdio::null()).stdout(output(STDOUT_FILENO)).stderr(output(STDERR_FILENO));

        // Between fork and exec, the new process starts its own session, and then takes on the old daemon's control
        // group, user, namespaces and working directory.
        let context = ProcessContext::of(process)?;
        // SAFETY: the closure runs in the forked child before exec. It neither allocates nor takes a lock.
        unsafe { command.pre_exec(move || detach().and_then(|()| context.enter())) };
        Ok(Self(command))
    }

    /// Starts the process in the background.
    pub fn start(mut self) -> io::Result<()> {
        self.0.spawn().map(drop)
    }
}

impl ProcessContext {
    fn of(process: &RunningProcess) -> io::Result<Self> {
        let ids = |field: &str| -> Vec<u32> {
            process.status(field).unwrap_or_default().split_whitespace().filter_map(|id| id.parse().ok()).collect()
        };
        // The first id in these lines of `/proc/PID/status` is the real id.
        let (Some(&user), Some(&group)) = (ids("Uid").first(), ids("Gid").first()) else {
            return Err(io::Error::other("the process has ended"));
        };

        let mut namespaces = Vec::new();
        for kind in ["user", "mnt", "net"].into_iter().filter(|kind| !process.shares_namespace(kind)) {
            namespaces.push(File::open(process.path(&format!("ns/{kind}")))?);
        }
        let procs = process.control_group().map(|group| format!("/sys/fs/cgroup{group}/cgroup.procs"));
        Ok(Self {
            user: user.into(),
            group: group.into(),
            groups: ids("Groups").into_iter().map(Gid::from).collect(),
            cgroup: procs.and_then(|procs| File::options().write(true).open(procs).ok()),
            namespaces,
            directory: File::open(process.path("cwd"))?,
        })
    }

    /// Moves the calling process into the control group, namespaces and working directory that `self` has recorded.
    ///
    /// If the recorded user is not root, the process switches to that user and its groups before it enters the
    /// namespaces.
    fn enter(&self) -> io::Result<()> {
        if let Some(cgroup) = &self.cgroup {
            // Writing 0 moves the calling process into the control group. Ignore errors, because the group may be gone:
            // if the old daemon was the last process of a systemd scope, systemd has deleted the group.
            let _ = nix::unistd::write(cgroup, b"0");
        }
        if !self.user.is_root() {
            nix::unistd::setgroups(&self.groups)?;
            nix::unistd::setresgid(self.group, self.group, self.group)?;
            nix::unistd::setresuid(self.user, self.user, self.user)?;
        }

        for namespace in &self.namespaces {
            #[expect(clippy::disallowed_methods, reason = "the new daemon must stay in these namespaces")]
            nix::sched::setns(namespace, CloneFlags::empty())?;
        }
        Ok(nix::unistd::fchdir(&self.directory)?)
    }
}
