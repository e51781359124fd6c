//! Child processes, running processes, folders, file locks, and the output for `CNM_TRACE`.
//!
//! | module | contents |
//! |---|---|
//! | [`process`] | starts a program and waits until it ends, with a time limit |
//! | [`programs`] | finds and runs programs of other packages, for example iptables |
//! | [`running`] | finds and signals processes that this one has not started |
//! | [`file`](mod@file) | replaces files atomically, deletes and lists them |
//! | [`lock`] | file locks with a time limit |
//! | [`trace`] | `CNM_TRACE=1` prints each change and its duration |

pub mod file;
pub mod lock;
pub mod process;
pub mod programs;
pub mod running;
pub mod trace;
