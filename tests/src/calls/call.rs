//! Running a plugin like a container runtime: environment, standard input, one process.

use std::collections::BTreeMap;
use std::process::Stdio;

use crate::{Conf, Finished, Host, Outcome, Plugins, Running, Sandbox};

/// A call of a plugin that has not started yet.
#[derive(Debug, Clone)]
#[must_use = "nothing runs before `run` or `start`"]
pub struct Call<'h> {
    host: &'h Host,
    plugins: Plugins,
    kind: String,
    environment: BTreeMap<String, String>,
    input: Vec<u8>,
    /// A redirection that a shell adds to the command.
    redirect: &'static str,
    /// Whether standard output is a pipe without a reader.
    stdout_without_reader: bool,
    /// A program, with arguments, that runs the plugin, e.g. strace.
    wrapper: Vec<String>,
}

impl<'h> Call<'h> {
    pub(crate) fn new(host: &'h Host, kind: &str, command: &str) -> Self {
        let plugins = host.plugins().clone();
        let mut environment = BTreeMap::new();
        for (key, value) in [
            ("CNI_COMMAND", command),
            ("CNI_PATH", plugins.directory()),
            ("CNI_CONTAINERID", ""),
            ("CNI_NETNS", ""),
            ("CNI_IFNAME", ""),
            ("CNI_ARGS", ""),
        ] {
            environment.insert(key.into(), value.into());
        }
        Self {
            host,
            plugins,
            kind: kind.into(),
            environment,
            input: Vec::new(),
            redirect: "",
            stdout_without_reader: false,
            wrapper: Vec::new(),
        }
    }

    /// Returns the host on which the plugin will run.
    #[must_use]
    pub fn host(&self) -> &'h Host {
        self.host
    }

    /// Executes the plugin from another directory, to which `CNI_PATH` is set, too.
    pub fn with_plugins(mut self, plugins: &Plugins) -> Self {
        self.plugins = plugins.clone();
        self.env("CNI_PATH", plugins.directory())
    }

    /// Sets the configuration.
    pub fn conf(self, conf: &Conf) -> Self {
        self.stdin(conf.bytes())
    }

    /// Sets the bytes on standard input.
    pub fn stdin(mut self, bytes: impl Into<Vec<u8>>) -> Self {
        self.input = bytes.into();
        self
    }

    /// Closes standard input.
    pub fn closed_stdin(mut self) -> Self {
        self.redirect = "<&-";
        self
    }

    /// Makes standard output a pipe without a reader, so that writing raises SIGPIPE.
    pub fn stdout_without_reader(mut self) -> Self {
        self.stdout_without_reader = true;
        self
    }

    /// Takes `CNI_CONTAINERID` and `CNI_NETNS` from a sandbox, and sets `CNI_IFNAME` to `eth0`.
    pub fn sandbox(self, sandbox: &Sandbox) -> Self {
        self.netns(sandbox.path()).container(sandbox.name()).ifname("eth0")
    }

    /// Sets `CNI_CONTAINERID`.
    pub fn container(self, id: &str) -> Self {
        self.env("CNI_CONTAINERID", id)
    }

    /// Sets `CNI_NETNS`.
    pub fn netns(self, path: &str) -> Self {
        self.env("CNI_NETNS", path)
    }

    /// Sets `CNI_IFNAME`.
    pub fn ifname(self, name: &str) -> Self {
        self.env("CNI_IFNAME", name)
    }

    /// Sets `CNI_ARGS`.
    pub fn args(self, args: &str) -> Self {
        self.env("CNI_ARGS", args)
    }

    /// Sets an environment variable.
    pub fn env(mut self, key: &str, value: &str) -> Self {
        self.environment.insert(key.into(), value.into());
        self
    }

    /// Removes an environment variable.
    pub fn without_env(mut self, key: &str) -> Self {
        self.environment.remove(key);
        self
    }

    /// Runs the plugin under another program, e.g. `strace -f`.
    pub fn with_wrapper(mut self, wrapper: &str) -> Self {
        self.wrapper = wrapper.split_whitespace().map(String::from).collect();
        self
    }

    /// Runs the plugin and waits until it ends.
    #[track_caller]
    pub fn run(self) -> Outcome {
        self.start().finish()
    }

    /// Starts the plugin without waiting, for parallel calls.
    #[track_caller]
    pub fn start(self) -> RunningCall {
        let program = self.plugins.program(&self.kind).to_str().expect("a printable path").to_owned();
        let mut words = self.wrapper.clone();
        if !self.redirect.is_empty() {
            words.extend(["/bin/sh".into(), "-c".into(), format!("exec \"$0\" {}", self.redirect)]);
        }
        words.push(program);
        let first = words.remove(0);
        let title = format!(
            "{} {} of {} in {}",
            self.kind,
            self.environment.get("CNI_COMMAND").map_or("", String::as_str),
            self.environment.get("CNI_CONTAINERID").map_or("", String::as_str),
            self.plugins.directory()
        );
        let running = self.host.spawn(&first, Some(self.input), |command| {
            command.args(words).envs(&self.environment);
            if self.stdout_without_reader {
                let (reader, writer) = std::io::pipe().expect("a pipe");
                drop(reader);
                command.stdout(Stdio::from(writer));
            }
        });
        RunningCall { title, running }
    }
}

/// A plugin that is running.
#[derive(Debug)]
pub struct RunningCall {
    title: String,
    running: Running,
}

impl RunningCall {
    /// Returns the plugin's process, e.g. to send it a signal.
    #[must_use]
    pub fn process(&self) -> &Running {
        &self.running
    }

    /// Waits until the plugin exits.
    #[track_caller]
    pub fn finish(self) -> Outcome {
        let Finished { status, stdout, stderr, .. } = self.running.finish();
        Outcome::new(self.title, status, stdout, stderr)
    }
}
