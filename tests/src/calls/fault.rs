//! Lets one read, program or netlink request of a command fail.
//!
//! A test first runs the command after [`Fault::recorder`], and gets the faults from [`Fault::list`]. It then runs the
//! command once for each fault, after [`Fault::injector`].

use std::collections::{HashMap, HashSet};
use std::{fmt, fs};

use crate::{Host, Running, eventually};

/// The log of strace, or of the wrappers.
const LOG: &str = "/run/.cnm-tests-faults";
/// The directory with a [`WRAPPER`] for each recorded program.
const WRAPPERS: &str = "/run/.cnm-tests-wrappers";
/// Stands in for a program. Of all calls of wrappers, the one with the number `$FAIL` fails.
const WRAPPER: &str = "#!/bin/sh\necho >>$LOG\n\
    if [ $(wc -l <$LOG) = $FAIL ]; then echo INJECTED >>$LOG; echo 'injected failure' >&2; exit 1; fi\n\
    PATH=${PATH#*:} exec ${0##*/} \"$@\"\n";

/// The system calls that read a file or directory, or execute a file.
const FILE_CALLS: [&str; 13] = [
    "execve",
    "fstat",
    "fstatfs",
    "getdents64",
    "lstat",
    "newfstatat",
    "open",
    "openat",
    "pread64",
    "read",
    "stat",
    "statfs",
    "statx",
];
/// The system calls that start a process or thread.
const FORK_CALLS: [&str; 4] = ["clone", "clone3", "fork", "vfork"];
/// The system calls that open a socket, subscribe to notifications, or send a netlink request.
const SOCKET_CALLS: [&str; 5] = ["bind", "connect", "sendto", "setsockopt", "socket"];
/// The name of the fault in which a program runs, and exits with the status 1.
const EXIT: &str = "exit";
/// The beginnings of the paths whose reads fail, beside the plugins' directory. Libraries and locales are omitted.
const PATHS: [&str; 10] = [
    "/etc/cni",
    "/etc/containers",
    "/etc/resolv.conf",
    "/proc/self/mountinfo",
    "/proc/sys/net/",
    "/proc/thread-self/",
    "/run/",
    "/usr/bin/",
    "/usr/sbin/",
    "/var/lib/cn",
];

/// One call of a recorded command, which can be made to fail.
#[derive(Debug, Clone)]
pub struct Fault {
    call: String,
    /// The file of a call in [`FILE_CALLS`].
    path: Option<String>,
    /// Which of its thread's calls with this name and path fails, counted from 1.
    number: usize,
    /// What the call asks for: a file, a program with its arguments, or a kind of netlink message.
    subject: String,
    /// The call's arguments as strace prints them.
    arguments: String,
    is_in_main_thread: bool,
}

impl Fault {
    /// Returns the words that record the calls of the command that follows them. The command keeps its process id.
    #[must_use]
    pub fn recorder() -> String {
        format!("strace -D {}", recording_options())
    }

    /// Records the calls of a running process until the returned process is ended.
    #[must_use]
    pub fn record_process(host: &Host, pid: i32) -> Running {
        attach(host, pid, &recording_options())
    }

    /// Returns a fault for each call of the last recording.
    ///
    /// # Panics
    /// If nothing was recorded.
    #[must_use]
    pub fn list(host: &Host) -> Vec<Self> {
        let log = host.read_file(LOG).expect("strace writes its log");
        let calls: Vec<TracedCall<'_>> = log.lines().filter_map(TracedCall::parse).collect();
        let main_thread = calls.first().expect("strace has recorded a call").thread;

        let mut faults = Vec::new();
        let mut counts = HashMap::new();
        let mut program_count = 0;
        for (index, traced) in calls.iter().enumerate() {
            let path = traced.path();
            let number = *counts.entry((traced.thread, traced.call, path)).and_modify(|count| *count += 1).or_insert(1);
            let is_in_main_thread = traced.thread == main_thread;
            let subject = match path {
                Some(_) if traced.call == "execve" && is_in_main_thread => None,
                Some(_) if traced.arguments.contains("O_WRONLY") => None,
                Some(path) => {
                    let is_wanted = PATHS.iter().any(|start| path.starts_with(start));
                    (is_wanted || path.starts_with(host.plugins().directory())).then_some(path)
                }
                None if traced.arguments.contains("CLONE_THREAD") => Some("a thread"),
                None if FORK_CALLS.contains(&traced.call) => calls[index..].iter().find_map(TracedCall::command_line),
                None => traced.socket_subject(),
            };
            let Some(subject) = subject else { continue };

            let fault = Self {
                call: traced.call.to_owned(),
                path: path.map(str::to_owned),
                number,
                subject: subject.to_owned(),
                arguments: traced.arguments.to_owned(),
                is_in_main_thread,
            };
            let is_other_program = subject.starts_with("/usr/bin/") || subject.starts_with("/usr/sbin/");
            if is_other_program && let Some(command_line) = traced.command_line() {
                write_wrapper(host, subject);
                program_count += 1;
                let subject = command_line.to_owned();
                faults.push(Self {
                    call: EXIT.to_owned(),
                    path: None,
                    number: program_count,
                    subject,
                    ..fault.clone()
                });
            }
            faults.push(fault);
        }
        faults
    }

