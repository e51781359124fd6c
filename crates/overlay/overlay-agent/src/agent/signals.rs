//! Receives the signals that the agent handles.
//!
//! The agent installs the handlers first thing at startup, because a SIGHUP that arrives without a handler terminates
//! the process.

use std::io;

use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

/// The queue of received signals.
pub struct Signals(pub(crate) mpsc::UnboundedReceiver<Signal>);

/// The action that a received signal triggers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Signal {
    /// SIGHUP: read the configuration again.
    Reload,
    /// SIGTERM: stop the agent.
    Terminate,
}

impl Signals {
    /// Installs the handlers for SIGHUP and SIGTERM.
    pub fn listen() -> io::Result<Self> {
        let (sender, signals) = mpsc::unbounded_channel();
        for (kind, meaning) in [(SignalKind::hangup(), Signal::Reload), (SignalKind::terminate(), Signal::Terminate)] {
            let mut received = signal(kind)?;
            let sender = sender.clone();
            tokio::spawn(async move { while received.recv().await.is_some() && sender.send(meaning).is_ok() {} });
        }
        Ok(Self(signals))
    }

    /// Waits for the next signal. Cancel safe.
    pub async fn next(&mut self) -> Signal {
        self.0.recv().await.unwrap_or(Signal::Terminate)
    }
}
