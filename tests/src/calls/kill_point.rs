//! Killing a plugin at a certain system call, with strace.

use std::collections::BTreeMap;

use crate::{Call, Outcome};

/// System calls that change only the process itself, so that a kill before or after them leaves the same state.
const WITHOUT_EFFECT: &[&str] = &[
    "arch_prctl",
    "brk",
    "close",
    "fcntl",
    "fstat",
    "fstatfs",
    "getrandom",
    "getsockname",
    "getsockopt",
    "lseek",
    "mmap",
    "mprotect",
    "munmap",
    "pread64",
    "prctl",
    "rt_sigaction",
    "rt_sigprocmask",
    "set_tid_address",
    "setns",
    "setsockopt",
    "sigaltstack",
    "socket",
    "stat",
    "statx",
    "uname",
];
/// System calls that wait for an answer. The kernel answers immediately, but another process may still be changing
/// something.
const WAITING: &[&str] = &["poll", "read", "readv", "recvfrom", "recvmsg"];
/// System calls that start or contact another process.
const WITH_OTHERS: &[&str] = &["clone", "clone3", "connect", "fork", "vfork"];

/// How often a plugin makes each system call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SystemCalls(pub BTreeMap<String, usize>);

/// A system call at whose entry a plugin is killed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KillPoint {
    /// The system call's name.
    pub system_call: String,
    /// Which call of this system call kills the plugin, counted from 1.
    pub number: usize,
}

impl SystemCalls {
    /// Runs `call` and counts its system calls.
    ///
    /// # Panics
    /// If strace is missing.
    #[track_caller]
    pub fn count(call: Call<'_>) -> (Self, Outcome) {
        // strace prints the table of `-c` to stderr, where the plugin's errors are, so count the lines of a log. Child
        // processes are not followed, because a runtime kills only the plugin.
        let log = format!("/run/.cnm-tests-strace-{}", std::process::id());
        let host = call.host();
        let outcome = call.with_wrapper(&format!("strace -qq -o {log}")).run();
        let text = host.read_file(&log).expect("strace writes its log");
        let mut count = BTreeMap::new();
        for line in text.lines() {
            let name: String = line.chars().take_while(|c| c.is_ascii_alphanumeric() || *c == '_').collect();
            // The kernel restarts a write to a sysctl of IPv6 as long as another process changes network configuration
            // (RTNL mutex).
            let is_restarted = line.contains(" = ? ERESTART");
            // `execve` starts the plugin. Lines without a parenthesis are about signals and the end.
            if !name.is_empty() && line[name.len()..].starts_with('(') && name != "execve" && !is_restarted {
                *count.entry(name).or_default() += 1;
            }
        }
        (Self(count), outcome)
    }

    /// Checks that the plugin has not started another program.
    ///
    /// # Panics
    /// If the plugin has started a program. The message names the system call.
    #[track_caller]
    pub fn assert_starts_no_program(&self) {
        for name in ["fork", "vfork", "clone", "clone3", "execve"] {
            assert_eq!(self.0.get(name), None, "{name}");
        }
    }

    /// Returns the system calls at which a killed plugin can leave different state, in a fixed order.
    #[must_use]
    pub fn kill_points(&self) -> Vec<KillPoint> {
        let is_alone = !WITH_OTHERS.iter().any(|name| self.0.contains_key(*name));
        let is_equal = |name: &str| WITHOUT_EFFECT.contains(&name) || (is_alone && WAITING.contains(&name));
        let different = self.0.iter().filter(|(name, _)| !is_equal(name));
        let points = different
            .flat_map(|(name, &count)| (1..=count).map(move |number| KillPoint { system_call: name.clone(), number }));
        points.collect()
    }
}

impl KillPoint {
    /// Returns a kill point before each netlink message with which `call` changes the network, recognised by its
    /// request for an acknowledgement. The first message is omitted, because nothing has changed before it.
    ///
    /// # Panics
    /// If strace is missing.
    #[track_caller]
    pub fn before_changes(call: Call<'_>) -> (Vec<Self>, Outcome) {
        let log = format!("/run/.cnm-tests-strace-{}", std::process::id());
        let host = call.host();
        // With `--seccomp-bpf` strace stops the plugin only at this system call. strace cannot kill with this option.
        let outcome = call.with_wrapper(&format!("strace -qq -f --seccomp-bpf -e trace=sendto -o {log}")).run();
        let text = host.read_file(&log).expect("strace writes its log");
        let sends = text.lines().filter(|line| line.contains(" sendto(")).enumerate();
        let changes = sends.filter(|(_, line)| line.contains("NLM_F_ACK")).skip(1);
        (changes.map(|(at, _)| Self { system_call: "sendto".into(), number: at + 1 }).collect(), outcome)
    }

    /// Runs `call` and kills it at this system call.
    ///
    /// # Panics
    /// If strace is missing.
    #[track_caller]
    pub fn kill(&self, call: Call<'_>) -> Outcome {
        let Self { system_call, number } = self;
        let inject = format!("inject={system_call}:signal=KILL:when={number}");
        call.with_wrapper(&format!("strace -qq -o /dev/null -e trace={system_call} -e {inject}")).run()
    }
}
