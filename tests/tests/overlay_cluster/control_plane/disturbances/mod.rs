//! Overlays under adverse conditions: firewalls, other programs, latency and lost state.

mod distance;
mod firewalls;
pub(crate) mod healing;
mod obstacles;
mod state;
