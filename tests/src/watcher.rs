//! `cnm repair --watch` on a host.

use crate::{Host, Running, eventually};

const LOG: &str = "/run/repair.log";

/// The watcher of a host. It is killed when this value is dropped.
#[derive(Debug)]
pub struct Watcher<'a> {
    host: &'a Host,
    /// Its process.
    pub process: Running,
}

impl<'a> Watcher<'a> {
    /// Starts it, and waits until it gets notifications. `networks` is `NETCONFPATH`.
    #[must_use]
    pub fn start(host: &'a Host, networks: &str) -> Self {
        let directory = host.plugins().folder();
        let command =
            format!("NETCONFPATH={networks} CNI_PATH={directory} exec {directory}/cnm repair --watch 2>{LOG}");
        host.write_file(LOG, "");
        let watcher = Self { host, process: host.start("sh", &["-c", &command]) };
        watcher.wait_for("is watching");
        watcher
    }

    /// The lines of its log.
    #[must_use]
    pub fn log(&self) -> Vec<String> {
        self.host.read_file(LOG).unwrap_or_default().lines().map(str::to_owned).collect()
    }

    /// Waits until a line of the log contains `text`, and returns the first such line.
    pub fn wait_for(&self, text: &str) -> String {
        self.wait_for_after(0, text)
    }

    /// Like [`Watcher::wait_for`], without the first `skipped` lines.
    pub fn wait_for_after(&self, skipped: usize, text: &str) -> String {
        eventually(&format!("the watcher logs {text:?}"), || {
            let log = self.log();
            log.iter().skip(skipped).find(|line| line.contains(text)).cloned().ok_or_else(|| log.join("\n"))
        })
    }
}
