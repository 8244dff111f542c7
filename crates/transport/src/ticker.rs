//! A periodic timer for service threads that are mostly idle.

use std::time::Duration;

use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe::Receiver;
use tokio::time::{Interval, MissedTickBehavior, interval};
use tsubame_base::sys::os::periodic_timer;

/// Like [`Interval`], which wakes its thread two or three times for each tick of over 64 ms. Missed
/// ticks are skipped.
#[derive(Debug)]
pub struct Ticker {
    timer: Option<Receiver>,
    fallback: Interval,
}

impl Ticker {
    /// The first tick is immediate. Must be called within a Tokio runtime.
    pub fn new(period: Duration) -> Self {
        let timer = periodic_timer(period).and_then(Receiver::from_owned_fd_unchecked);
        let mut fallback = interval(period);
        fallback.set_missed_tick_behavior(MissedTickBehavior::Skip);
        Self { timer: timer.ok(), fallback }
    }

    /// Waits for the next tick. This is cancel safe.
    pub async fn tick(&mut self) {
        // After a short read, Tokio needs no second one to learn that the timer is not ready.
        if let Some(timer) = &mut self.timer
            && matches!(timer.read(&mut [0; 16]).await, Ok(1..))
        {
            return;
        }
        self.fallback.tick().await;
    }
}
