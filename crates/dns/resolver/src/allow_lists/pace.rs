//! Limits how often new addresses change the ruleset, because each change makes other programs' listings start over.

use std::cell::Cell;
use std::time::Duration;

use tokio::time::Instant;

/// A token bucket for turns at writing.
#[derive(Debug)]
pub(super) struct Budget {
    burst: u32,
    interval: Duration,
    full_at: Cell<Instant>,
}

impl Budget {
    pub(super) fn of_host() -> Self {
        Self { burst: 100, interval: Duration::from_millis(500), full_at: Instant::now().into() }
    }

    /// Returns a network's reserve for times when another network has used up the host's budget.
    pub(super) fn of_network() -> Self {
        Self { burst: 50, interval: Duration::from_secs(10), full_at: Instant::now().into() }
    }

    /// Returns the time until the next turn, which all networks that wait for it share.
    pub(super) fn delay(&self) -> Duration {
        self.full_at.get().duration_since(Instant::now()).saturating_sub(self.interval * (self.burst - 1))
    }

    pub(super) fn spend(&self) {
        let now = Instant::now();
        self.full_at.set((self.full_at.get().max(now) + self.interval).min(now + self.interval * self.burst));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_burst_of_100_is_followed_by_two_shared_turns_a_second() {
        let budget = Budget::of_host();
        for _ in 0..100 {
            assert_eq!(budget.delay(), Duration::ZERO);
            budget.spend();
        }
        for networks in 1..4 {
            assert_eq!(budget.delay(), Duration::from_millis(500));
            tokio::time::advance(budget.delay()).await;
            (0..networks).for_each(|_| budget.spend());
        }
    }
}
