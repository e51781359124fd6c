//! `cnm repair --watch` on a host.

use crate::process::{CONDITION_TIMEOUT, repeat};
use crate::{Host, Running, eventually};

const LOG: &str = "/run/repair.log";

/// A running `cnm repair --watch`. It is killed when this value is dropped.
#[derive(Debug)]
pub struct Watcher<'a> {
    host: &'a Host,
    /// The watcher's process.
    pub process: Running,
    /// Must be declared after `process`, so that the watcher is killed before the wait for its plugins.
    _plugins: BatchPlugins<'a>,
}

/// A guard that, when dropped, waits for the plugin processes of a killed watcher. They exit when their input closes.
#[derive(Debug)]
struct BatchPlugins<'a>(&'a Host);

impl Drop for BatchPlugins<'_> {
    fn drop(&mut self) {
        // A process without a command line is ending. Ignore the timeout: the host reports what is left.
        let is_left = |(_, line): &(i32, String)| line.is_empty() || line.contains("--batch");
        let _ =
            repeat(
                CONDITION_TIMEOUT,
                || if self.0.processes().iter().any(is_left) { Err(String::new()) } else { Ok(()) },
            );
    }
}

impl<'a> Watcher<'a> {
    /// Starts the watcher, and waits until it has checked all containers once. `networks` is `NETCONFPATH`.
    #[must_use]
    pub fn start(host: &'a Host, networks: &str) -> Self {
        Self::with_path(host, networks, host.plugins().directory())
    }

    /// Like [`Watcher::start`], with another `CNI_PATH`.
    #[must_use]
    pub fn with_path(host: &'a Host, networks: &str, path: &str) -> Self {
        let watcher = Self::spawn(host, networks, path, "");
        watcher.wait_for("is watching");
        watcher
    }

    /// Starts the watcher after the words in `wrapper`, which a [`Fault`](crate::Fault) provides. Does not wait.
    #[must_use]
    pub fn with_wrapper(host: &'a Host, networks: &str, wrapper: &str) -> Self {
        Self::spawn(host, networks, host.plugins().directory(), wrapper)
    }

    fn spawn(host: &'a Host, networks: &str, path: &str, wrapper: &str) -> Self {
        let directory = host.plugins().directory();
        let command =
            format!("NETCONFPATH={networks} CNI_PATH={path} exec {wrapper} {directory}/cnm repair --watch 2>{LOG}");
        host.write_file(LOG, "");
        Self { host, process: host.start("sh", &["-c", &command]), _plugins: BatchPlugins(host) }
    }

    /// Returns the lines of the watcher's log.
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
