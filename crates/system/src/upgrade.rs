//! Starts a daemon of 1d1cf5d or 22bfaad again with its new binary. Daemons of these releases do not notice an upgrade.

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

/// The command that has started a process. It can be executed again when the process has ended.
#[derive(Debug)]
pub struct Relaunch(Command);

/// The user, control group, namespaces and working directory of a process.
struct Place {
    user: Uid,
    group: Gid,
    groups: Vec<Gid>,
    /// The file `cgroup.procs` of its control group.
    cgroup: Option<File>,
    /// Those that are not the namespaces of this process. The user namespace comes first.
    namespaces: Vec<File>,
    directory: File,
}

impl Relaunch {
    /// Reads the arguments, environment, output, user and namespaces of a process. `program` is its new binary.
    ///
    /// # Errors
    /// If the process has ended, or this process is not root.
    pub fn of(process: &RunningProcess, program: &Path) -> io::Result<Self> {
        #[expect(clippy::disallowed_methods, reason = "it has the output of the process that it replaces")]
        let mut command = Command::new(program);
        command.args(process.arguments()).env_clear();
        for variable in fs::read(process.path("environ"))?.split(|byte| *byte == 0) {
            if let Some(equals) = variable.iter().position(|byte| *byte == b'=') {
                command.env(OsStr::from_bytes(&variable[..equals]), OsStr::from_bytes(&variable[equals + 1..]));
            }
        }
        let output = |number| process.descriptor(number).map_or_else(|_| Stdio::null(), Stdio::from);
        command.stdin(Stdio::null()).stdout(output(STDOUT_FILENO)).stderr(output(STDERR_FILENO));

        let place = Place::of(process)?;
        // SAFETY: the closure runs in the forked child before exec. It neither allocates nor takes a lock.
        unsafe { command.pre_exec(move || detach().and_then(|()| place.enter())) };
        Ok(Self(command))
    }

    /// Starts the process in the background.
    ///
    /// # Errors
    /// If it cannot be started.
    pub fn start(mut self) -> io::Result<()> {
        self.0.spawn().map(drop)
    }
}

impl Place {
    fn of(process: &RunningProcess) -> io::Result<Self> {
        let ids = |field: &str| -> Vec<u32> {
            process.status(field).unwrap_or_default().split_whitespace().filter_map(|id| id.parse().ok()).collect()
        };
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

    /// Moves this process there. It gives up the privileges of root before it enters a namespace of a user.
    fn enter(&self) -> io::Result<()> {
        if let Some(cgroup) = &self.cgroup {
            // Ignore errors: systemd deletes the control group of a scope when its last process has ended.
            let _ = nix::unistd::write(cgroup, b"0");
        }
        if !self.user.is_root() {
            nix::unistd::setgroups(&self.groups)?;
            nix::unistd::setresgid(self.group, self.group, self.group)?;
            nix::unistd::setresuid(self.user, self.user, self.user)?;
        }

        for namespace in &self.namespaces {
            #[expect(clippy::disallowed_methods, reason = "the child stays there")]
            nix::sched::setns(namespace, CloneFlags::empty())?;
        }
        Ok(nix::unistd::fchdir(&self.directory)?)
    }
}