    /// Removes the faults that repeat an earlier fault's system call and subject.
    #[must_use]
    pub fn once_each(mut faults: Vec<Self>) -> Vec<Self> {
        let mut seen = HashSet::new();
        faults.retain(|fault| {
            fault.is_exit() || seen.insert((fault.is_in_main_thread, fault.call.clone(), fault.subject.clone()))
        });
        faults
    }

    /// Whether `other` is the same system call with the same subject.
    #[must_use]
    pub fn is_like(&self, other: &Self) -> bool {
        self.call == other.call && self.subject == other.subject
    }

    /// Whether the fault is that a program, like `busctl` or `iptables-legacy-save`, exits with an error.
    #[must_use]
    pub fn is_exit(&self) -> bool {
        self.call == EXIT
    }

    /// Whether exactly one call fails. strace counts calls for each thread, so a fault of a child process or of another
    /// thread is repeated in all of them.
    #[must_use]
    pub fn is_single(&self) -> bool {
        self.is_in_main_thread || self.is_exit()
    }

    /// Whether the call reads a path that begins with one of `starts`.
    #[must_use]
    pub fn reads(&self, starts: &[&str]) -> bool {
        self.path.as_ref().is_some_and(|path| starts.iter().any(|start| path.starts_with(start)))
    }

    /// Whether the call's arguments contain `text`.
    #[must_use]
    pub fn mentions(&self, text: &str) -> bool {
        self.arguments.contains(text)
    }

    /// Returns the words that inject the fault into the command that follows them in a shell. The command keeps its
    /// process id.
    #[must_use]
    pub fn injector(&self, host: &Host) -> String {
        host.write_file(LOG, "");
        if self.is_exit() {
            return format!("env PATH={WRAPPERS}:$PATH LOG={LOG} FAIL={}", self.number);
        }
        let children = if self.is_in_main_thread { "" } else { "-f --seccomp-bpf" };
        format!("strace -D {children} {}", self.injection_options())
    }

    /// Injects the fault into each thread and new child of a running process, until the returned process is ended.
    #[must_use]
    pub fn inject_into_process(&self, host: &Host, pid: i32) -> Running {
        host.write_file(LOG, "");
        attach(host, pid, &format!("-f {}", self.injection_options()))
    }

    /// Whether the last injection has made a call fail.
    #[must_use]
    pub fn was_injected(host: &Host) -> bool {
        host.read_file(LOG).is_some_and(|log| log.contains("INJECTED"))
    }

    /// Calls `run` for each fault.
    ///
    /// # Panics
    /// If `run` returns errors; the message has all of them, each with its fault. Also if many faults were not
    /// injected.
    #[track_caller]
    pub fn assert_all(host: &Host, faults: &[Self], run: impl Fn(&Self) -> Result<(), String>) {
        assert!(!faults.is_empty(), "the command makes none of the calls that should fail");
        let mut problems = Vec::new();
        let mut missed = Vec::new();
        for fault in faults {
            if let Err(problem) = run(fault) {
                problems.push(format!("after {fault}: {problem}"));
            }
            if !Self::was_injected(host) {
                missed.push(fault.to_string());
            }
        }
        assert!(problems.is_empty(), "{} of {} faults:\n\n{}", problems.len(), faults.len(), problems.join("\n\n"));
        // The recorded run may have made more calls than the others, for example to create a file.
        assert!(missed.len() <= faults.len() / 4, "these of {} faults were not injected: {missed:#?}", faults.len());
    }

