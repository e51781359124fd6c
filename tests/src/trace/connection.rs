//! A connection that a test both opens and traces.

use std::net::{IpAddr, SocketAddr};

use serde_json::Value;

use super::Shell;
use crate::connectivity::ask;
use crate::{Namespace, eventually};

/// A ping, or a connection to a [`NamedServer`](crate::connectivity::NamedServer) whose name is `server`.
#[derive(Debug)]
pub struct Connection<'a> {
    client: &'a Namespace,
    /// The destination of the real connection, in the syntax of `cnm trace`.
    to: String,
    /// The `cnm trace` command for this connection.
    pub command: String,
}

impl<'a> Connection<'a> {
    /// Describes a connection by the `arguments` of `cnm trace`: `FROM TO[:PORT[/udp]] [--size BYTES]`. `client` is the
    /// namespace of `FROM`. `TO` is an address; only a sandbox can also ping a name.
    ///
    /// # Panics
    /// If `TO` is missing.
    #[must_use]
    pub fn new(client: &'a Namespace, arguments: &str) -> Self {
        let (_, to) = arguments.split_once(' ').expect("FROM and TO");
        Self { client, to: to.to_owned(), command: format!("cnm trace {arguments}") }
    }

    /// Traces the same connection with other arguments, for example with the server's name.
    #[must_use]
    pub fn traced_as(self, arguments: &str) -> Self {
        Self { command: format!("cnm trace {arguments}"), ..self }
    }

    /// Opens the real connection once.
    ///
    /// # Errors
    /// If the server does not reply.
    pub fn open(&self) -> Result<(), String> {
        let Ok(server) = self.to.trim_end_matches("/udp").parse::<SocketAddr>() else { return self.ping() };
        let reply = ask(self.client, server, self.to.ends_with("/udp"));
        if reply.starts_with("server ") { Ok(()) } else { Err(reply) }
    }

    fn ping(&self) -> Result<(), String> {
        let (server, size) = self.to.split_once(" --size ").unwrap_or((&self.to, "100"));
        let header_length = if server.contains(':') { 48 } else { 28 };
        let data_length = size.parse::<u16>().expect("a size") - header_length;
        let mut command = format!("ping -n -c 1 -W 1 -M do -s {data_length} {server}");
        if server.parse::<IpAddr>().is_err() {
            // `ip netns exec` mounts the sandbox's resolv.conf.
            command = format!("ip netns exec {} env RES_OPTIONS=timeout:1 {command}", self.client.label());
        }

        let output = self.client.try_run(&command);
        if output.status.success() { Ok(()) } else { Err(output.text() + &output.error_text()) }
    }

    /// Waits until the real connection works, and checks that the first trace agrees. Returns the report.
    ///
    /// # Panics
    /// If the connection or the trace fails.
    #[track_caller]
    pub fn assert_works(&self, shell: &Shell<'_>) -> Value {
        eventually(&format!("{} reaches {}", self.client.label(), self.to), || self.open());
        let report = shell.trace(&self.command);
        assert!(report["verdict"] == "reached", "the connection works, but {} says: {report}", self.command);
        report
    }
}
