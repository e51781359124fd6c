//! Helpers that cnm's binaries share for processes, daemons, sockets, files, locks and logs.
//!
//! | module | contents |
//! |---|---|
//! | [`process`] | starts a program and waits until it ends, with a timeout |
//! | [`coprocess`] | keeps a child process running, to send it many requests |
//! | [`grace_period`] | lets a process exit without waiting for the kernel's RCU grace periods |
//! | [`programs`] | finds and runs programs of other packages, for example iptables |
//! | [`daemon`] | starts a daemon; lets it execute its new binary after an upgrade |
//! | [`docker_start`] | detects that Docker is still starting; IPv6 forwarding must then stay off |
//! | [`monitoring`] | ICMP echo packets, and the HTTP response of a metrics server |
//! | [`notify`] | reports to systemd that a daemon is ready |
//! | [`socket`] | the Unix socket of a daemon, and requests to it |
//! | [`log`] | the log of a daemon |
//! | [`message`] | shortens long lists in messages |
//! | [`release`] | the oldest release with which this version works together |
//! | [`running`] | finds and signals processes that are not children of this process |
//! | [`file`](mod@file) | replaces files atomically, deletes and lists them |
//! | [`text`] | reads configuration files in any usual encoding |
//! | [`lock`] | file locks with a timeout |
//! | [`user_namespace`] | separates a rootless runtime's files from root's files |
//! | [`wait`] | polls for a condition that no event reports |
//! | [`progress`] | shows the progress of a long command on the terminal |
//! | [`trace`] | `CNM_TRACE=1` prints each change and its duration |

pub mod coprocess;
pub mod daemon;
pub mod docker_start;
pub mod file;
pub mod grace_period;
pub mod lock;
pub mod log;
pub mod message;
pub mod monitoring;
pub mod notify;
pub mod process;
pub mod programs;
pub mod progress;
pub mod release;
pub mod running;
pub mod socket;
pub mod text;
pub mod trace;
pub mod user_namespace;
pub mod wait;