    fn injection_options(&self) -> String {
        let Self { call, number, .. } = self;
        let path = self.path.as_ref().map(|path| format!("-P {path}")).unwrap_or_default();
        let errno = if self.path.is_some() { "EIO" } else { "ENOMEM" };
        // With `-qqq`, strace still reports a resolved symlink, which would pass for a warning of the command.
        format!("--quiet=all -o {LOG} {path} -e trace={call} -e inject={call}:error={errno}:when={number}")
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let place = if self.is_single() { "" } else { " in each process" };
        write!(f, "a failed {} of {} (number {}{place})", self.call, self.subject, self.number)
    }
}

/// A line of strace's log, like `42 open("/run/netns/web", O_RDONLY) = 3`.
struct TracedCall<'a> {
    thread: &'a str,
    call: &'a str,
    /// All that follows the opening parenthesis.
    arguments: &'a str,
}

impl<'a> TracedCall<'a> {
    /// Returns `None` for a signal, and for the second half of an interrupted line.
    fn parse(line: &'a str) -> Option<Self> {
        let (thread, rest) = line.split_once(' ')?;
        let (call, arguments) = rest.trim_start().split_once('(')?;
        call.bytes().all(|byte| byte.is_ascii_alphanumeric()).then_some(Self { thread, call, arguments })
    }

    fn between(&self, start: &str, end: &str) -> Option<&'a str> {
        Some(self.arguments.split_once(start)?.1.split_once(end)?.0)
    }

    /// Returns the file of a call in [`FILE_CALLS`]. strace prints a descriptor like `3</etc/hosts>`.
    fn path(&self) -> Option<&'a str> {
        if !FILE_CALLS.contains(&self.call) {
            return None;
        }
        let is_descriptor = self.arguments.starts_with(|first: char| first.is_ascii_digit());
        if is_descriptor { self.between("<", ">") } else { self.between("\"", "\"") }
    }

    /// Returns the program and the arguments of `execve`.
    fn command_line(&self) -> Option<&'a str> {
        if self.call == "execve" { self.between("[", "]") } else { None }
    }

    /// Returns what a call in [`SOCKET_CALLS`] asks for. Returns `None` for data and options that are not netlink's.
    fn socket_subject(&self) -> Option<&'a str> {
        let is_subscription = ["ADD_MEMBERSHIP, [", "LISTEN_ALL_NSID"].iter().any(|name| self.arguments.contains(name));
        match self.call {
            "socket" => self.arguments.split([')', '<']).next().map(str::trim_end),
            "connect" => self.between("{", "}"),
            "sendto" => self.between("nlmsg_type=", ", nlmsg_seq"),
            // Each socket has its own subject, because its descriptor comes first.
            "bind" => self.arguments.split('}').next(),
            "setsockopt" if is_subscription => self.arguments.split(", [").next(),
            _ => None,
        }
    }
}

fn recording_options() -> String {
    // With `?`, strace accepts a call that the machine's architecture lacks.
    let calls = FILE_CALLS.iter().chain(&FORK_CALLS).chain(&SOCKET_CALLS).map(|call| format!("?{call}"));
    format!("-f -y -qqq -s 80 -o {LOG} -e trace={}", Vec::from_iter(calls).join(","))
}

/// Starts strace for a running process, and waits until it traces that process.
fn attach(host: &Host, pid: i32, options: &str) -> Running {
    let line = format!("{options} -p {pid}");
    let strace = host.start("strace", &Vec::from_iter(line.split_whitespace()));
    eventually("strace has attached", || {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).map_err(|error| error.to_string())?;
        if status.contains(&format!("TracerPid:\t{}\n", strace.pid())) { Ok(()) } else { Err(status) }
    });
    strace
}

fn write_wrapper(host: &Host, program: &str) {
    let wrapper = format!("{WRAPPERS}/{}", program.rsplit('/').next().unwrap_or(program));
    if host.read_file(&wrapper).is_none() {
        host.write_file(&wrapper, WRAPPER);
        host.run(&format!("chmod 755 {wrapper}"));
    }
}
