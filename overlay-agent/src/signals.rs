//! The signals that the agent handles. They are handled before anything else starts, because SIGHUP would end the
//! process otherwise.

use std::io;

use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

/// The handled signals.
pub struct Signals(pub(crate) mpsc::UnboundedReceiver<Signal>);

/// A signal, named after what it asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Signal {
    /// SIGHUP: read the configuration again.
    Reload,
    /// SIGTERM.
    Terminate,
}

impl Signals {
    /// Handles the signals from now on.
    ///
    /// # Errors
    /// If the kernel refuses it.
    pub fn listen() -> io::Result<Self> {
        let (sender, signals) = mpsc::unbounded_channel();
        for (kind, meaning) in [(SignalKind::hangup(), Signal::Reload), (SignalKind::terminate(), Signal::Terminate)] {
            let mut received = signal(kind)?;
            let sender = sender.clone();
            tokio::spawn(async move { while received.recv().await.is_some() && sender.send(meaning).is_ok() {} });
        }
        Ok(Self(signals))
    }

    /// Waits for the next signal. Can be cancelled.
    pub async fn next(&mut self) -> Signal {
        self.0.recv().await.unwrap_or(Signal::Terminate)
    }
}
