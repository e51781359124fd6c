//! The signals that the agent handles. They are handled before anything else starts, because SIGHUP would end the
//! process otherwise.

use std::io;

use tokio::signal::unix::{self, SignalKind, signal};

/// The handled signals.
pub struct Signals {
    hangup: unix::Signal,
    terminate: unix::Signal,
}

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
        Ok(Self { hangup: signal(SignalKind::hangup())?, terminate: signal(SignalKind::terminate())? })
    }

    /// Waits for the next signal. Can be cancelled.
    pub async fn next(&mut self) -> Signal {
        tokio::select! {
            _ = self.hangup.recv() => Signal::Reload,
            _ = self.terminate.recv() => Signal::Terminate,
        }
    }
}
