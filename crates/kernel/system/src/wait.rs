//! Polls for a condition that no event reports. An ordinary ADD must not poll, because sleeping makes it slow.

use std::thread;
use std::time::{Duration, Instant};

/// Polls `condition` every `interval` until it is true. Returns `false` after the timeout.
pub fn wait_until(timeout: Duration, interval: Duration, mut condition: impl FnMut() -> bool) -> bool {
    try_wait_until(timeout, interval, || Ok::<_, !>(condition())) == Ok(true)
}

/// Like [`wait_until`], for a condition that can return an error.
///
/// # Errors
/// If `condition` returns an error, polling stops and that error is returned.
pub fn try_wait_until<E>(
    timeout: Duration,
    interval: Duration,
    mut condition: impl FnMut() -> Result<bool, E>,
) -> Result<bool, E> {
    let start = Instant::now();
    while !condition()? {
        if start.elapsed() > timeout {
            return Ok(false);
        }
        #[expect(clippy::disallowed_methods, reason = "each caller says why no event reports its condition")]
        thread::sleep(interval);
    }
    Ok(true)
}
